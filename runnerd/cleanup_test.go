package runnerd_test

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd"
	"colloid.net/runnerd/runnerdtest"
)

func hasCleanupAlarm(c *runnerdtest.Client) bool {
	return slices.ContainsFunc(c.Hello.GetAlarms(), func(a *runnerpb.Alarm) bool { return a.Code == "cleanup-failing" })
}

func awaitText(t *testing.T, path, text string) {
	t.Helper()
	testenv.Eventually(t, text+" in "+path, func() bool {
		content, _ := os.ReadFile(path)
		return strings.Contains(string(content), text)
	})
}

func awaitNoFiles(t *testing.T, pattern string) {
	t.Helper()
	testenv.Eventually(t, "the removal of "+pattern, func() bool {
		found, _ := filepath.Glob(pattern)
		return len(found) == 0
	})
}

// service returns a Compose service, whose next container needs the files of the previous one.
func (c *containers) service() *workload.Spec {
	spec := c.spec(v1.Config{}, "sleep", "1000")
	spec.DockerCompatible = true
	return spec
}

func TestEachStepOfAStopMayFail(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	testenv.MountDisk(t, c.directory)
	t.Cleanup(c.endContainers)
	d := c.daemon(0)
	d.Run(t)
	client, spec := d.Connect(), c.service()
	id := client.Start("spread.web", 0, spec)
	client.Await(id, ready)

	for _, pattern := range []string{
		"instances/*/state",     // recording the stop
		"images/roots/*",        // removing the root file system
		"instances/*/container", // handing over the kept files
		"trash",                 // freeing the name of the directory
		"instances/*/scratch",   // deleting the directory
	} {
		t.Log("obstructing", pattern)
		paths, _ := filepath.Glob(filepath.Join(c.directory, pattern))
		if len(paths) != 1 {
			t.Fatalf("found %q", paths)
		}

		os.Truncate(d.Log, 0)
		lift := testenv.Obstruct(t, paths[0])
		client.Stop(id, 0)
		awaitText(t, d.Log, "operation not permitted")
		lift()
		client.AwaitGone(id)

		previous := id
		spec.Generation++
		id = client.Start("spread.web", 0, spec)
		client.Await(id, ready)
		awaitNoFiles(t, c.instanceFile(previous, ""))
		awaitNoFiles(t, filepath.Join(c.directory, "trash", "*"))
	}

	client.Stop(id, 0)
	client.AwaitGone(id)
}

func TestServiceSurvivesAPausedImageStore(t *testing.T) {
	testenv.AfterGate(t)
	c := newContainers(t, "allow_unlimited true")
	d := c.daemon(0)
	d.Run(t)
	client, spec := d.Connect(), c.service()
	id := client.Start("spread.web", 0, spec)
	client.Await(id, ready)

	output, _ := exec.Command("pgrep", "-P", strconv.Itoa(d.PID()), "-f", "images").Output()
	store, err := strconv.Atoi(strings.TrimSpace(string(output)))
	if err != nil {
		t.Fatal(err)
	}
	unix.Kill(store, unix.SIGSTOP)
	defer unix.Kill(store, unix.SIGCONT)

	client.Stop(id, 0)
	time.Sleep(30 * time.Second) // the unmount times out
	client.AwaitGone(id)
	spec.Generation++
	id = client.Start("spread.web", 0, spec)
	client.Until("the alarm", func() bool { return hasCleanupAlarm(client) })

	unix.Kill(store, unix.SIGCONT)
	client.Await(id, ready)
	client.Until("the alarm to clear", func() bool { return !hasCleanupAlarm(client) })
	client.Stop(id, 0)
	client.AwaitGone(id)
}

func TestLeakedIDRangeIsReturned(t *testing.T) {
	h := newHost(t)
	path := filepath.Join(h.directory, "ids")
	os.MkdirAll(h.directory, 0o711)
	os.WriteFile(path, []byte("next \"1\"\nrange \"0 0000000000000001-0-0000000000000002\"\n"), 0o600)

	h.open().Close()
	if text, err := os.ReadFile(path); err != nil || strings.Contains(string(text), "range") {
		t.Errorf("the range of a removed instance is still taken: %q, %v", text, err)
	}
}

func TestJobKeepsItsExitCodeOnAFrozenDisk(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	testenv.MountDisk(t, h.directory)
	t.Cleanup(h.killAll)
	d := h.daemon(0)
	d.Run(t)

	client, spec := d.Connect(), runnerdtest.Spec(h.binary, "sleep")
	spec.Job = true
	spec.Restart = workload.RestartNever
	id := client.Start("job.migrate", 0, spec)
	job := processOf(client.Await(id, ready))

	thaw := testenv.Freeze(t, h.directory)
	job.Signal(unix.SIGKILL)
	time.Sleep(12 * time.Second) // longer than a shim may take to exit
	thaw()

	if i := client.Await(id, exited); i.ExitCode != 128+9 {
		t.Errorf("the job ended as %v", i)
	}
}

// A moment of readiness would start the workloads that depend on it.
func TestDeadProcessDoesNotBecomeReady(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	client, spec := runnerdtest.Attach(t, h.open()), runnerdtest.Spec(h.binary, "sleep")
	port := testenv.UnusedAddress(t).Port()
	spec.Restart = workload.RestartNever
	spec.Health = workload.Health{Kind: workload.HealthTCP, Port: port}
	id := client.Start("spread.db", 0, spec)
	client.Until("the process", func() bool { return client.Locked(id).GetPid() != 0 })

	// A stopped shim delays the report of the exit, as a busy host does.
	shim, victim := h.shimOf(id), processOf(client.Instance(id))
	shim.Signal(unix.SIGSTOP)
	victim.Signal(unix.SIGKILL)
	victim.Wait(-1, nil)

	listener, err := net.ListenTCP("tcp", &net.TCPAddr{Port: int(port)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	time.AfterFunc(time.Second, func() { shim.Signal(unix.SIGCONT) })
	wasReady := false
	client.Until("the exit", func() bool {
		state := client.Locked(id).GetState()
		wasReady = wasReady || state == ready
		return state == exited
	})
	if wasReady {
		t.Error("the instance became ready after its process had died")
	}
}

func TestCrashOnAFrozenDiskReleasesTheVolume(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	testenv.MountDisk(t, c.directory)
	t.Cleanup(c.endContainers)
	d := c.daemon(0)
	d.Run(t)

	client, spec := d.Connect(), c.service()
	spec.Stateful, spec.ReplicationFactor = true, 1
	spec.Volumes = []workload.Volume{{Name: "data", MountPath: "/data"}}
	id := client.Start("stateful.db", 0, spec)
	victim := processOf(client.Await(id, ready))

	thaw := testenv.Freeze(t, c.directory)
	victim.Signal(unix.SIGKILL)
	testenv.Eventually(t, "the release of the volume", func() bool { return c.volumeUsers.Load() == 0 })
	thaw()

	client.Stop(id, 0)
	client.AwaitGone(id)
}

func TestFrozenDiskDelaysOnlyStarts(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	testenv.MountDisk(t, h.directory)
	t.Cleanup(h.killAll)
	d := h.daemon(0)
	d.Run(t)
	client, spec := d.Connect(), runnerdtest.Spec(h.binary, "sleep")
	stopped, crashed := client.Start("spread.web", 0, spec), client.Start("spread.web", 1, spec)
	client.Await(stopped, ready)
	victim := processOf(client.Await(crashed, ready))

	thaw := testenv.Freeze(t, h.directory)
	h.writePolicy("instances 100")
	client = d.Connect()
	late := client.Start("spread.web", 2, spec)
	client.Await(late, starting)

	client.Stop(stopped, 0)
	victim.Signal(unix.SIGKILL)
	client.Await(crashed, unready)
	client.AwaitGone(stopped)
	if left := h.processes(); len(left) != 0 {
		t.Errorf("processes %v run, although no start could be recorded", left)
	}

	thaw()
	client.Await(late, ready)
	client.Await(crashed, ready)
	awaitNoFiles(t, h.instanceFile(stopped, ""))
	awaitText(t, filepath.Join(h.directory, "audit.log"), "stop "+stopped.String())
}

func TestUnrecordedStopSurvivesACrash(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	testenv.MountDisk(t, h.directory)
	t.Cleanup(h.killAll)
	d := h.daemon(0)
	d.Run(t)
	client := d.Connect()
	id := client.Start("spread.web", 0, runnerdtest.Spec(h.binary, "sleep"))
	process := processOf(client.Await(id, ready))

	thaw := testenv.Freeze(t, h.directory)
	client.Stop(id, 0)
	testenv.Eventually(t, "the end of the process", func() bool { return !process.Alive() })
	unix.Kill(d.PID(), unix.SIGKILL)
	thaw()
	d.Kill()

	// No meshd repeats the stop.
	d.Run(t)
	awaitNoFiles(t, h.instanceFile(id, ""))
	if left := h.processes(); len(left) != 0 {
		t.Errorf("the stopped instance runs again as %v", left)
	}
}

func TestStuckCleanupLetsAnotherHostTry(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.timing.AlarmAfter, h.timing.DenyAfter = time.Second, time.Second
	client, spec := runnerdtest.Attach(t, h.open()), runnerdtest.Spec(h.binary, "sleep")
	id := client.Start("spread.web", 0, spec)
	client.Await(id, ready)

	trash := filepath.Join(h.directory, "trash")
	testenv.Eventually(t, "a file in the place of the trash", func() bool {
		return os.Remove(trash) == nil && os.WriteFile(trash, nil, 0o600) == nil
	})
	client.Stop(id, 0)
	client.AwaitGone(id)
	client.Until("the alarm", func() bool { return hasCleanupAlarm(client) })

	client.Start("spread.web", 0, spec)
	if reason := client.Await(id, denied).Reason; !strings.Contains(reason, "not a directory") {
		t.Errorf("the denial does not name the cause: %s", reason)
	}
	client.Await(client.Start("spread.other", 0, spec), ready)

	os.Remove(trash)
	client.Until("the end of the alarm and the denial", func() bool { return !hasCleanupAlarm(client) && client.Locked(id) == nil })
	client.Await(client.Start("spread.web", 0, spec), ready)
}

// After a power cut every instance has to be cleaned up, on a disk that is then at its busiest.
func TestStartWaitsForNoCleanupOfAnotherInstance(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	testenv.MountDisk(t, h.directory)
	s := h.open()
	client, spec := runnerdtest.Attach(t, s), runnerdtest.Spec(h.binary, "sleep")

	var old []runnerd.InstanceID
	for slot := range uint32(30) {
		old = append(old, client.Start("spread.web", slot, spec))
	}
	for _, id := range old {
		client.Await(id, ready)
	}
	s.Close()
	for _, id := range old {
		h.reboot(id)
	}

	var lifts []func()
	for _, id := range old[1:] {
		lifts = append(lifts, testenv.Obstruct(t, h.instanceFile(id, "")))
	}

	var opened atomic.Pointer[runnerd.Supervisor]
	go func() { opened.Store(h.open()) }()
	testenv.Eventually(t, "the start of runnerd", func() bool { return opened.Load() != nil })
	client = runnerdtest.Attach(t, opened.Load())
	client.Await(client.Start("spread.web", 0, spec), ready)

	for _, lift := range lifts {
		lift()
	}
	client.Await(client.Start("spread.web", 1, spec), ready)
}
