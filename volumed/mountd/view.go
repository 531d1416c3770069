package mountd

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/internal/audit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/unixsock"
	"colloid.net/volumed/holder"
)

// snapshotViewsMax limits the snapshots that a host has mounted at one time.
const snapshotViewsMax = 32

func isView(directory string) bool { return strings.HasSuffix(directory, viewSuffix) }

// holding is the argument of a holder.
type holding struct {
	Blockd   string // its state directory
	Group    string
	Snapshot uint64 // that the view shows, or 0 for the present data
	// OnlyCheck makes the holder check its view instead of mounting it.
	OnlyCheck bool
	MustCheck bool // see holder.Request
	// Directories is the file that lists the host's live directories. A view has none.
	Directories string `json:",omitzero"`

	image *os.File // if set, it is mounted instead of a volume
}

// command prepares the holder of a view, which exits when its input closes.
func (h holding) command(directory string) (*exec.Cmd, error) {
	argument, _ := json.Marshal(h) // strings and numbers always marshal
	command := self("hold-view", directory, string(argument))
	if h.image != nil {
		command = self("hold-image", directory, "")
		command.ExtraFiles = []*os.File{h.image}
	}
	return command, os.MkdirAll(mountPoint(directory), 0o700)
}

func runHolder(directory, argument string) error {
	var h holding
	if err := json.Unmarshal([]byte(argument), &h); err != nil {
		return fmt.Errorf("decode the description of the mount: %w", err)
	}
	return hold(directory, h)
}

// provideView runs the holder of a view until the client is done with it. The holder prints a Grant once it has mounted the view.
// If the view fails after that, the client gets the cause in a second Grant.
func provideView(c client, directory string, h holding) error {
	command, err := h.command(directory)
	if err != nil {
		return err
	}

	var complaint bytes.Buffer
	command.Stderr = &complaint
	input, inputErr := command.StdinPipe()
	output, outputErr := command.StdoutPipe()
	if err := cmp.Or(inputErr, outputErr); err != nil {
		return fmt.Errorf("start the holder of the view: %w", err)
	}
	if err := command.Start(); err != nil {
		return fmt.Errorf("start the holder of the view: %w", err)
	}

	go func() {
		<-c.closed
		input.Close()
	}()

	var grant holder.Grant
	if json.NewDecoder(output).Decode(&grant) == nil {
		if err := c.grantRoot(directory, grant); err != nil {
			c.refuse(err)
			input.Close()
		}
		if err := command.Wait(); err != nil {
			return errors.New(cmp.Or(strings.TrimSpace(complaint.String()), err.Error()))
		}
		return nil
	}

	_ = command.Wait() // it has printed the cause
	return errors.New("mount a copy of the volume: " + strings.TrimSpace(complaint.String()))
}

// serveVolumed answers the requests that need no mounted volume, and so work on every host with a replica.
func (d *daemon) serveVolumed(listener *net.UnixListener) {
	acceptClients(listener, d.blockd(), func(c client, request holder.Request) error {
		switch {
		case !workload.ValidVolumeGroup(request.Group):
			return errors.New("invalid volume name")
		case request.Action == holder.Connect:
			return d.connect(c, request.Group)
		case request.Action == holder.Stage:
			return d.provideImage(c, request.Group)
		case request.Action == holder.View && request.Snapshot != 0:
			return d.provideSnapshot(c, request)
		}
		return fmt.Errorf("unknown action %.40q", request.Action)
	})
}

// connect gives volumed and blockd the ends of a socket. Neither can reach the other's directory, and mountd parses none of
// their messages.
func (d *daemon) connect(c client, group string) error {
	blockd, err := holder.Dial(d.blockd())
	if err != nil {
		return fmt.Errorf("connect to blockd: %w", err)
	}
	defer blockd.Close()

	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return os.NewSyscallError("socketpair", err)
	}
	defer unixsock.Close(ends[:])

	if err := blockd.Send(holder.Report{Group: group}, ends[0]); err != nil {
		return fmt.Errorf("connect to blockd: %w", err)
	}
	return c.Send(holder.Grant{}, ends[1])
}

func (d *daemon) provideSnapshot(c client, request holder.Request) error {
	if err := d.allow(fmt.Sprintf("mount snapshot %016x of volume %s", request.Snapshot, request.Group)); err != nil {
		return err
	}
	return d.provideAnyView(c, holding{Blockd: d.blockd(), Group: request.Group, Snapshot: request.Snapshot, MustCheck: request.MustCheck})
}

// allow checks the host's policy for a mount, and records the decision.
func (d *daemon) allow(action string) error {
	if !d.isAllowed.Load() {
		refusal := d.notAllowed()
		d.process.Audit.Denied(audit.Source{}, action, refusal.Error())
		return refusal
	}

	d.process.Audit.Record(audit.Source{}, action, "allowed")
	d.process.Audit.Flush()
	d.process.Pace()
	return nil
}

// snapshotView returns one of the directories in which snapshots are mounted.
func (d *daemon) snapshotView(number int) string {
	return fence.GroupDirectory(d.process.Directory, fmt.Sprint("snapshot.", number, viewSuffix))
}

// provideAnyView is like provideView in a directory that is free.
func (d *daemon) provideAnyView(c client, h holding) error {
	for number := range snapshotViewsMax {
		directory := d.snapshotView(number)
		if pid, _ := holderOf(directory); pid != 0 { // it may be one of the previous daemon
			continue
		}
		if _, isTaken := d.views.LoadOrStore(directory, true); isTaken {
			continue
		}

		err := provideView(c, directory, h)
		d.views.Delete(directory)
		return err
	}

	return fmt.Errorf("the host has %d snapshots open: try again when an export or a copy has ended", snapshotViewsMax)
}
