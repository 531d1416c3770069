package e2e

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/volumed/cas"
)

// volumeFixture follows the owner of the volume group db-0.
type volumeFixture struct {
	*fixture
	owner *cluster.Cell
}

func (f *volumeFixture) must(errs ...error) {
	f.t.Helper()
	if err := errors.Join(errs...); err != nil {
		f.t.Fatal(err)
	}
}

func (f *volumeFixture) applyText(format string, arguments ...any) {
	f.t.Helper()
	f.run(f.Running()[0], 0, "apply", "-f", f.file(fmt.Sprintf(format, arguments...)), allowTemporary)
}

func (f *volumeFixture) applyCounter() {
	f.applyText("stateful db { process %s; port %d; volume data /data every=1h; failover_after 5s }", f.Program("hello"), f.port)
	f.served(f.Running(), "ok")
}

func (f *volumeFixture) served(by []*cluster.Cell, states ...string) {
	f.t.Helper()
	owner, err := cluster.WaitVolume(f.t.Context(), by, "db-0", states...)
	f.must(err)
	f.owner = owner
}

func (f *volumeFixture) others() []*cluster.Cell {
	return slices.DeleteFunc(f.Running(), func(c *cluster.Cell) bool { return c == f.owner })
}

// volume runs a volume command on a cell other than the owner.
func (f *volumeFixture) volume(exit int, command string, arguments ...string) string {
	f.t.Helper()
	return f.run(append(f.others(), f.owner)[0], exit, append([]string{"volume", command, "db"}, arguments...)...)
}

func (f *volumeFixture) drain() {
	f.t.Helper()
	status, err := f.owner.Status(f.t.Context())
	f.must(err)
	f.run(f.owner, 0, "cells", "drain", status.Cell.ID, "--timeout", "2m")
}

func (f *volumeFixture) count() (count int) {
	f.t.Helper()
	f.wait("the counter", func(ctx context.Context) (err error) {
		count, err = f.owner.Count(ctx, http.MethodGet, f.port)
		return err
	})
	return count
}

func (f *volumeFixture) countTo(want int) {
	for f.count() < want {
		f.owner.Count(f.t.Context(), http.MethodPost, f.port)
	}
}

func (f *volumeFixture) expectCount(want int) {
	f.t.Helper()
	if got := f.count(); got != want {
		f.t.Fatalf("the counter is %d, want %d", got, want)
	}
}

func (f *volumeFixture) awaitOutput(cell *cluster.Cell, want string, arguments ...string) (output string) {
	f.t.Helper()
	f.wait(want, func(ctx context.Context) error {
		result, err := cell.Run(ctx, arguments...)
		if output = result.Output + result.Errors; !strings.Contains(output, want) {
			return fmt.Errorf("%v: %s", err, output)
		}
		return nil
	})

	return output
}

// Covers: EXEC-5, F87, F90, F93.
func TestVolumeFailover(t *testing.T) {
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	f := &volumeFixture{fixture: start(t, 3)}
	f.applyCounter()
	f.countTo(3)
	f.volume(0, "snapshot")

	// Only the shim is left to stop the workload.
	old := f.owner
	for _, name := range []string{"volumed", "meshd", "runnerd"} {
		_, err := old.SignalProgram(name, unix.SIGSTOP)
		f.must(err)
	}

	f.must(os.WriteFile(old.VolumePath("db-0", "live/data/count"), []byte("....."), 0))
	f.served(f.others(), "degraded")
	if _, err := old.Count(t.Context(), http.MethodGet, f.port); err == nil {
		t.Fatal("the old owner still serves")
	}

	f.expectCount(3)
	f.awaitOutput(f.owner, "lost any writes between", "volumes")
	f.run(f.owner, 3, "status")
	f.run(f.owner, 0, "volume", "acknowledge", "db")
	f.awaitOutput(f.owner, "lost any writes between", "volume", "history", "db")

	f.must(old.Kill(), old.Start(t.Context()))
	f.served(f.Running(), "conflict")
	_, branches, _ := strings.Cut(f.run(f.owner, 0, "volume", "resolve", "db"), "\n")
	f.run(f.owner, 0, "volume", "resolve", "db", "--keep", branches[:12])
	f.expectCount(5)
	f.served(f.Running(), "ok")

	f.countTo(7)
	f.drain()
	f.must(f.owner.Kill())
	f.served(f.Running(), "ok", "degraded")
	f.expectCount(7)
}

func chunkPath(cell *cluster.Cell, content string) string {
	name := cas.Sum([]byte(content)).String()
	return cell.VolumePath("db-0", "chunks/"+name[:2]+"/"+name)
}

// Covers: F88, F98.
func TestVolumeCommands(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := &volumeFixture{fixture: start(t, 2)}
	f.applyCounter()
	f.countTo(2)
	two, archive := f.volume(0, "snapshot")[:12], filepath.Join(t.TempDir(), "db.tar")
	f.countTo(4)
	f.volume(0, "export", archive)
	f.volume(0, "restore", two)
	f.expectCount(2)
	f.volume(0, "import", archive)
	f.expectCount(4)
	f.volume(0, "export", "--stop", archive)
	f.expectCount(4)
	privileged := t.TempDir()
	f.must(shellIn(privileged, "tar xf "+archive+"; chmod u+s data/count; tar cf setuid.tar data"))
	f.fails(f.owner, 1, "dropped the setuid", "volume", "import", "db", privileged+"/setuid.tar")
	f.expectCount(4)
	f.must(os.Truncate(archive, 1536))
	f.volume(1, "import", archive)

	before := f.owner.Running("hello")
	_, err := f.owner.KillProgram("volumed")
	f.must(err)
	f.owner.KillShims()
	f.awaitOutput(f.owner, "committed", "volume", "snapshot", "db")
	if f.expectCount(4); fmt.Sprint(before) != fmt.Sprint(f.owner.Running("hello")) {
		t.Error("killing volumed and the shim restarted the workload")
	}

	// When it is stopped, volumed commits the last writes.
	f.countTo(5)
	stopped := fmt.Sprint(f.owner.Running("volumed"))
	_, err = f.owner.SignalProgram("volumed", unix.SIGUSR1)
	f.must(err)
	f.wait("the last writes to be replicated", func(context.Context) error {
		_, err := os.Stat(chunkPath(f.others()[0], "....."))
		return err
	})

	f.wait("volumed to restart", func(context.Context) error {
		if fmt.Sprint(f.owner.Running("volumed")) == stopped {
			return errors.New("it is still running")
		}
		return nil
	})

	f.awaitOutput(f.owner, "committed", "volume", "snapshot", "db")

	flip := func(cell *cluster.Cell) {
		f.must(os.WriteFile(chunkPath(cell, ".."), []byte("./"), 0))
	}
	flip(f.owner)
	f.volume(0, "scrub")
	f.awaitOutput(f.owner, "repaired 1", "volume", "history", "db")
	flip(f.owner)
	flip(f.others()[0])
	f.awaitOutput(f.owner, `unrecoverable: "data/count"`, "volume", "scrub", "db")
	f.volume(1, "restore", two)
	f.expectCount(5)
	f.volume(0, "rm-snapshot", two)
	f.fails(f.owner, 1, "0 snapshots match", "volume", "restore", "db", two)

	f.volume(1, "rm")
	f.run(f.owner, 0, "stop", "db")
	f.awaitOutput(f.owner, "stopped", "volumes")
	f.volume(1, "rm") // the workload is only stopped
	f.run(f.owner, 0, "start", "db")
	f.expectCount(5)
	f.awaitOutput(f.owner, "db-0 is kept", "delete", "db")
	f.awaitOutput(f.owner, "removed", "volume", "rm", "db")
	f.applyCounter()
	f.expectCount(0)

	f.countTo(1)
	f.run(f.owner, 0, "cells", "leave")
	f.served(f.others(), "ok")
	f.expectCount(1)
}

func TestVolumeOfModule(t *testing.T) {
	testenv.Full(t)
	testenv.Admit(t, testenv.Heavy)

	// Not parallel: compiling the module needs the CPUs, and has a timeout.
	f := &volumeFixture{fixture: start(t, 2)}
	module, err := os.ReadFile(f.Program("hello.wasm"))
	f.must(err)
	f.applyText("stateful db { module file://%s; sha256 %x; volume data /data; no_failover true; mem 64mb\n"+
		"capabilities kv_read,kv_write,clock,random,env,stdio,fs_read,fs_write }", f.Program("hello.wasm"), sha256.Sum256(module))
	f.served(f.Running(), "ok")
	f.awaitOutput(f.owner, "ada\n", "wasm", "invoke", "--function", "sign", "db", "ada")
	f.volume(0, "snapshot")
	f.must(f.owner.Kill())
	f.awaitOutput(f.Running()[0], "no_failover is set", "volumes")
	f.volume(1, "promote") // nobody confirms
	f.volume(0, "promote", "--yes")
	f.awaitOutput(f.Running()[0], "ada\nbob\n", "wasm", "invoke", "--function", "sign", "db", "bob")
}

func TestVolumesWithoutRoot(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	t.Parallel()
	directory, err := programs()

	self, failure := os.Open(os.Args[0])
	if err := errors.Join(err, failure, os.Chmod(directory, 0o755)); err != nil {
		t.Fatal(err)
	}
	defer self.Close()

	testenv.Admit(t, testenv.Heavy)
	command := exec.CommandContext(t.Context(), "unshare", "--net", "sh", "-ec", `ip link set lo up
		copy=$(mktemp); trap 'rm "$copy"' EXIT; cat >"$copy"; chmod 755 "$copy"
		setpriv --reuid 65534 --regid 65534 --clear-groups "$copy" -test.parallel 1 -test.run '^TestVolume(Failover|OfModule)$'`)
	command.Stdin, command.Dir, command.Env = self, "/", append(os.Environ(), testenv.AdmittedVariable+"=1", "COLLOID_E2E_PROGRAMS="+directory)
	if output, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
}
