package cluster

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// Serve runs `colloid console` or `colloid cluster metrics` on a free loopback port of the caller's network, and returns the
// URL that it prints. The server stops with the cell. Options.Helpers must include consoled.
func (c *Cell) Serve(arguments ...string) (url string, err error) {
	return c.serve(c.Directory, c.Socket(), arguments...)
}

// ServeConsole is like Cell.Serve for a console that outlives the cells' power cuts. It shows the view of a cell that is running.
func (c *Cluster) ServeConsole() (url string, err error) {
	if err := os.Mkdir(consoleDirectory(c.Directory), 0o700); err != nil {
		return "", err
	}
	if err := c.redirectConsole(); err != nil {
		return "", err
	}

	cell := c.Running()[0]
	return cell.serve(consoleDirectory(c.Directory), filepath.Join(c.consoleLink(), filepath.Base(cell.Socket())), "console")
}

func consoleDirectory(cluster string) string { return filepath.Join(cluster, "console") }

// consoleLink returns the path of a link to the directory with the sockets of the console's cell.
func (c *Cluster) consoleLink() string { return filepath.Join(consoleDirectory(c.Directory), "run") }

// redirectConsole gives the console of ServeConsole, if there is one, a cell that is running.
func (c *Cluster) redirectConsole() error {
	if _, err := os.Stat(consoleDirectory(c.Directory)); err != nil {
		return nil
	}

	link, running := c.consoleLink(), c.Running()
	isLinked := func(cell *Cell) bool { return filepath.Dir(cell.Socket()) == readLink(link) }
	if len(running) == 0 || slices.ContainsFunc(running, isLinked) {
		return nil
	}

	if err := os.Symlink(filepath.Dir(running[0].Socket()), link+".new"); err != nil {
		return err
	}
	return os.Rename(link+".new", link)
}

// serve starts a server. Its working directory decides with which other processes it is killed.
func (c *Cell) serve(directory, socket string, arguments ...string) (url string, err error) {
	log, err := os.CreateTemp(c.cluster.Directory, arguments[0]+"-*.log")
	if err != nil {
		return "", err
	}
	defer log.Close()

	command := exec.Command(c.cluster.Program("colloid"),
		append(arguments, "--socket", socket, "--listen", "127.0.0.1:0")...)
	command.Env = c.clientEnvironment()

	command.Dir, command.Stderr, command.SysProcAttr = directory, log, &syscall.SysProcAttr{Setsid: true}
	output, err := command.StdoutPipe()
	if err != nil {
		return "", err
	}
	if err := command.Start(); err != nil {
		return "", err
	}

	url, err = bufio.NewReader(output).ReadString('\n')
	go func() { _ = command.Wait() }()
	if err != nil {
		text, _ := os.ReadFile(log.Name())
		return "", fmt.Errorf("colloid %s exited: %s", arguments[0], text)
	}

	return strings.TrimSpace(url), nil
}
