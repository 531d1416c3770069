package runnerd_test

import (
	"os"
	"strings"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/runnerdtest"
)

// A check applies the policy but ignores ports and capacity currently in use.
func TestCheckValidatesWithoutStarting(t *testing.T) {
	h := newHost(t)
	h.writePolicy("instances 1\n")
	client := runnerdtest.Attach(t, h.open())

	spec := func(port uint16) *workload.Spec {
		s := runnerdtest.Spec(h.binary, "sleep")
		s.Ports = []workload.Port{{Host: port, Container: port}}
		return s
	}

	check := func(s *workload.Spec) *runnerpb.Start {
		m := runnerdtest.StartOf(t, "spread.web", 0, s)
		m.PrepareOnly = true
		client.AwaitAcknowledged(client.Send(&runnerpb.Command{Body: &runnerpb.Command_Start{Start: m}}))
		return m
	}

	runs := client.Start("spread.web", 0, spec(20000))
	client.Await(runs, runnerpb.InstanceState_INSTANCE_STARTING) // it never opens its port
	if m := check(spec(20001)); client.Instance(runnerdtest.IDOf(m.Id)) != nil {
		t.Error("a check that is admitted left an instance")
	}

	refused := runnerdtest.IDOf(check(spec(16999)).Id)
	client.Await(refused, denied)
	if reason := client.Instance(refused).Reason; !strings.Contains(reason, "16999") {
		t.Errorf("%q", reason)
	}

	text, err := os.ReadFile(h.policy)
	if err != nil {
		t.Fatal(err)
	}

	h.replacePolicy(strings.Replace(string(text), "port 17000-60000", "port 16999-60000", 1))
	check(spec(16999)) // clears the earlier denial
	client.AwaitGone(refused)
	if i := client.Instance(runs); i == nil || i.State != runnerpb.InstanceState_INSTANCE_STARTING {
		t.Errorf("running instance: %v", i)
	}
}
