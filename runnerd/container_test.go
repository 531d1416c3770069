package runnerd_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"colloid.net/internal/helper"
	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/runnerd/runnerdtest"
)

// containers is a test host with a registry.
type containers struct {
	*host
	volumeUsers *atomic.Int32
	registry    *imagetest.Registry
}

func newContainers(t *testing.T, policy string) *containers {
	t.Helper()
	testenv.Needs(t, testenv.Containers)
	if !imagetest.HasShell() {
		t.Skip("needs a static busybox (the Debian package busybox-static)")
	}

	c := &containers{host: newHost(t), registry: imagetest.NewPlainRegistry(t)}
	c.replacePolicy(fmt.Sprintf("registry %s { http true; private true }\npod_network none\n%s\n", c.registry.Host, policy))
	c.volumeUsers = runnerdtest.ServeVolumes(t, c.directory)
	t.Cleanup(c.endContainers)
	return c
}

// endContainers kills containers left by a failed test, so that the directory can be removed.
func (c *containers) endContainers() {
	directories, _ := filepath.Glob(filepath.Join(c.directory, "instances", "*"))
	for _, directory := range directories {
		var pid int
		text, _ := os.ReadFile(filepath.Join(directory, "run"))
		for line := range strings.Lines(string(text)) {
			_, _ = fmt.Sscanf(line, "pid \"%d\"", &pid)
		}
		if pid > 1 {
			_ = unix.Kill(pid, unix.SIGKILL)
		}
	}

	testenv.Eventually(c.t, "no mounts", func() bool {
		mounts := c.mounts()
		for _, mount := range mounts {
			_ = unix.Unmount(mount, unix.MNT_DETACH)
		}
		return len(mounts) == 0
	})
}

// connect starts the real, statically linked runnerd.
func (c *containers) connect() *runnerdtest.Client {
	c.t.Helper()
	d := c.daemon(0)
	d.Run(c.t)
	return d.Connect()
}

// mounts returns the mount points below the host's directory.
func (c *containers) mounts() []string {
	var list []string
	mounts, _ := mountinfo.GetMounts(nil)
	for _, m := range mounts {
		if strings.HasPrefix(m.Mountpoint, c.directory+"/") {
			list = append(list, m.Mountpoint)
		}
	}
	return list
}

// spec pushes an image and returns a spec that runs it.
func (c *containers) spec(config v1.Config, arguments ...string) *workload.Spec {
	c.t.Helper()
	digest := c.registry.Push(c.t, "test/box:1", imagetest.Busybox(c.t, runtime.GOARCH, config))
	var sum [32]byte
	for n := range sum {
		fmt.Sscanf(digest.Hex[2*n:2*n+2], "%02x", &sum[n])
	}

	return &workload.Spec{
		Runtime: workload.RuntimeOCI, Replicas: 1, Image: c.registry.Host + "/test/box:1", ImageDigest: sum,
		Arguments: arguments,
	}
}

func (c *containers) log(id runnerd.InstanceID) string {
	text, _ := os.ReadFile(c.instanceFile(id, "log"))
	return string(text)
}

// This uses the real daemon and a registry, and kills runnerd midway.
func TestContainerLifecycle(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	d := c.daemon(0)
	d.Run(t)
	client := d.Connect()
	if !client.Hello.RunsOci {
		t.Fatalf("%v", client.Hello)
	}

	config := v1.Config{
		Entrypoint: []string{"sh", "-c"}, Cmd: []string{"false"}, Env: []string{"FROM=image", "PATH=/bin", "BOTH=image"},
		User: "app", WorkingDir: "/home/app/work", StopSignal: "SIGQUIT",
	}

	spec := c.spec(config, `trap 'echo quit; exit 7' QUIT; id; pwd; hostname; env; cat /etc/hosts; echo started;
		while true; do sleep 0.05; done`)
	spec.Environment = []string{"BOTH=spec", "MORE=spec"}
	spec.Restart = workload.RestartOnFailure
	spec.Health = workload.Health{Kind: workload.HealthExec, Command: []string{"sh", "-c", "test $FROM = image"}}
	id := client.Start("spread.web", 3, spec)
	p := processOf(client.Await(id, ready))
	testenv.Eventually(t, "output", func() bool { return strings.Contains(c.log(id), "started\n") })

	for _, want := range []string{
		"uid=1000(app) gid=1000(app) groups=2000(extra)", "/home/app/work\n", "web-3-00000000\n", "FROM=image\n", "PATH=/bin\n",
		"BOTH=spec\n", "MORE=spec\n", "HOME=/home/app\n", "COLLOID_SLOT=3\n", "127.0.1.1 web-3-00000000\n",
	} {
		if !strings.Contains(c.log(id), want) {
			t.Errorf("lacks %q: %s", want, c.log(id))
		}
	}

	if strings.Contains(c.log(id), "SECRET_OF_RUNNERD") {
		t.Error("a variable of runnerd")
	}

	for round := range 2 {
		d.Kill()
		if !p.Alive() {
			t.Fatalf("round %d: the container died with runnerd", round)
		}

		d.Run(t)
		client = d.Connect()
		if i := client.Await(id, ready); processOf(i) != p || i.Restarts != 0 {
			t.Fatalf("round %d: %v became %v", round, p, i)
		}
	}

	watcher := c.shimOf(id)
	_ = watcher.Signal(unix.SIGKILL)
	testenv.Eventually(t, "a new shim", func() bool { now := c.shimOf(id); return now != watcher && now.Alive() })
	if i := client.Instance(id); !p.Alive() || processOf(i) != p || i.State != ready {
		t.Errorf("after the death of its shim: %v", i)
	}

	client.Stop(id, 5*time.Second)
	client.AwaitGone(id)
	if p.Alive() || len(c.mounts()) != 0 {
		t.Errorf("left: alive %v, mounts %v", p.Alive(), c.mounts())
	}

	testenv.Eventually(t, "the release of the ID range to be saved", func() bool {
		text, err := os.ReadFile(filepath.Join(c.directory, "ids"))
		return err == nil && !strings.Contains(string(text), "range")
	})
}

func TestImageThatWasForbiddenWhileRunnerdWasDownStops(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	d := c.daemon(0)
	d.Run(t)
	client := d.Connect()
	id := client.Start("spread.box", 0, c.spec(v1.Config{Entrypoint: []string{"sleep", "100"}, StopSignal: "SIGKILL"}))
	client.Await(id, ready)
	d.Kill()

	c.replacePolicy("allow_unlimited true\npod_network none\nimage_deny " + c.registry.Host + "/test/box\n")
	if i := c.connect().Await(id, denied); !strings.Contains(i.Reason, "image_deny") {
		t.Errorf("denied for another reason: %s", i.Reason)
	}
}

// A restarted container does not see the files that its previous run wrote.
func TestAContainerRestartsFresh(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	client := c.connect()
	spec := c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}},
		"test -e /made && echo old root; touch /made; echo run; sleep 0.1; exit 5")
	id := client.Start("spread.fails", 0, spec)
	client.Until("restarts", func() bool { return client.Locked(id).GetRestarts() >= 2 })
	if i := client.Instance(id); i.ExitCode != 5 || strings.Contains(c.log(id), "old root") {
		t.Errorf("%v: %s", i, c.log(id))
	}

	client.Stop(id, 0)
	client.AwaitGone(id)

	// A start failure reports its cause.
	spec.Arguments, spec.Command = nil, []string{"/bin/none"}
	id = client.Start("spread.none", 0, spec)
	client.Until("the reason", func() bool {
		return strings.Contains(client.Locked(id).GetReason(), "execute /bin/none in /: no such file or directory")
	})
	client.Stop(id, 0)
	client.AwaitGone(id)
	if len(c.mounts()) != 0 {
		t.Errorf("mounts left: %v", c.mounts())
	}
}

// The next instance has a different ID range.
// Covers: F139.
func TestVolumesKeepTheirOwners(t *testing.T) {
	testenv.Full(t)
	media := t.TempDir()
	c := newContainers(t, "allow_unlimited true\npath "+media+" project=tv read_only")
	client := c.connect()
	script := "stat -c '%n %u %g' /data /data/*; touch /data/$COLLOID_SLOT-$NAME && echo wrote; touch /media/x; sleep 100"
	for round, name := range []string{"first", "second"} {
		spec := c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}, User: "app"}, script)
		spec.Environment = []string{"NAME=" + name}
		spec.Stateful, spec.ReplicationFactor = true, 1
		spec.Volumes = []workload.Volume{{Name: "data", MountPath: "/data"}}
		spec.Project = "tv"
		spec.HostMounts = []workload.HostMount{{Path: media, Target: "/media", Host: "host1", ReadOnly: true}}
		if round == 0 {
			spec.Command, spec.Arguments = []string{"sh", "-c", "chown 1000:1000 /data; touch /data/own; sleep 100"}, nil
			spec.User = "0"
		}

		id := client.Start("stateful.store", 0, spec)
		client.Await(id, ready)
		if round == 1 {
			testenv.Eventually(t, "output", func() bool { return strings.Contains(c.log(id), "wrote") })
			for _, want := range []string{"/data 1000 1000\n", "/data/own 0 0\n", "/media/x: Read-only file system"} {
				if !strings.Contains(c.log(id), want) {
					t.Errorf("lacks %q: %s", want, c.log(id))
				}
			}
		}

		client.Stop(id, 0)
		client.AwaitGone(id)
	}
}

func TestAVolumeMovesWithoutAChangeToItsFiles(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	client := c.connect()
	run := func(key, script string) string {
		spec := c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}}, script+"; stat -c '%n %a %u:%g %z' /data/*; echo done; sleep 100")
		spec.Stateful, spec.ReplicationFactor = true, 1
		spec.Volumes = []workload.Volume{{Name: "data", MountPath: "/data"}}

		id := client.Start(key, 0, spec)
		client.Await(id, ready)
		testenv.Eventually(t, "output", func() bool { return strings.Contains(c.log(id), "done") })
		listing := regexp.MustCompile("/data/.*").FindString(c.log(id))

		client.Stop(id, 0)
		client.AwaitGone(id)
		return listing
	}

	before := run("stateful.first", "touch /data/tool; chown 70:71 /data/tool; chmod 4755 /data/tool")

	// Another group has other user IDs, as the same group has on another host.
	volumed := filepath.Join(c.directory, "../volumed")
	from, to := fence.LiveDirectory(volumed, "first-0"), fence.LiveDirectory(volumed, "second-0")
	if err := errors.Join(os.MkdirAll(to, 0o700), os.Rename(from+"/data", to+"/data")); err != nil {
		t.Fatal(err)
	}

	after := run("stateful.second", "true")
	if after != before || !strings.Contains(after, "4755 70:71") {
		t.Errorf("the file was %q, and is now %q", before, after)
	}
}

func TestContainersThatMayNotRun(t *testing.T) {
	c := newContainers(t, "image_deny docker.io/*")
	client := c.connect()
	low := c.spec(v1.Config{}, "true")
	low.Ports = []workload.Port{{Host: 80, Container: 80}}
	elsewhere := c.spec(v1.Config{}, "true")
	elsewhere.Image = "docker.io/library/busybox"
	lies := c.spec(v1.Config{}, "true")
	lies.ImageDigest[0]++

	for name, spec := range map[string]*workload.Spec{"port 80 is below": low, "image_deny": elsewhere} {
		id := client.Start("spread.denied", 0, spec)
		if i := client.Await(id, denied); !strings.Contains(i.Reason, name) {
			t.Errorf("%s: %v", name, i)
		}
	}

	if groups, err := cgroup.Detect(os.Getpid()); err != nil || !groups.Enforced() {
		limited := c.spec(v1.Config{}, "true")
		limited.MemoryMiB = 64
		id := client.Start("spread.limited", 0, limited)
		if i := client.Await(id, denied); !strings.Contains(i.Reason, "controller memory") {
			t.Errorf("%v", i)
		}
	}

	c.replacePolicy("containers none")
	id := client.Start("spread.none", 0, c.spec(v1.Config{}, "true"))
	if i := client.Await(id, denied); !strings.Contains(i.Reason, "containers none") {
		t.Errorf("%v", i)
	}
}

// TestMemoryLimitKillsTheRightContainer needs a memory controller, in cgroup v1 or v2.
// Covers: F141.
func TestMemoryLimitKillsTheRightContainer(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "")
	groups, err := cgroup.Detect(os.Getpid())
	if err != nil || !groups.Enforced() {
		t.Skipf("no controllers: %v", err)
	}

	client := c.connect()
	if !client.Hello.LimitsEnforced {
		t.Errorf("%v", client.Hello.Degradations)
	}

	idle := c.spec(v1.Config{}, "sleep", "1000")
	idle.MemoryMiB = 64
	quiet := client.Start("spread.idle", 0, idle)
	p := processOf(client.Await(quiet, ready))
	greedy := c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}}, "dd if=/dev/zero of=/dev/null bs=64M count=1")
	greedy.MemoryMiB, greedy.CPUMillicores, greedy.PidsMax = 16, 500, 50
	id := client.Start("spread.greedy", 0, greedy)
	client.Until("the reason", func() bool {
		i := client.Locked(id)
		return i.GetOomKills() > 0 && strings.Contains(i.GetReason(), "memory limit of 16 MiB")
	})
	if !p.Alive() || client.Instance(quiet).OomKills != 0 {
		t.Error("the idle container was affected")
	}

	for _, id := range []runnerd.InstanceID{id, quiet} {
		client.Stop(id, 0)
		client.AwaitGone(id)
	}

	for _, name := range groups.Names() {
		if strings.HasPrefix(name, fmt.Sprintf("%016x-", id.KeyHash)) {
			t.Errorf("leaked cgroup %s", name)
		}
	}
}

func TestSlowStartOfAnImageIsReported(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	client := c.connect()
	check := &v1.HealthConfig{Test: []string{"CMD", "true"}, StartPeriod: 10 * time.Minute, Interval: time.Minute, Retries: 5}
	id := client.Start("spread.web", 0, c.spec(v1.Config{Cmd: []string{"sleep", "1000"}, Healthcheck: check}))
	if got := client.Await(id, ready).ImageStartSeconds; got != 15*60 {
		t.Errorf("got %d s, want the start period and all retries", got)
	}
}

func TestShutdownSignalsOnceMeshdConfirms(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	d := c.daemon(0)
	d.Run(t)
	client := d.Connect()
	const script = "trap 'echo signalled' TERM; echo started; while :; do sleep 0.05; done"
	id := client.Start("spread.web", 0, c.spec(v1.Config{Cmd: []string{"sh", "-c", script}, StopSignal: "SIGTERM"}))
	client.Await(id, ready)
	testenv.Eventually(t, "the trap", func() bool { return strings.Contains(c.log(id), "started") })

	if err := unix.Kill(d.PID(), helper.ReleaseSignal); err != nil {
		t.Fatal(err)
	}
	if i := client.Await(id, runnerpb.InstanceState_INSTANCE_STOPPING); !i.AwaitsWithdrawal {
		t.Fatal("the shutdown does not ask meshd about the edges")
	}

	client.Stop(id, time.Minute)
	client.Until("the end of the wait", func() bool { return !client.Locked(id).GetAwaitsWithdrawal() })
	testenv.Eventually(t, "the signal", func() bool { return strings.Contains(c.log(id), "signalled") })
	client.Stop(id, 0)
}

// A move gives an image a digest that no registry knows, and the host that has it may be dead.
func TestMovedImageComesFromItsRegistry(t *testing.T) {
	testenv.Full(t)
	b := &editedBox{containers: newContainers(t, "allow_unlimited true")}
	b.daemon = b.containers.daemon(0)
	b.release = b.spec(v1.Config{Entrypoint: []string{"sleep", "1000"}, StopSignal: "SIGKILL"})
	b.release.MovedImage = workload.MovedImage{Digest: [32]byte{1}, RegistryDigest: b.release.ImageDigest}
	b.release.ImageDigest, b.release.EnvironmentDigest = b.release.MovedImage.Digest, digestOf(t, certbotFiles(1))

	b.run()
	b.deliver(b.start(certbotFiles(1)))
	b.expect("/app.conf", "v1\n")
}
