package runnerd_test

import (
	"bytes"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd"
	"colloid.net/runnerd/runnerdtest"
)

// editedBox is a container whose files a test edits. It plays meshd.
type editedBox struct {
	*containers
	daemon  *runnerdtest.Daemon
	client  *runnerdtest.Client
	release *workload.Spec
	id      runnerd.InstanceID
}

const boxKey = "spread.box"

// certbotFiles returns a single file, a script, and certbot's layout after a number of renewals.
func certbotFiles(version int) *workload.Environment {
	text := fmt.Appendf(nil, "v%d\n", version)
	const directory, link = workload.ModeDirectory | 0o755, workload.ModeLink | 0o777
	return &workload.Environment{Variables: []workload.Variable{{Name: "A", Value: "signed"}}, Files: []workload.File{
		{Path: "/app.conf", Mode: 0o555, Content: text},
		{Path: "/le", Mode: directory},
		{Path: "/le/archive", Mode: directory},
		{Path: fmt.Sprintf("/le/archive/key%d.pem", version), Mode: 0o400, Content: text, Owner: "app"},
		{Path: "/le/live", Mode: directory},
		{Path: "/le/live/key.pem", Mode: link, Content: fmt.Appendf(nil, "../archive/key%d.pem", version)},
		{Path: "/le/options", Mode: 0o444, Content: []byte("same")},
		{Path: "/run.sh", Mode: 0o555, Content: append([]byte("#!"), text...)},
	}}
}

func digestOf(t *testing.T, e *workload.Environment) [32]byte {
	t.Helper()
	plain, err := workload.EncodeEnvironment(e)
	if err != nil {
		t.Fatal(err)
	}
	return workload.EnvironmentDigest(nil, "box", plain)
}

func newEditedBox(t *testing.T) *editedBox {
	b := &editedBox{containers: newContainers(t, "allow_unlimited true")}
	b.daemon = b.containers.daemon(0)
	b.release = b.spec(v1.Config{Entrypoint: []string{"sleep", "1000"}, StopSignal: "SIGKILL"})
	b.release.Container.Tmpfs = []workload.Tmpfs{{Path: "/le/cache/inner"}}
	b.release.EnvironmentDigest = digestOf(t, certbotFiles(1))
	return b
}

func (b *editedBox) run() {
	b.daemon.Run(b.t)
	b.client = b.daemon.Connect()
}

// start returns the command that supplies an environment, as an edit unless it is that of the release.
func (b *editedBox) start(e *workload.Environment) *runnerpb.Start {
	spec := b.release
	if digest := digestOf(b.t, e); digest != spec.EnvironmentDigest {
		spec = spec.Edited(digest, true)
	}

	m := runnerdtest.StartOf(b.t, boxKey, 0, spec)
	for _, v := range e.Variables {
		m.Environment = append(m.Environment, v.Name+"="+v.Value.Reveal())
	}
	for _, f := range e.Files {
		m.Files = append(m.Files, &runnerpb.File{Path: f.Path, Mode: uint32(f.Mode), Content: f.Content, Owner: f.Owner})
	}

	b.id = runnerdtest.IDOf(m.Id)
	return m
}

func (b *editedBox) send(m *runnerpb.Start) {
	b.client.AwaitAcknowledged(b.client.Send(&runnerpb.Command{Body: &runnerpb.Command_Start{Start: m}}))
}

func (b *editedBox) await(what string, condition func(*runnerpb.Instance) bool) {
	b.t.Helper()
	b.client.Until(what, func() bool { i := b.client.Locked(b.id); return i != nil && condition(i) })
}

// deliver sends a command, and waits until the container has its files.
func (b *editedBox) deliver(m *runnerpb.Start) {
	b.t.Helper()
	spec, _ := workload.Decode(m.Spec)
	b.send(m)
	b.await("the files", func(i *runnerpb.Instance) bool { return i.State == ready && i.Edit == spec.EditID() })
}

// inside returns the path through which the host sees a file as the container does.
func (b *editedBox) inside(name string) string {
	return fmt.Sprintf("/proc/%d/root%s", b.client.Instance(b.id).Pid, name)
}

func (b *editedBox) expect(name, content string) {
	b.t.Helper()
	if got, err := os.ReadFile(b.inside(name)); string(got) != content {
		b.t.Errorf("%s has %q (%v), want %q", name, got, err, content)
	}
}

func (b *editedBox) stat(name string) *syscall.Stat_t {
	b.t.Helper()
	var stat syscall.Stat_t
	if err := syscall.Lstat(b.inside(name), &stat); err != nil {
		b.t.Fatal(name, err)
	}
	return &stat
}

func TestEditReachesTheRunningContainer(t *testing.T) {
	testenv.Full(t)
	b := newEditedBox(t)
	b.run()
	b.deliver(b.start(certbotFiles(1)))
	process, owner := processOf(b.client.Instance(b.id)), b.stat("/le/archive/key1.pem").Uid

	lasting := []string{"/app.conf", "/le", "/le/live", "/le/options", "/le/cache/inner"}
	inodes := func() (list []uint64) {
		for _, name := range lasting {
			list = append(list, b.stat(name).Ino)
		}
		return list
	}
	before := inodes()

	b.deliver(b.start(certbotFiles(2)))
	b.expect("/app.conf", "v2\n")
	b.expect("/le/live/key.pem", "v2\n")
	b.expect("/le/archive/key1.pem", "")
	b.expect("/run.sh", "#!v1\n")
	if key := b.stat("/le/archive/key2.pem"); key.Uid != owner || key.Mode&0o777 != 0o400 {
		t.Errorf("the new key has owner %d and mode %o", key.Uid, key.Mode)
	}
	if err := os.WriteFile(b.inside("/le/new"), nil, 0o644); err == nil {
		t.Error("the container's directory has become writable")
	}

	// The first command after a restart of runnerd may be an edit already.
	b.daemon.Kill()
	b.run()
	b.await("the adopted edit", func(i *runnerpb.Instance) bool {
		spec, _ := workload.Decode(i.Spec)
		return i.NeedsEnvironment && spec.HasEdit()
	})
	b.deliver(b.start(certbotFiles(3)))
	b.expect("/le/live/key.pem", "v3\n")
	if after := inodes(); !slices.Equal(before, after) || processOf(b.client.Instance(b.id)) != process {
		t.Errorf("the inodes of %q have changed from %d to %d, or the process has", lasting, before, after)
	}
	if found := b.onDisk("v3\n"); found != "" {
		t.Errorf("%s has the content of a file", found)
	}

	_ = process.Signal(unix.SIGKILL)
	b.await("the next run", func(i *runnerpb.Instance) bool { return i.State == ready && i.Restarts == 1 })
	b.expect("/run.sh", "#!v3\n")

	b.deliver(b.start(certbotFiles(1)))
	b.expect("/le/live/key.pem", "v1\n")
}

func TestContainerOfAnEarlierVersionTakesEditsAfterARestart(t *testing.T) {
	testenv.Full(t)
	b := newEditedBox(t)
	b.run()
	b.deliver(b.start(certbotFiles(1)))

	state := b.instanceFile(b.id, "state")
	var text []byte
	testenv.Eventually(t, "the saved state", func() bool {
		text, _ = os.ReadFile(state)
		return strings.Contains(string(text), `phase "running"`)
	})
	b.daemon.Kill()
	if err := os.WriteFile(state, regexp.MustCompile(`(?m)^(edit|takes_edits) .*\n`).ReplaceAll(text, nil), 0o600); err != nil {
		t.Fatal(err)
	}

	b.run()
	b.send(b.start(certbotFiles(2)))
	b.await("the report", func(i *runnerpb.Instance) bool { return !i.NeedsEnvironment && i.TakesNoEdits && i.Edit == 0 })
	b.expect("/app.conf", "v1\n")

	_ = processOf(b.client.Instance(b.id)).Signal(unix.SIGKILL)
	b.await("the next run", func(i *runnerpb.Instance) bool { return i.State == ready && !i.TakesNoEdits && i.Edit != 0 })
	b.expect("/app.conf", "v2\n")
}

func TestEditedScriptIsReportedUntilTheNextStart(t *testing.T) {
	testenv.Full(t)
	b := newEditedBox(t)
	b.run()
	reports := func(path string) func(*runnerpb.Instance) bool {
		return func(i *runnerpb.Instance) bool { return i.State == ready && i.OldProgram == path }
	}

	b.deliver(b.start(certbotFiles(1)))
	b.deliver(b.start(certbotFiles(2)))
	b.await("the report", reports("/run.sh"))
	b.expect("/app.conf", "v2\n")

	b.deliver(b.start(certbotFiles(1)))
	b.await("the old script to be current", reports(""))

	b.deliver(b.start(certbotFiles(3)))
	testenv.Eventually(t, "the saved state", func() bool {
		text, _ := os.ReadFile(b.instanceFile(b.id, "state"))
		return strings.Contains(string(text), "old_program")
	})
	b.daemon.Kill()
	b.run()
	b.deliver(b.start(certbotFiles(3)))
	b.await("the report after a restart of runnerd", reports("/run.sh"))

	_ = processOf(b.client.Instance(b.id)).Signal(unix.SIGKILL)
	b.await("the next run", reports(""))
	b.expect("/run.sh", "#!v3\n")
}

func TestCompromisedMeshdEditsOnlyAsSigned(t *testing.T) {
	testenv.Full(t)
	b, signed := newEditedBox(t), &trust.Store{Root: trusttest.Key("root")}
	if err := os.WriteFile(b.policy+".trust", []byte("root "+signed.Root.String()), 0o644); err != nil {
		t.Fatal(err)
	}

	b.daemon.Arguments = []string{"--trust-policy", b.policy + ".trust"}
	b.run()
	state := func(all ...*trust.Statement) {
		for _, s := range all {
			_, _ = signed.Add(s)
			b.client.Send(&runnerpb.Command{Body: &runnerpb.Command_Statement{Statement: s.Encode()}})
		}
	}
	sign := func(m *runnerpb.Start) *runnerpb.Start {
		state(trusttest.Sign(signed, "admin", m.Key, m.Spec))
		return m
	}
	refused := func(m *runnerpb.Start, reason string) {
		t.Helper()
		b.send(m)
		b.await(reason, func(i *runnerpb.Instance) bool { return strings.Contains(i.EditError, reason) })
		b.expect("/app.conf", "v2\n")
	}

	state(trusttest.Roster("root", 7, 1)...)
	b.deliver(sign(b.start(certbotFiles(1))))
	b.deliver(sign(b.start(certbotFiles(2))))

	refused(b.start(certbotFiles(3)), "no signature")
	refused(b.start(certbotFiles(1)), "retired")

	forged := sign(b.start(certbotFiles(4)))
	forged.Files[0].Content = []byte("forged")
	refused(forged, "differ from those that the operator signed")

	// Not even a signature changes these under a running process.
	variable, mount := certbotFiles(5), certbotFiles(5)
	variable.Variables[0].Value = "other"
	refused(sign(b.start(variable)), "no secret variables")
	mount.Replace([]workload.File{{Path: "/etc/passwd", Mode: 0o444}})
	refused(sign(b.start(mount)), "cannot add or remove the mount")

	foreign := b.start(certbotFiles(6))
	foreign.Key = "stateful.box"
	refused(foreign, "does not match the workload kind")

	// A link of one edit is no way out for the files of the next.
	link, through := certbotFiles(2), certbotFiles(2)
	link.Replace([]workload.File{{Path: "/le/out", Mode: workload.ModeLink | 0o777, Content: []byte("/etc")}})
	through.Replace([]workload.File{{Path: "/le/out", Mode: workload.ModeDirectory | 0o755}, {Path: "/le/out/x", Mode: 0o444, Content: []byte("x")}})
	b.deliver(sign(b.start(link)))
	b.deliver(sign(b.start(through)))
	b.expect("/le/out/x", "x")
	b.expect("/etc/x", "")
}

func TestCopiesLeaveAContainerItsMemory(t *testing.T) {
	testenv.Full(t)
	b := newEditedBox(t)
	content := bytes.Repeat([]byte("GeoIP 123\n"), 800_000)
	files := &workload.Environment{Files: []workload.File{{Path: "/geo.db", Mode: 0o444, Content: content}}}

	const script = "dd if=/dev/zero of=/dev/shm/used bs=64k count=848 && echo full && exec sleep 1000" // 53 MiB
	b.release = b.spec(v1.Config{Entrypoint: []string{"sh", "-c", script}, StopSignal: "SIGKILL"})
	b.release.MemoryMiB, b.release.EnvironmentDigest = 64, digestOf(t, files)
	b.run()
	if !b.client.Hello.LimitsEnforced {
		t.Skip("needs the cgroup controller memory")
	}

	start, _ := proto.Marshal(b.start(files))
	for part := range slices.Chunk(start, 32<<10) {
		start = start[len(part):]
		fragment := &runnerpb.StartFragment{Data: part, Last: len(start) == 0}
		b.client.AwaitAcknowledged(b.client.Send(&runnerpb.Command{Body: &runnerpb.Command_StartFragment{StartFragment: fragment}}))
	}

	testenv.Eventually(t, "the container's memory to fill", func() bool {
		i := b.client.Instance(b.id)
		if i.GetOomKills()+i.GetRestarts() > 0 {
			t.Fatalf("the container has been killed: %s", i.Reason)
		}
		return i.GetState() == ready && strings.Contains(b.log(b.id), "full")
	})
	if got, err := os.ReadFile(b.inside("/geo.db")); !bytes.Equal(got, content) {
		t.Errorf("the file has %d bytes (%v), want %d", len(got), err, len(content))
	}

	b.client.Stop(b.id, 0)
	b.client.AwaitGone(b.id)
}
