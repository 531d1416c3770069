package runnerd_test

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/runnerdtest"
	"google.golang.org/protobuf/proto"
)

// supplied returns a Start with secrets and files.
func supplied(t *testing.T, spec *workload.Spec, change func(*runnerpb.Start)) *runnerpb.Command {
	t.Helper()
	m := runnerdtest.StartOf(t, "spread.secret", 0, spec)
	m.Environment = []string{"PASSWORD=geheimnis-4711"}
	m.Files = []*runnerpb.File{{Path: "/etc/app/key", Mode: 0o440, Content: []byte("inhalt")}}
	if change != nil {
		change(m)
	}
	return &runnerpb.Command{Body: &runnerpb.Command_Start{Start: m}}
}

func secretSpec(h *host, words ...string) *workload.Spec {
	spec := runnerdtest.Spec(h.binary, words...)
	spec.EnvironmentDigest = [32]byte{1}
	return spec
}

// onDisk reports whether any file of the host's state holds a text.
func (h *host) onDisk(text string) (found string) {
	_ = filepath.WalkDir(h.directory, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() && !strings.HasSuffix(path, "/scratch/shown") {
			if raw, err := os.ReadFile(path); err == nil && bytes.Contains(raw, []byte(text)) {
				found = path
			}
		}
		return nil
	})

	return found
}

// Secrets must not appear in any of runnerd's files.
// Covers: F83.
func TestProcessGetsSecretsAndFiles(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	client := runnerdtest.Attach(t, h.open())
	command := supplied(t, secretSpec(h, "show"), nil)
	client.Send(command)

	id := runnerdtest.IDOf(command.GetStart().Id)
	if i := client.Await(id, ready); i.NeedsEnvironment {
		t.Error("runnerd requested secrets that it already has")
	}

	var shown []byte
	for deadline := time.Now().Add(runnerdtest.Timeout); shown == nil && time.Now().Before(deadline); {
		shown, _ = os.ReadFile(h.instanceFile(id, "scratch/shown"))
		time.Sleep(10 * time.Millisecond)
	}

	directory := h.instanceFile(id, "files")
	for _, want := range []string{"env PASSWORD=geheimnis-4711\n", "env COLLOID_FILES=" + directory + "\n"} {
		if !strings.Contains(string(shown), want) {
			t.Errorf("%q is not in\n%s", want, shown)
		}
	}

	path := filepath.Join(directory, "etc/app/key")
	info, err := os.Stat(path)
	if err != nil || info.Mode().Perm() != 0o440 {
		t.Fatalf("%v, %v", info, err)
	}
	if raw, _ := os.ReadFile(path); string(raw) != "inhalt" {
		t.Errorf("file holds %q", raw)
	}
	if path := h.onDisk("geheimnis-4711"); path != "" {
		t.Errorf("the secret is in %s", path)
	}

	client.Stop(id, 0)
	client.AwaitGone(id)
}

// Covers: F83.
func TestRestartedRunnerdAsksForTheSecrets(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	s := h.open()
	client := runnerdtest.Attach(t, s)
	command := supplied(t, secretSpec(h, "sleep"), nil)
	client.Send(command)
	id := runnerdtest.IDOf(command.GetStart().Id)
	client.Await(id, ready)
	s.Close()

	client = runnerdtest.Attach(t, h.open())
	i := client.Await(id, ready)
	if !i.NeedsEnvironment {
		t.Error("runnerd did not request the secrets")
	}

	for _, p := range h.processes() {
		_ = p.Signal(unix.SIGKILL)
	}

	client.Until("the wait for the environment", func() bool {
		i := client.Locked(id)
		return i.GetState() == backoff && strings.Contains(i.GetReason(), "waiting for its secrets")
	})

	client.Send(supplied(t, secretSpec(h, "sleep"), nil))
	if i = client.Await(id, ready); i.NeedsEnvironment || i.Restarts != 1 {
		t.Errorf("%+v", i)
	}
}

// A health check that needs a secret fails between a restart of runnerd and the return of meshd.
func TestHealthCheckRecoversWhenTheSecretsReturn(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	s := h.open()
	client := runnerdtest.Attach(t, s)
	spec := secretSpec(h, "sleep")
	spec.Restart = workload.RestartNever // only the health check can make it ready again
	spec.Health = workload.Health{
		Kind: workload.HealthExec, Command: []string{h.binary, "workload", "need", "PASSWORD"},
		IntervalMillisecond: 100, TimeoutMillisecond: 15000, FailuresMax: 1,
	}

	command := supplied(t, spec, nil)
	client.Send(command)
	id := runnerdtest.IDOf(command.GetStart().Id)
	pid := client.Await(id, ready).Pid
	s.Close()

	client = runnerdtest.Attach(t, h.open())
	client.Await(id, unready)
	client.Send(supplied(t, spec, nil))
	if i := client.Await(id, ready); i.Pid != pid {
		t.Errorf("the instance was restarted: %+v", i)
	}
}

// Covers: F83.
func TestHostileEnvironmentsAreRefused(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	client := runnerdtest.Attach(t, h.open())
	plain := runnerdtest.Spec(h.binary, "sleep")
	for name, command := range map[string]*runnerpb.Command{
		"none":                           supplied(t, secretSpec(h, "sleep"), func(m *runnerpb.Start) { m.Environment, m.Files = nil, nil }),
		"not named by the specification": supplied(t, plain, nil),
		"loader": supplied(t, secretSpec(h, "sleep", "1"), func(m *runnerpb.Start) {
			m.Environment = []string{"LD_PRELOAD=/tmp/geheimnis-0815"}
		}),
		"upwards":     supplied(t, secretSpec(h, "sleep", "2"), func(m *runnerpb.Start) { m.Files[0].Path = "/../../x" }),
		"set-user-id": supplied(t, secretSpec(h, "sleep", "3"), func(m *runnerpb.Start) { m.Files[0].Mode = 0o4755 }),
		"not NAME=value": supplied(t, secretSpec(h, "sleep", "4"), func(m *runnerpb.Start) {
			m.Environment = []string{"geheimnis-0815"}
		}),
		"too large": supplied(t, secretSpec(h, "sleep", "5"), func(m *runnerpb.Start) {
			m.Files[0].Content = make([]byte, workload.FileSizeMax+1)
		}),
	} {
		encoded, err := proto.Marshal(command.GetStart())
		if err != nil {
			t.Fatal(err)
		}

		for len(encoded) > 0 {
			n := min(len(encoded), 32<<10)
			fragment := &runnerpb.StartFragment{Data: encoded[:n], Last: n == len(encoded)}
			client.Send(&runnerpb.Command{Body: &runnerpb.Command_StartFragment{StartFragment: fragment}})
			encoded = encoded[n:]
		}

		i := client.Await(runnerdtest.IDOf(command.GetStart().Id), denied)
		if strings.Contains(i.Reason, "geheimnis") {
			t.Errorf("%s: the reason shows a value: %s", name, i.Reason)
		}
	}

	if n := len(h.processes()); n != 0 {
		t.Errorf("%d processes run", n)
	}
}

// A ready instance whose check keeps failing is restarted, unless it recovers in time.
// Covers: F158.
func TestHangingInstanceIsRestarted(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.timing.Liveness = 600 * time.Millisecond
	client := runnerdtest.Attach(t, h.open())
	port := testenv.UnusedAddress(t).Port()
	spec := runnerdtest.Spec(h.binary, "listen")
	spec.Restart = workload.RestartOnFailure // a hung instance counts as failed regardless of its exit code
	spec.Ports = []workload.Port{{Host: port, Container: port}}
	spec.Health = workload.Health{Kind: workload.HealthHTTP, Port: port, Path: "/", IntervalMillisecond: 100,
		FailuresMax: 1}
	id := client.Start("spread.http", 0, spec)
	client.Await(id, ready)
	sick := h.instanceFile(id, "scratch/sick")

	write := func() {
		if err := os.WriteFile(sick, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	write()
	client.Await(id, unready)
	os.Remove(sick)
	if i := client.Await(id, ready); i.Restarts != 0 {
		t.Fatalf("restarted although it recovered: %v", i)
	}

	write()
	client.Until("a restart", func() bool {
		i := client.Locked(id)
		return i.GetRestarts() == 1 && strings.Contains(i.GetReason(), "health check failed for 600ms")
	})

	os.Remove(sick)
	client.Await(id, ready)
}

// H16: a job that hangs is stopped at its time limit, and has failed whatever its exit code.
func TestJobFailsAtItsTimeout(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	client := runnerdtest.Attach(t, h.open())
	spec := runnerdtest.Spec(h.binary, "listen")
	port := testenv.UnusedAddress(t).Port()
	spec.Ports = []workload.Port{{Host: port, Container: port}}
	spec.Job = true
	spec.Restart = workload.RestartOnFailure
	spec.TimeoutSeconds = 1
	id := client.Start("job.hangs", 0, spec)

	i := client.Await(id, exited)
	if i.ExitCode != workload.ExitTimedOut || !strings.Contains(i.Reason, "timeout of 1s") {
		t.Errorf("the job ended as %v", i)
	}
}
