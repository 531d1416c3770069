package runnerd_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/attach"
	"colloid.net/runnerd"
	"colloid.net/runnerd/logs"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/runnerdtest"
	"colloid.net/runnerd/shim"
	"colloid.net/test/compat"
)

// The fixture has two instances of this workload. The first is running, and the second exited while runnerd was down.
const (
	releasedKey    = "spread.web"
	releasedOutput = "written before the upgrade"
	releasedScript = "trap 'exit 7' TERM; echo " + releasedOutput + "; while :; do sleep 1; done"
)

func releasedSpec() *workload.Spec {
	return &workload.Spec{Runtime: workload.RuntimeProcess, Replicas: 2, Image: "/bin/sh",
		Arguments: []string{"-c", releasedScript}, Restart: workload.RestartNever}
}

func hostWithShell(t *testing.T) *host {
	h := &host{t: t, directory: filepath.Join(t.TempDir(), "state"), policy: filepath.Join(t.TempDir(), "policy")}
	h.replacePolicy(fmt.Sprintf("process /bin/sh { sha256 any; user %s; args any }\n", account()))
	return h
}

// An upgrade restarts runnerd but not the workloads, so it must adopt the files of the previous release and its shims.
func TestCompatibilityOfInstances(t *testing.T) {
	t.Parallel()
	compat.Each(t, "instances", recordInstances, func(t *testing.T, path string) {
		h := hostWithShell(t)
		if err := os.CopyFS(filepath.Join(h.directory, "instances"), os.DirFS(path)); err != nil {
			t.Fatal(err)
		}

		running := runnerdtest.IDOf(runnerdtest.StartOf(t, releasedKey, 0, releasedSpec()).Id)
		finished := runnerdtest.IDOf(runnerdtest.StartOf(t, releasedKey, 1, releasedSpec()).Id)
		alive, _ := startSleep(t)
		dead, kill := startSleep(t)
		kill()
		h.moveToThisBoot(running, map[string]procfs.Process{"state": {}, "run": alive, "shim": dead})
		h.moveToThisBoot(finished, map[string]procfs.Process{"state": {}, "run": dead, "shim": dead, "exit": dead})

		client := runnerdtest.Attach(t, h.open())
		if i := client.Instance(running); i == nil || processOf(i) != alive || i.State != ready || i.Key != releasedKey {
			t.Fatalf("the running instance is %v, want it ready as process %v", i, alive)
		}
		if i := client.Await(finished, exited); i.ExitCode != 7 {
			t.Errorf("the finished instance is %v, want exit code 7", i)
		}

		var lines logLines
		err := logs.Copy(t.Context(), h.instanceFile(running, ""), logs.Options{}, &lines)
		if err != nil || len(lines) == 0 || lines[0].text != releasedOutput || !lines[0].hasTime {
			t.Errorf("the log has %+v, %v", lines, err)
		}

		client.Stop(running, 0)
		client.AwaitGone(running)
	})
}

func recordInstances(t *testing.T, path string) {
	h := hostWithShell(t)
	d := h.daemon(0)
	d.Run(t)
	client := d.Connect()
	var ids []runnerd.InstanceID
	var processes []procfs.Process

	for slot := range uint32(2) {
		id := client.Start(releasedKey, slot, releasedSpec())
		process := processOf(client.Await(id, ready))
		t.Cleanup(func() {
			_ = process.Signal(unix.SIGKILL)
			testenv.Eventually(t, "the shim to exit", func() bool { return !h.shimOf(id).Alive() })
		})

		testenv.Eventually(t, "a timestamp", func() bool { return size(h.instanceFile(id, "log.times")) > shim.StampSize })
		ids = append(ids, id)
		processes = append(processes, process)
	}

	d.Kill()
	_ = processes[1].Signal(unix.SIGTERM)
	testenv.Eventually(t, "the shim to exit", func() bool { return !h.shimOf(ids[1]).Alive() })
	for _, id := range ids {
		os.Remove(h.instanceFile(id, "pipe")) // git cannot store a FIFO
	}

	if err := os.CopyFS(path, os.DirFS(filepath.Join(h.directory, "instances"))); err != nil {
		t.Fatal(err)
	}
}

// startSleep starts a process that stands in for a recorded one.
func startSleep(t *testing.T) (p procfs.Process, kill func()) {
	command := exec.Command("sleep", "600")
	command.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}

	kill = func() {
		_ = command.Process.Kill()
		_ = command.Wait()
	}
	t.Cleanup(kill)

	p, err := procfs.Find(command.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}

	return p, kill
}

// moveToThisBoot replaces the boot ID and the process in some files of an instance. It also repairs the FIFO
// and the timestamps, which do not survive a copy.
func (h *host) moveToThisBoot(id runnerd.InstanceID, processes map[string]procfs.Process) {
	for name, p := range processes {
		r, err := record.Load(h.instanceFile(id, name))
		if err != nil {
			h.t.Fatal(err)
		}

		r.Set("boot", procfs.BootID())
		if p.PID != 0 {
			r.SetInt("pid", int64(p.PID))
			r.SetUint("ticks", p.StartTicks)
		}
		if err := record.Keep(h.instanceFile(id, name), r); err != nil {
			h.t.Fatal(err)
		}
	}

	// The timestamps name the inode of their log, after an 8-byte magic number.
	var log unix.Stat_t
	times, err := os.ReadFile(h.instanceFile(id, "log.times"))
	if err := errors.Join(err, unix.Stat(h.instanceFile(id, "log"), &log)); err != nil {
		h.t.Fatal(err)
	}

	binary.BigEndian.PutUint64(times[8:], log.Ino)
	err = os.WriteFile(h.instanceFile(id, "log.times"), times, 0o600)
	if err := errors.Join(err, unix.Mkfifo(h.instanceFile(id, "pipe"), 0o600)); err != nil {
		h.t.Fatal(err)
	}
}

type logLine struct {
	text    string
	hasTime bool
}

// logLines implements logs.Sink.
type logLines []logLine

func (l *logLines) Line(line attach.Line) error {
	*l = append(*l, logLine{string(line.Text), line.UnixMilliseconds != 0})
	return nil
}

func (*logLines) Present() error { return nil }
func (*logLines) Idle() error    { return nil }
