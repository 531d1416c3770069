package e2e

import (
	"bufio"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

// interruptedConversion is a convert command that is suspended at some point of its work.
type interruptedConversion struct {
	*syncCounter
	command  *exec.Cmd
	from, to string
}

// suspendConversion starts a conversion on a cell other than the owner. It suspends the command either once the new
// volume exists, or once the copy is complete and the command is about to switch to it.
func (f *syncCounter) suspendConversion(from, to string, whenCopied bool) *interruptedConversion {
	cell := f.others()[0]
	command := exec.CommandContext(f.t.Context(), f.Program("colloid"), "volumes", "set-replication", "--yes", "db", to, "--timeout", "30s")
	command.Env = []string{"COLLOID_SOCKET=" + cell.Socket()}
	messages, err := command.StderrPipe()
	f.must(err, command.Start())
	if whenCopied {
		// The command then lists the changed settings.
		for lines := bufio.NewScanner(messages); !strings.HasPrefix(lines.Text(), "db: "); {
			if last := lines.Text(); !lines.Scan() {
				f.t.Fatalf("the conversion ended with %q", last)
			}
		}
	} else {
		f.awaitOutput(cell, "db-0    "+to, "volumes")
	}

	f.must(command.Process.Signal(unix.SIGSTOP))
	return &interruptedConversion{f, command, from, to}
}

// resume lets the command end. It may succeed or fail, depending on how far it had come.
func (c *interruptedConversion) resume() {
	c.must(c.command.Process.Signal(unix.SIGCONT))
	c.t.Logf("the suspended command ended with: %v", c.command.Wait())
}

// kill ends the command, and the operator then decides against the conversion.
func (c *interruptedConversion) kill() (kind string) {
	c.must(c.command.Process.Kill())
	_ = c.command.Wait()
	c.volume(0, "set-replication", c.from, "--yes")
	return c.from
}

// overtake lets a second command do the whole work before the first one continues.
func (c *interruptedConversion) overtake() (kind string) {
	c.run(c.owner, 0, "volumes", "set-replication", "--yes", "db", c.to)
	c.served(c.Running(), "ok")
	c.resume()
	return c.to
}

// loseConnection restarts the daemon that the command talks to. The command must finish by itself.
func (c *interruptedConversion) loseConnection() (kind string) {
	cell := c.others()[0]
	c.must(cell.Kill(), cell.Start(c.t.Context()))
	c.awaitOutput(cell, "db-0", "volumes")
	c.resume()
	return c.to
}

// rebootOwner kills the cell that has the data while the command continues.
func (c *interruptedConversion) rebootOwner() (kind string) {
	c.must(c.owner.Kill(), c.command.Process.Signal(unix.SIGCONT), c.owner.Start(c.t.Context()))
	c.t.Logf("the command ended with: %v", c.command.Wait())
	c.awaitOutput(c.others()[0], "replication "+c.to, "volumes", "set-replication", "--yes", "db", c.to)
	return c.to
}

func TestInterruptedConversionLosesNothing(t *testing.T) {
	testenv.Full(t)
	if !inPrivateMounts(t) {
		return
	}

	type interruption struct {
		name       string
		whenCopied bool
		run        func(*interruptedConversion) string
	}

	interruptions := []interruption{
		{"kill", true, (*interruptedConversion).kill},
		{"overtake", true, (*interruptedConversion).overtake},
		{"lose the connection", true, (*interruptedConversion).loseConnection},
	}
	if testenv.IsSoak() {
		interruptions = append(interruptions,
			interruption{"kill", false, (*interruptedConversion).kill},
			interruption{"overtake", false, (*interruptedConversion).overtake},
			interruption{"reboot", true, (*interruptedConversion).rebootOwner},
			interruption{"reboot", false, (*interruptedConversion).rebootOwner})
		// The kind has changed an odd number of times, so the second pass meets each case in the other direction.
		interruptions = append(interruptions, interruptions...)
	}

	f := startSyncCounter(t, 3)
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings))
	f.served(f.Running(), "ok")
	kind := "sync"

	other := map[string]string{"sync": "snapshot", "snapshot": "sync"}
	for i, next := range interruptions {
		f.watchdog.Reset(syncWatchdogPeriod)
		t.Logf("%s on the way to %s, with the copy complete: %v", next.name, other[kind], next.whenCopied)
		f.countTo(i + 1)
		kind = next.run(f.suspendConversion(kind, other[kind], next.whenCopied))
		f.served(f.Running(), "ok")
		f.expectKind(kind)
		f.expectCount(i + 1)
	}
}
