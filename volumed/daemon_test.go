package volumed

import (
	"bytes"
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/internal/helper"
	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
)

type fixture struct {
	*Daemon
	t    *testing.T
	stop func()
}

func start(t *testing.T, directory string) *fixture {
	f, p := &fixture{t: t}, &helper.Process{Directory: directory + "/volumed"}
	p.Policy.Path = directory + "/policy"
	f.must(p.Open())
	d, err := Open(p)
	f.must(err)
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	f.must(err)
	ours, theirs := os.NewFile(uintptr(pair[0]), ""), os.NewFile(uintptr(pair[1]), "")
	conn, err := net.FileConn(ours)
	f.must(err, ours.Close(), helper.Attach(p, d, conn.(*net.UnixConn)))

	f.Daemon, f.stop = d, func() {
		theirs.Close()
		for connected := true; connected; time.Sleep(time.Millisecond) {
			p.Do(func() { connected = d.host.Session != nil })
		}
		d.Close()
		p.Close()
		f.stop = func() {}
	}
	t.Cleanup(func() { f.stop() })
	return f
}

func (f *fixture) must(errs ...error) {
	f.t.Helper()
	if err := errors.Join(errs...); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) handle(command *volumepb.Command) (err error) {
	f.host.Process.Do(func() { err = f.Handle(f.host.Session, command) })
	return err
}

func desire(group string, role volumepb.Role) *volumepb.Command {
	return &volumepb.Command{Body: &volumepb.Command_Desired{Desired: &volumepb.Desired{Group: group, Role: role,
		State: []byte("vote"), Lease: fence.Forever, Epoch: 1, Create: true, Request: uint64(role)}}}
}

func FuzzCommand(f *testing.F) {
	for _, name := range []string{"db-0", "../../db-0", "..", "/tmp/db-0", "db-0/live", "db-00", ""} {
		raw, _ := proto.Marshal(desire(name, volumepb.Role_ROLE_HOLD))
		f.Add(raw)
	}

	f.Fuzz(func(t *testing.T, raw []byte) {
		volumepb.NewConn(bytes.NewBuffer(bytes.Clone(raw))).Wait(nil)
		command, directory := &volumepb.Command{}, t.TempDir()
		if proto.Unmarshal(raw, command) != nil {
			return
		}

		start(t, directory).handle(command)
		top, _ := filepath.Glob(directory + "/*")
		groups, _ := filepath.Glob(directory + "/volumed/groups/*")
		if len(top) != 1 || len(groups) > 0 && !workload.ValidVolumeGroup(command.GetDesired().GetGroup()) {
			t.Fatalf("created %v and %v", top, groups)
		}
	})
}
