package synchronous

import (
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

// attachHere lets mountd report a live directory with a problem, which may be "".
func (c *cell) attachHere(problem string) {
	c.c.HelperListed(&blockpb.Host{Port: 1, Directories: &blockpb.Directories{Groups: map[string]string{testGroup: problem}}})
	c.wait(time.Second)
}

func (c *cell) attachOn(id wire.CellID) {
	c.Publish(keyOf(testGroup, "dir", uint64(id)), encode(&blockpb.Directory{Attached: true}))
	c.wait(3 * time.Second)
}

func (c *cell) replaceSpec(spec *workload.Spec) {
	c.spec = spec
	c.changes++
	c.wait(3 * time.Second)
}

func (c *cell) expectDirectoryAlarm(code api.AlarmCode, text string) {
	c.t.Helper()
	var status api.Status
	c.c.Status(&status)

	isRaised := slices.ContainsFunc(status.Alarms, func(a api.Alarm) bool { return a.Code == code && strings.Contains(a.Text, text) })
	if isRaised != (text != "") {
		c.t.Errorf("want the alarm %v with %q, got %+v", code, text, status.Alarms)
	}
}

func TestALiveDirectoryKeepsAStoppedVolumeInUse(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	c.attachHere("")
	c.replaceSpec(workload.Stopped(c.spec))

	expect := func(when string, isUsed bool) {
		t.Helper()
		if every := c.c.groups[testGroup].desiredHistory().EverySeconds; c.command.Mount != isUsed || (every != 0) != isUsed {
			t.Errorf("%s: mounted: %v, with a snapshot every %d s", when, c.command.Mount, every)
		}
	}
	expect("after the stop", true)

	c.c.HelperListed(&blockpb.Host{Port: 1})
	c.wait(time.Second)
	expect("while mountd restarts", true)

	c.c.HelperListed(&blockpb.Host{Port: 1, Directories: &blockpb.Directories{}})
	c.wait(time.Second)
	expect("after detach", false)
}

func TestARestoreGuardsTheDirectoriesOfRunningAndStoppedProjects(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	for _, released := range []*workload.Spec{c.spec, workload.Stopped(c.spec)} {
		held := *released
		held.Restore.Phase = workload.RestoreReplacing
		for _, spec := range []*workload.Spec{&held, released} {
			c.replaceSpec(spec)
			if c.command.Guard != (spec == &held) {
				t.Errorf("with %d replicas in the phase %v, guarded: %v", spec.Replicas, spec.Restore.Phase, c.command.Guard)
			}
		}
	}
}

func TestOnlyAStoppedVolumeReturnsToItsDirectoryByItself(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	c.attachOn(2)
	g := c.c.groups[testGroup]
	if _, to := g.Owner(); to != 0 {
		t.Errorf("the running volume moves to %v", to)
	}

	c.members[2].Closed = true
	c.replaceSpec(workload.Stopped(c.spec))
	if _, to := g.Owner(); to != 0 {
		t.Errorf("the volume moves to %v, although the directory's host is drained", to)
	}

	c.members[2].Closed = false
	c.wait(3 * time.Second)
	if _, to := g.Owner(); to != 2 {
		t.Errorf("the stopped volume moves to %v", to)
	}
}

func TestAlarmsAboutLiveDirectories(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	c.attachHere("")
	c.expectDirectoryAlarm(api.AlarmDirectoryLocked, "")

	c.attachOn(2)
	c.expectDirectoryAlarm(api.AlarmDirectoryLocked, "the volume is on "+wire.CellID(1).String())
	c.kill(2)
	c.expectDirectoryAlarm(api.AlarmDirectoryLocked, "")

	c.attachHere("no such directory" + strings.Repeat("ü", 300))
	c.expectDirectoryAlarm(api.AlarmDirectoryUnguarded, "no such directory")
}
