package cluster

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
)

// Serve runs `colloid console` or `colloid cluster metrics` on a free loopback port of the caller's network, and returns the
// URL that it prints. The server stops with the cell. Options.Helpers must include consoled.
func (c *Cell) Serve(arguments ...string) (url string, err error) {
	log, err := os.CreateTemp(c.cluster.Directory, arguments[0]+"-*.log")
	if err != nil {
		return "", err
	}
	defer log.Close()

	command := exec.Command(c.cluster.Program("colloid"),
		append(arguments, "--socket", c.Socket(), "--listen", "127.0.0.1:0")...)
	command.Env = append(os.Environ(), c.ClientEnvironment...)

	// The working directory marks the process as one of the cell's.
	command.Dir, command.Stderr, command.SysProcAttr = c.Directory, log, &syscall.SysProcAttr{Setsid: true}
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
