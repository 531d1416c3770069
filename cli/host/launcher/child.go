package launcher

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"colloid.net/cli/client/paths"
	"colloid.net/ipc/launch"
	"golang.org/x/sys/unix"
)

// Program describes one child.
type Program struct {
	Name        string // process and connection name, such as "meshd"
	Path        string
	Arguments   []string       // --launcher-fd is added
	Environment []string       // NAME=value, added to the inherited environment
	Device      string         // passed as --device-fd if it can be opened
	Trigger     string         // policy file of an on-demand child; see startOnDemand
	LeaveSignal syscall.Signal // see HelperSpec
	Confinement Confinement
}

// Descriptor numbers in the child: the launcher socket, then the crash output file.
const (
	launcherDescriptor = 3
	wordsDescriptor    = 4
)

// state is a child's lifecycle state.
type state uint8

const (
	waiting state = iota // waiting until startAt
	running
	down    // will not be restarted
	dormant // until its trigger changes
)

// child is one Program under supervision. All fields belong to the launcher's goroutine.
type child struct {
	program    Program
	state      state
	command    *exec.Cmd
	supply     *os.File // our end of the launcher socket, or nil if not running
	run        uint64   // counts starts; names a run in exit messages and connections
	startAt    time.Time
	startedAt  time.Time
	pause      backoff
	peerRun    uint64         // helpers: the run of meshd that this run is connected to
	ownRun     uint64         // helpers: the helper run that the connection belongs to
	words      *os.File       // crash output
	ends       []time.Time    // unexpected exits within exitsWindow, oldest first
	reason     string         // of the last one
	stopSignal syscall.Signal // 0 means SIGTERM
	trigger    string         // version of program.Trigger at the last start on demand
	told       uint64         // the meshd run that was notified of the last exit; 0 = none
}

// exit reports that a child process has exited.
type exit struct {
	child *child
	run   uint64
	err   error
}

// start starts the child. Its exit is reported on exits.
func (c *child) start(now time.Time, output *os.File, exits chan<- exit) error {
	ours, theirs, err := launch.Pair()
	if err != nil {
		return err
	}
	defer theirs.Close()

	words, variable, err := launch.NewCrashOutput(wordsDescriptor)
	if err != nil {
		ours.Close()
		return err
	}

	arguments := append([]string{"--launcher-fd", strconv.Itoa(launcherDescriptor)}, c.program.Arguments...)
	command := exec.Command(c.program.Path, arguments...)
	command.Stdout, command.Stderr = output, output
	command.Env = append(append(inheritedEnvironment(os.Environ()), c.program.Environment...), variable)
	command.Dir = "/"

	command.ExtraFiles = []*os.File{theirs, words}
	if device, err := os.OpenFile(c.program.Device, os.O_RDWR, 0); err == nil {
		defer device.Close()
		command.Args = append(command.Args, "--device-fd", strconv.Itoa(launcherDescriptor+len(command.ExtraFiles)))
		command.ExtraFiles = append(command.ExtraFiles, device)
	}

	// With a separate process group, Ctrl-C reaches only the launcher, which stops its children in order.
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := c.program.Confinement.start(command); err != nil {
		ours.Close()
		words.Close()
		return explainStart(c.program, err)
	}

	c.command, c.supply, c.words, c.state, c.startedAt = command, ours, words, running, now
	c.run++
	run := c.run
	go func() { exits <- exit{child: c, run: run, err: command.Wait()} }()
	return nil
}

// ended releases the resources of a finished run and returns the first line of its crash output.
func (c *child) ended() (words string) {
	words = launch.ReadCrashOutput(c.words)
	c.supply.Close()
	c.words.Close()
	c.command, c.supply, c.words = nil, nil, nil
	return words
}

// At most exitsMax exits are counted, over exitsWindow.
const (
	exitsWindow = 10 * time.Minute
	exitsMax    = 100
)

// count records an unexpected exit.
func (c *child) count(now time.Time, reason string) {
	c.ends = append(c.ends, now)
	c.forgetEnds(now)
	c.reason, c.told = reason, 0
}

func (c *child) forgetEnds(now time.Time) {
	for len(c.ends) > 0 && (len(c.ends) > exitsMax || now.Sub(c.ends[0]) > exitsWindow) {
		c.ends = c.ends[1:]
	}
}

// notice returns the notice for meshd about recent exits, if there is one.
func (c *child) notice(now time.Time) (n launch.Notice, any bool) {
	c.forgetEnds(now)
	if len(c.ends) == 0 && c.state != down {
		return n, false
	}

	n = launch.Notice{Program: c.program.Name, Exits: len(c.ends), WindowSeconds: int(exitsWindow / time.Second),
		Reason: c.reason, Down: c.state == down}
	if len(c.ends) > 0 {
		n.AgoSeconds = int(now.Sub(c.ends[len(c.ends)-1]) / time.Second)
	}

	return n, true
}

// signal sends s to the child, if it is running.
func (c *child) signal(s os.Signal) {
	if c.state == running {
		_ = c.command.Process.Signal(s) // fails only if it has already exited
	}
}

// exitStatus extracts the status of a finished run: -1 when a signal killed it or Wait failed.
func exitStatus(err error) int {
	if err == nil {
		return 0
	}
	if failed, ok := errors.AsType[*exec.ExitError](err); ok {
		return failed.ExitCode()
	}
	return -1
}

// explainStart adds a remedy to common start errors, such as a binary that the child's user cannot access.
func explainStart(p Program, err error) error {
	id := p.Confinement.Identity
	if id != nil && errors.Is(err, unix.EACCES) {
		return fmt.Errorf("user %s cannot run %s: make every directory above it searchable, install it in %s, "+
			"or choose a user with --user", id.Name, p.Path, paths.SystemLibexec)
	}
	if id != nil && errors.Is(err, unix.EPERM) {
		return fmt.Errorf("start %s as user %s: %w: the launcher itself lacks the capabilities to confine it",
			p.Name, id.Name, err)
	}

	return fmt.Errorf("start %s: %w", p.Name, err)
}

var inheritedVariables = []string{
	"PATH", "HOME", "LANG", "TZ", "TMPDIR", "GOTRACEBACK", "GODEBUG", "COLLOID_DEBUG", launch.GossipDelayVariable,
}

// inheritedEnvironment returns only the variables that children need. The rest may contain the operator's credentials.
func inheritedEnvironment(all []string) []string {
	var kept []string
	for _, variable := range all {
		name, _, _ := strings.Cut(variable, "=")
		if slices.Contains(inheritedVariables, name) {
			kept = append(kept, variable)
		}
	}

	return kept
}
