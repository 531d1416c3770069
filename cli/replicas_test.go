package cli

import (
	"regexp"
	"testing"
	"time"

	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

func TestReplicaKeepsItsNumberWhileAnotherHasNoInstance(t *testing.T) {
	d := newFake(t)
	d.status.Workloads = []api.WorkloadStatus{{Key: d.hold(web2), Replicas: 3, Instances: []api.InstanceInfo{
		{Cell: "b", Slot: 1, State: "ready"}, {Cell: "c", Slot: 2, State: "ready"},
	}}}

	rows := regexp.MustCompile(`web/0 +- +missing.*\nweb/1 +b +ready.*\nweb/2 +c +ready`)
	if r := d.run("", "ps"); !rows.MatchString(r.output) {
		t.Errorf("ps prints\n%s", r.output)
	}
	d.run("", "exec", "web/0", "--", "true").expectError(t, exit.Failed, "web/0 has no instance")

	// The only instance that is left does not stand for the whole workload.
	d.status.Workloads[0].Key = d.hold("stateful db {\nimage a/b\n}")
	d.status.Workloads[0].Instances = d.status.Workloads[0].Instances[:1]
	d.run("", "exec", "db", "--", "true").expectError(t, exit.Usage, "db has 3 replicas")
}

// soon changes the daemon while a command is waiting for it.
func (d *fakeDaemon) soon(change func()) {
	time.AfterFunc(200*time.Millisecond, func() {
		d.mutex.Lock()
		defer d.mutex.Unlock()
		change()
	})
}

func TestRequestIsRepeatedWhileTheCellSyncs(t *testing.T) {
	d := newFake(t)
	d.refuse[api.CodeSet] = refusal{api.ErrorAgain, "syncing"}
	d.soon(func() { clear(d.refuse) })
	d.run(web2, "apply", "-f", "-").expect(t, 0, "web created\n")
}

func TestChangeIsNotPlannedOnTheStateOfASyncingCell(t *testing.T) {
	d := newFake(t)
	d.hold(web2)
	d.status.Cell.State = "booting"
	d.soon(func() {
		clear(d.keys) // the workload was deleted while the cell was down
		d.status.Cell.State = "active"
	})
	d.run(web2, "apply", "-f", "-").expect(t, 0, "web created\n")
}
