package runnerd_test

import (
	"os"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/runnerdtest"
)

// This covers hosts with no cgroups and with cgroup v1.
// Covers: F141.
func TestStatusReportsUnenforcedLimits(t *testing.T) {
	testenv.Full(t)
	t.Run("none", func(t *testing.T) {
		client := runnerdtest.Attach(t, newHost(t).open())
		said := strings.Join(client.Hello.Degradations, "\n")
		if client.Hello.LimitsEnforced || !strings.Contains(said, "cpu, memory, pids are not available here") {
			t.Errorf("enforced %v: %s", client.Hello.LimitsEnforced, said)
		}
	})

	t.Run("those of this host", func(t *testing.T) {
		h := newHost(t)
		var err error
		if h.groups, err = cgroup.Detect(os.Getpid()); err != nil {
			t.Skipf("no writable cgroups: %v", err)
		}

		client := runnerdtest.Attach(t, h.open())
		if client.Hello.LimitsEnforced != (len(h.groups.Missing()) == 0) {
			t.Errorf("enforced %v, missing %v", client.Hello.LimitsEnforced, h.groups.Missing())
		}

		for _, weaker := range h.groups.Weaker() {
			if !slices.Contains(client.Hello.Degradations, weaker) {
				t.Errorf("missing %q in %q", weaker, client.Hello.Degradations)
			}
		}
	})
}

// The exceptions are allow_unlimited and containers without limits.
// Covers: F141.
func TestUnenforceableLimitsDenyContainer(t *testing.T) {
	h := newHost(t) // without cgroups
	registry := "registry registry.invalid { private true }\npod_network none\n"
	h.replacePolicy(registry)
	client := runnerdtest.Attach(t, h.open())
	var slot uint32

	reason := func(change func(*workload.Spec)) string {
		spec := &workload.Spec{
			Runtime: workload.RuntimeOCI, Replicas: 1, Image: "registry.invalid/box:1", ImageDigest: [32]byte{1},
		}
		change(spec)
		slot++ // the client remembers an earlier denial until the next listing is complete
		m := runnerdtest.StartOf(t, "spread.web", slot, spec)
		m.PrepareOnly = true
		client.AwaitAcknowledged(client.Send(&runnerpb.Command{Body: &runnerpb.Command_Start{Start: m}}))
		if i := client.Instance(runnerdtest.IDOf(m.Id)); i != nil && i.State == denied {
			return i.Reason
		}

		return ""
	}

	limits := map[string]func(*workload.Spec){
		"cpu":    func(s *workload.Spec) { s.CPUMillicores = 100; s.MemoryMiB = 64 },
		"memory": func(s *workload.Spec) { s.MemoryMiB = 64 },
		"pids":   func(s *workload.Spec) { s.PidsMax = 10 },
	}

	for controller, limit := range limits {
		if got := reason(limit); !strings.Contains(got, "no cgroup controller "+controller+" ") ||
			!strings.Contains(got, "allow_unlimited") {
			t.Errorf("%s: %q", controller, got)
		}
	}

	if got := reason(func(*workload.Spec) {}); got != "" {
		t.Errorf("one without limits: %q", got)
	}

	h.replacePolicy(registry + "allow_unlimited true\n")
	for controller, limit := range limits {
		if got := reason(limit); got != "" {
			t.Errorf("%s with allow_unlimited: %q", controller, got)
		}
	}
}
