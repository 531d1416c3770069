package sim

import (
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/meshd/workloads"
)

// awayFromHome runs a test on a project whose live directory is on a machine that has just booted after a power cut.
func awayFromHome(t *testing.T, test func(s site, home *Node, keys []string)) {
	testenv.Full(t)
	t.Parallel()
	s := newSiteWith(t, Options{Seed: 1, Cells: 3, Synchronous: true}, Machine{})
	s.pass(5 * time.Second)

	keys := []string{s.addService("shop", "stateful", "db"), s.addService("shop", "spread", "web")}
	home := s.hostOf(keys...)
	home.attach(home.status().Volumes[0].Name)
	s.pass(30 * time.Second)

	home.PowerOff()
	s.pass(time.Minute)
	if s.hostOf(keys...) == home {
		t.Fatal("the project has not failed over")
	}

	s.rebalanced = true // a return is a cause for a stop
	home.Boot()
	test(s, home, keys)
}

// expectHome lets time pass, and checks where the project then runs.
func (s site) expectHome(after time.Duration, home *Node, keys []string, isHome bool) {
	s.t.Helper()
	s.pass(after)
	if host := s.hostOf(keys...); (host == home) != isHome {
		s.t.Fatalf("the project runs on n%d, its directory is on n%d, and being there should be %v", host.Index, home.Index, isHome)
	}
}

const (
	beforeReturn = workloads.ReturnAfter - 10*time.Second
	returnWithin = 2 * time.Minute
)

func TestReturn_TenMinutesAfterTheLastBoot(t *testing.T) {
	awayFromHome(t, func(s site, home *Node, keys []string) {
		s.pass(5 * time.Minute)
		home.PowerOff()
		s.pass(10 * time.Second)
		home.Boot()

		s.expectHome(beforeReturn, home, keys, false)
		s.expectHome(returnWithin, home, keys, true)
	})
}

func TestReturn_WaitsForAJob(t *testing.T) {
	awayFromHome(t, func(s site, home *Node, keys []string) {
		s.pass(beforeReturn)
		job := s.addService("shop", "job", "report")
		s.expectHome(returnWithin, home, keys, false)

		s.finish(job, 0)
		s.expectHome(time.Minute, home, keys, true)
	})
}

func TestReturn_WaitsForARelease(t *testing.T) {
	awayFromHome(t, func(s site, home *Node, keys []string) {
		const probation = 3 * time.Minute
		s.pass(beforeReturn)
		s.addService("shop", "stateful", "db", func(w *workload.Spec) {
			w.Image = "/bin/next"
			w.Update.MinReadySeconds = uint16(probation.Seconds())
		})

		s.expectHome(returnWithin, home, keys, false)
		s.expectHome(returnWithin, home, keys, true)
	})
}

func TestStatus_NamesTheServicesThatNoOtherHostCouldRun(t *testing.T) {
	t.Parallel()
	s := newSiteWith(t, Options{Seed: 1, Cells: 2}, Machine{})
	home, other := s.nodes[0], s.nodes[1]
	other.SetRunnerd(false)
	other.equip(Machine{Deny: "denied", Memory: 100})
	other.SetRunnerd(true)
	home.SetRunnerd(false)
	home.equip(Machine{Share: true})
	home.SetRunnerd(true)
	s.pass(5 * time.Second)

	for name, test := range map[string]struct {
		edit   func(*workload.Spec)
		reason string
	}{
		"free": {func(*workload.Spec) {}, ""},
		"share": {func(w *workload.Spec) {
			w.Runtime, w.Image = workload.RuntimeOCI, "web"
			w.HostMounts = []workload.HostMount{{Path: sharePath, Target: "/nas", Share: sharePath, ReadOnly: true}}
		}, "has not mounted " + sharePath},
		"policy": {func(w *workload.Spec) { w.Runtime, w.Image = workload.RuntimeOCI, "denied" }, "policy"},
		"large":  {func(w *workload.Spec) { w.MemoryMiB = 500 }, "more memory"},
	} {
		key := s.addService(name, "spread", "web", test.edit)
		s.await(key, 1, time.Minute)
		s.pass(20 * time.Second)

		got := home.Workload(key).NoOtherHost
		if !strings.Contains(got, test.reason) || (got == "") != (test.reason == "") {
			t.Errorf("%s: got %q, want %q", name, got, test.reason)
		}
	}

	// A dead host has its own alarm.
	other.PowerOff()
	s.pass(time.Minute)
	if got := home.Workload("spread.free-web").NoOtherHost; got != "" {
		t.Errorf("beside a dead host: got %q", got)
	}
}
