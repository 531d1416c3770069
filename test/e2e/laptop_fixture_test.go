package e2e

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

const sshdPath = "/usr/sbin/sshd"

// laptop is an operator's machine that reaches the cells only through their sshd, as host1, host2 and so on.
type laptop struct {
	t           *testing.T
	cluster     *cluster.Cluster
	home        string
	environment []string // added to every command
}

// newLaptop creates the keys and the configuration of ssh, and takes the key of the cluster's admin. It starts no sshd.
func newLaptop(t *testing.T, c *cluster.Cluster) *laptop {
	t.Helper()
	l := &laptop{t: t, cluster: c, home: filepath.Join(c.Directory, "laptop")}
	ssh, err := exec.LookPath("ssh")
	l.check(err)
	l.check(os.MkdirAll("/run/sshd", 0o755))

	// ssh ignores $HOME, so a wrapper names the configuration.
	l.write("bin/ssh", fmt.Sprintf("#!/bin/sh\nexec %s -F %s \"$@\"\n", ssh, l.path("ssh_config")))
	l.shell("for key in id id_deploy host_key; do ssh-keygen -q -t ed25519 -N '' -f $key; done\n" +
		`echo "* $(cat host_key.pub)" >known_hosts; cp id.pub authorized_keys
		echo "restrict,command=\"colloid relay\" $(cat id_deploy.pub)" >>authorized_keys`)
	var config strings.Builder

	for i, cell := range c.Cells {
		fmt.Fprintf(&config, "Host host%d ci%[1]d\nHostName %s\n", i+1, cell.Address)
	}

	fmt.Fprintf(&config, "Host ci*\nIdentityFile %s\nHost host*\nIdentityFile %s\n", l.path("id_deploy"), l.path("id"))
	fmt.Fprintf(&config, "Host *\nBatchMode yes\nIdentitiesOnly yes\nKexAlgorithms curve25519-sha256\nUserKnownHostsFile %s\n",
		l.path("known_hosts"))
	l.write("ssh_config", config.String())

	l.shell("install -D -m 600 " + filepath.Join(c.Directory, "operator.key") + " ~/.config/colloid/operator.key")
	return l
}

func needSSH(t *testing.T) {
	t.Helper()
	testenv.Needs(t, testenv.Containers)
	if _, err := os.Stat(sshdPath); err != nil {
		t.Skip("needs sshd: Debian package openssh-server")
	}
}

// sshd returns the command line of a server that accepts the laptop's keys and sets variables in its sessions.
func (l *laptop) sshd(variables string) []string {
	return []string{sshdPath, "-D", "-e", "-f", os.DevNull, "-h", l.path("host_key"),
		"-o", "AuthorizedKeysFile " + l.path("authorized_keys"), "-o", "StrictModes no", "-o", "PidFile none",
		"-o", "LogLevel ERROR", "-o", "SetEnv " + variables}
}

// startSSHD starts sshd beside a running cell.
func (l *laptop) startSSHD(cell *cluster.Cell, variables string) {
	l.t.Helper()
	sshd := exec.Command(sshdPath, l.sshd(variables)[1:]...)
	sshd.Stderr = os.Stderr
	l.check(cell.Do(sshd.Start))
	l.t.Cleanup(func() {
		sshd.Process.Kill()
		sshd.Wait()
	})

	l.awaitSSHD(cell)
}

func (l *laptop) awaitSSHD(cell *cluster.Cell) {
	l.t.Helper()
	l.check(cluster.WaitFor(l.t.Context(), waitTimeout, "sshd listens", func(ctx context.Context) error {
		conn, err := l.cluster.Dial(ctx, "tcp", net.JoinHostPort(cell.Address.String(), "22"))
		if err == nil {
			conn.Close()
		}
		return err
	}))
}

func (l *laptop) check(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *laptop) path(name string) string { return filepath.Join(l.home, name) }

func (l *laptop) write(name, content string) {
	l.t.Helper()
	l.check(os.MkdirAll(filepath.Dir(l.path(name)), 0o755))
	l.check(os.WriteFile(l.path(name), []byte(content), 0o755))
}

// command prepares a shell script that runs on the laptop.
func (l *laptop) command(ctx context.Context, script string) *exec.Cmd {
	command := exec.CommandContext(ctx, "sh", "-ec", script)
	command.Dir = l.home
	path := strings.Join([]string{l.path("bin"), filepath.Dir(l.cluster.Program("colloid")), os.Getenv("PATH")}, ":")
	command.Env = append([]string{"HOME=" + l.home, "USER=anna", "PATH=" + path}, l.environment...)
	command.WaitDelay = time.Second
	return command
}

// expect runs a script, checks its exit status and that it prints each text, and returns its output and errors.
func (l *laptop) expect(exit int, script string, texts ...string) string {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), 2*waitTimeout)
	defer cancel()

	command := l.command(ctx, script)
	var output bytes.Buffer
	command.Stdout = &output
	command.Stderr = &output
	l.check(l.cluster.AtOperator(command.Start))
	command.Wait()
	if got := command.ProcessState.ExitCode(); got != exit {
		l.t.Fatalf("%s: exit %d, want %d\n%s", script, got, exit, &output)
	}

	for _, text := range texts {
		if !strings.Contains(output.String(), text) {
			l.t.Fatalf("%s: want %q in:\n%s", script, text, &output)
		}
	}

	return output.String()
}

func (l *laptop) shell(script string, texts ...string) string {
	l.t.Helper()
	return l.expect(0, script, texts...)
}

// background starts a script in a process group of its own, and returns it with the first line of its output.
func (l *laptop) background(script string) (*exec.Cmd, string) {
	l.t.Helper()
	command := l.command(l.t.Context(), script)
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	command.Stderr = os.Stderr
	output, err := command.StdoutPipe()
	l.check(err)
	l.check(l.cluster.AtOperator(command.Start))
	l.t.Cleanup(func() { command.Wait() })
	line, err := bufio.NewReader(output).ReadString('\n')
	l.check(err)
	return command, strings.TrimSpace(line)
}

// interrupt acts like Ctrl-C, which reaches ssh too, and returns the exit status.
func (l *laptop) interrupt(command *exec.Cmd) int {
	l.check(syscall.Kill(-command.Process.Pid, syscall.SIGINT))
	command.Wait()
	return command.ProcessState.ExitCode()
}
