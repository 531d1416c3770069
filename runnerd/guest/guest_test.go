// Package guest contains tests that `make vm` runs as root in a VM with a full cgroup v2 hierarchy. They skip
// elsewhere.
package guest

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/runnerdtest"
)

func TestMain(m *testing.M) {
	runnerdtest.Main()
	os.Exit(m.Run())
}

const shell = "/bin/busybox"

// host is an in-process runnerd with real cgroups that runs shell scripts.
type host struct {
	*runnerdtest.Client
	t      *testing.T
	groups *cgroup.Manager
}

func newHost(t *testing.T) *host {
	t.Helper()
	if os.Getenv("COLLOID_VM") == "" {
		testenv.SkipToVM(t, "a disposable Linux 6.1 host")
	}

	root, own, err := cgroup.Mount()
	if err != nil {
		t.Fatal(err)
	}

	groups, err := cgroup.Open(root, own, os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	if !groups.Enforced() {
		t.Fatalf("controllers are missing here: %v", groups.Missing())
	}

	base := t.TempDir()
	policy := filepath.Join(base, "policy")
	text := "process " + shell + " { sha256 any; user root; args any; env any }\n"
	if err := os.WriteFile(policy, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}

	supervisor, err := runnerd.Open(runnerd.Options{
		Directory: filepath.Join(base, "state"), PolicyFile: policy, Groups: groups,
		Timing: runnerd.Timing{BackoffFirst: time.Minute},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(supervisor.Close)
	return &host{Client: runnerdtest.Attach(t, supervisor), t: t, groups: groups}
}

// run starts a script and stops it at the end of the test.
func (h *host) run(name, script string, change func(*workload.Spec)) runnerd.InstanceID {
	h.t.Helper()
	spec := &workload.Spec{
		Runtime: workload.RuntimeProcess, Replicas: 1, Image: shell, Arguments: []string{"sh", "-c", script},
	}
	if change != nil {
		change(spec)
	}

	id := h.Start("spread."+name, 0, spec)
	h.t.Cleanup(func() {
		h.Stop(id, 0)
		h.AwaitGone(id)
	})

	return id
}

// group returns the instance's cgroup.
func (h *host) group(id runnerd.InstanceID) cgroup.Group {
	h.t.Helper()
	return groupOf(h.t, h.groups, id)
}

// counter reads a number from one of the instance's cgroup files.
func (h *host) counter(id runnerd.InstanceID, file, field string) int64 {
	h.t.Helper()
	return counterOf(h.t, h.group(id), file, field)
}

// groupOf waits for an instance's cgroup and returns it.
func groupOf(t *testing.T, groups *cgroup.Manager, id runnerd.InstanceID) cgroup.Group {
	t.Helper()
	prefix := fmt.Sprintf("%016x-%d-", id.KeyHash, id.Slot)
	for deadline := time.Now().Add(runnerdtest.Timeout); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		for _, name := range groups.Names() {
			if strings.HasPrefix(name, prefix) {
				return groups.Path(name)
			}
		}
	}

	t.Fatalf("%v has no cgroup", id)
	return nil
}

// counterOf reads a number from a cgroup file: the whole file, or the line that starts with field.
func counterOf(t *testing.T, group cgroup.Group, file, field string) int64 {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(group[0], file))
	if err != nil {
		t.Fatal(err)
	}

	for line := range strings.SplitSeq(string(text), "\n") {
		value, found := strings.CutPrefix(line, field)
		if n, err := strconv.ParseInt(strings.TrimSpace(value), 10, 64); found && err == nil {
			return n
		}
	}

	t.Fatalf("%s of %v has no %q: %q", file, group, field, text)
	return 0
}

// tolerance is the allowed relative error of a CPU limit.
const tolerance = 0.1

// holdsShare checks that a cgroup uses the given CPU share. A busy host distorts measurements in the guest, so it
// passes if any of ten windows, or their total, is within tolerance.
func holdsShare(t *testing.T, group cgroup.Group, millicores float64) {
	t.Helper()
	figures := func() (used, periods float64) {
		return float64(counterOf(t, group, "cpu.stat", "usage_usec")), float64(counterOf(t, group, "cpu.stat", "nr_periods"))
	}

	holds := func(used, periods float64) bool {
		now := used / (periods * 100_000) * 1000
		t.Logf("%.0f periods, %.0f of %.0f millicores", periods, now, millicores)
		return now >= millicores*(1-tolerance) && now <= millicores*(1+tolerance)
	}

	usedFirst, periodsFirst := figures()
	usedLast, periodsLast := usedFirst, periodsFirst
	for range 10 {
		time.Sleep(2500 * time.Millisecond)
		used, periods := figures()
		if holds(used-usedLast, periods-periodsLast) || holds(used-usedFirst, periods-periodsFirst) {
			return
		}
		usedLast, periodsLast = used, periods
	}

	t.Errorf("the limit of %.0f millicores was not enforced within %.0f %%", millicores, tolerance*100)
}

const (
	ready   = runnerpb.InstanceState_INSTANCE_READY
	backoff = runnerpb.InstanceState_INSTANCE_BACKOFF
	exited  = runnerpb.InstanceState_INSTANCE_EXITED
)

// The instance over its limit exits with code 137 and the other keeps running.
// Covers: F141.
func TestMemoryLimitKillsTheRightInstance(t *testing.T) {
	h := newHost(t)
	limit := func(spec *workload.Spec) { spec.MemoryMiB = 32 }
	idle := h.run("idle", "sleep 1000", limit)
	h.Await(idle, ready)

	// A shell variable that doubles until the limit is met.
	greedy := h.run("greedy", "sleep 1; x=0123456789abcdef; while true; do x=$x$x; done", limit)
	ended := h.Await(greedy, backoff)
	if ended.ExitCode != 137 {
		t.Errorf("exit code %d, want 137: %s", ended.ExitCode, ended.Reason)
	}
	if state := h.Instance(idle).GetState(); state != ready {
		t.Errorf("the other instance is %v", state)
	}
	if kills := h.counter(idle, "memory.events", "oom_kill"); kills != 0 {
		t.Errorf("%d kills in the other's group", kills)
	}
}

// Covers: F141.
func TestCPULimitIsWithinTenPercent(t *testing.T) {
	h := newHost(t)
	const millicores = 200
	busy := h.run("busy", "while true; do :; done", func(spec *workload.Spec) { spec.CPUMillicores = millicores })
	h.Await(busy, ready)
	time.Sleep(time.Second)
	holdsShare(t, h.group(busy), millicores)
}

// TestProcessLimitStopsAForkBomb: the bomb stays within its limit and other instances can start.
// Covers: F141.
func TestProcessLimitStopsAForkBomb(t *testing.T) {
	h := newHost(t)
	const limit = 32
	bomb := h.run("bomb", "bomb() { bomb | bomb & }; bomb; sleep 1000", func(spec *workload.Spec) { spec.PidsMax = limit })
	deadline := time.Now().Add(20 * time.Second)

	for h.counter(bomb, "pids.events", "max") == 0 {
		if time.Now().After(deadline) {
			t.Fatal("the limit was never reached")
		}
		time.Sleep(50 * time.Millisecond)
	}

	if most := h.counter(bomb, "pids.current", ""); most > limit {
		t.Errorf("%d processes, allowed %d", most, limit)
	}

	other := h.run("other", "sleep 1000", nil)
	h.Await(other, ready)
}

// Covers: F141.
func TestFrozenCgroupUsesNoCPU(t *testing.T) {
	h := newHost(t)
	busy := h.run("frozen", "while true; do :; done", nil)
	h.Await(busy, ready)
	group := h.group(busy)
	if err := group.Freeze(); err != nil {
		t.Fatal(err)
	}

	used := h.counter(busy, "cpu.stat", "usage_usec")
	time.Sleep(time.Second)
	if more := h.counter(busy, "cpu.stat", "usage_usec") - used; more > 0 {
		t.Errorf("used %d microseconds while frozen", more)
	}
	if err := group.Thaw(); err != nil {
		t.Fatal(err)
	}

	time.Sleep(time.Second)
	if more := h.counter(busy, "cpu.stat", "usage_usec") - used; more == 0 {
		t.Error("did not resume")
	}
}

// Covers: F141.
func TestStopKillsWholeCgroup(t *testing.T) {
	h := newHost(t)
	id := h.Start("spread.tree", 0, &workload.Spec{
		Runtime: workload.RuntimeProcess, Replicas: 1, Image: shell,
		Arguments: []string{"sh", "-c", "for i in 1 2 3; do (setsid sleep 3210 &) ; sleep 3210 & done; sleep 3210"},
	})

	h.Await(id, ready)
	group := h.group(id)
	for n := 0; len(group.Members()) < 7 && n < 100; n++ {
		time.Sleep(50 * time.Millisecond)
	}

	if members := group.Members(); len(members) < 7 {
		t.Fatalf("only %d processes started", len(members))
	}

	h.Stop(id, 0)
	h.AwaitGone(id)
	if _, err := os.Stat(group[0]); !os.IsNotExist(err) {
		t.Errorf("the group is still there: %v, processes %v", err, group.Members())
	}
}
