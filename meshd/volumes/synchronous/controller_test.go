package synchronous

import (
	"hash/fnv"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/volumes"
	"colloid.net/meshd/volumes/volumestest"
)

const (
	testKey    = "stateful.db"
	testGroup  = "db-0"
	testVolume = 77

	removalDelay = 2 * time.Second // as in package volumes
)

// cell runs the controller of cell 1. The test plays blockd, the orchestrator and the other cells. The replica on cell n
// has the ID 100+n.
type cell struct {
	controller.Host
	t       *testing.T
	c       *Driver
	now     clock.Instant
	members map[wire.CellID]*controller.Member
	relays  map[wire.CellID]wire.CellID // by destination
	values  map[string][]byte
	spec    *workload.Spec
	target  wire.CellID
	command *blockpb.Desired
	saves   int
	retries int

	isRelaying bool // as blockd was last told

	parent     *volumes.Controller
	snapshots  volumestest.Other
	changes    uint64      // of the spec
	refuses    wire.CellID // the workload
	lacksImage bool        // on every other cell
}

type admitAll struct{ controller.Authority }

func (admitAll) Admitted(wire.CellID) bool { return true }

type hasher struct{ controller.Reader }

func (hasher) Get([]byte) (register crdt.Register, found bool) { return register, false }

func (hasher) Hash(name []byte) uint64 {
	h := fnv.New64()
	h.Write(name)
	return h.Sum64()
}

func (*cell) Self() controller.Self                { return controller.Self{ID: 1, Authoritative: true} }
func (c *cell) SaveStore()                         { c.saves++ }
func (c *cell) Now() clock.Instant                 { return c.now }
func (c *cell) Wall() time.Time                    { return time.Unix(1e9, int64(c.now)) }
func (*cell) SetBlockPort(uint16)                  {}
func (*cell) HostAddress(wire.CellID) netip.Addr   { return netip.Addr{} }
func (c *cell) RelayTo(id wire.CellID) wire.CellID { return c.relays[id] }
func (*cell) Authority() controller.Authority      { return admitAll{} }
func (*cell) Store() controller.Reader             { return hasher{} }
func (*cell) Helper(string) controller.HelperState { return controller.HelperState{} }
func (*cell) Log(controller.Level, string, ...any) {}
func (c *cell) Generation() uint64                 { return 1 + c.changes }
func (*cell) VolumeChanged(string)                 {}
func (c *cell) Target(string, uint16) wire.CellID  { return c.target }
func (c *cell) Value(name string) ([]byte, bool)   { return c.values[name], len(c.values[name]) > 0 }
func (c *cell) Workloads() iter.Seq2[string, *workload.Spec] {
	return maps.All(map[string]*workload.Spec{testKey: c.spec})
}

func (*cell) IsReleaseGood(string) bool { return true }
func (c *cell) Retry(string)            { c.retries++ }

func (c *cell) CanStop(string, uint16) bool                   { return true }
func (c *cell) HasCrashedOn(string, uint16, wire.CellID) bool { return false }
func (c *cell) IsPrepared(string, uint16, wire.CellID) bool   { return !c.lacksImage }

func (c *cell) Destinations(string, uint16) []wire.CellID {
	switch {
	case c.target <= 1:
		return nil
	case c.members[1].Closed:
		return slices.Insert(c.Candidates(testKey, 0), 0, c.target)
	}
	return []wire.CellID{c.target}
}

func (c *cell) Accepts(_ string, _ uint16, id wire.CellID) bool { return id != c.refuses }

func (c *cell) Candidates(string, uint16) (cells []wire.CellID) {
	for m := range c.Members() {
		if m.InService && !m.Closed {
			cells = append(cells, m.ID)
		}
	}
	return cells
}

func (c *cell) Member(id wire.CellID) (controller.Member, bool) {
	if m := c.members[id]; m != nil {
		return *m, true
	}
	return controller.Member{}, false
}

func (c *cell) Members() iter.Seq[controller.Member] {
	var all []controller.Member
	for _, id := range slices.Sorted(maps.Keys(c.members)) {
		all = append(all, *c.members[id])
	}
	return slices.Values(all)
}

func (c *cell) Publish(name string, value []byte) {
	if len(value) > wire.ValueMax {
		c.t.Fatalf("%s has %d bytes", name, len(value))
	}
	c.values[name] = value
	c.c.KeyChanged(schema.FamilyVolume, []byte(name))
}

func (c *cell) Write(name string, value []byte, done func(error)) {
	c.Publish(name, value)
	done(nil)
}

func specOf(t *testing.T, settings string) *workload.Spec {
	definitions, err := workload.Parse("test", []byte("stateful db { image example.com/db:1; "+settings+" }"))
	if err != nil {
		t.Fatal(err)
	}
	return definitions[0].Spec
}

func newCell(t *testing.T, cells wire.CellID) *cell {
	c := &cell{t: t, now: clock.Instant(time.Hour), members: map[wire.CellID]*controller.Member{}, values: map[string][]byte{},
		spec: specOf(t, "replication sync; volume data /data"), target: 1}
	desire := func(d *blockpb.Desired) bool {
		c.command = d
		return true
	}

	setRelaying := func(isRelaying bool) bool {
		c.isRelaying = isRelaying
		return true
	}

	c.parent = volumes.New(c, c)
	c.c = New(c, c.parent, Config{Desire: desire, SetRelaying: setRelaying, Random: func() uint64 { return testVolume }, Network: c})
	c.parent.Attach(&c.snapshots, c.c)
	c.parent.Reset()
	for id := wire.CellID(1); id <= cells; id++ {
		c.members[id] = &controller.Member{ID: id, State: schema.Alive, InService: true, Contact: &schema.CellContact{}}
		c.Publish(keyOf(hostName, "sync", uint64(id)), encode(&blockpb.Host{Port: 1}))
	}

	c.c.HelperListed(&blockpb.Host{Port: 1})
	return c
}

func (c *cell) Probe(id wire.CellID) { c.members[id].Answered = c.Now() }

// wait tells the controller of the changes that the test has made, and lets time pass.
func (c *cell) wait(duration time.Duration) {
	c.parent.ClusterChanged()
	for end := c.now.Add(duration); c.now < end; c.now = c.now.Add(100 * time.Millisecond) {
		c.parent.Tick()
	}
}

func (c *cell) kill(id wire.CellID) {
	c.members[id].State = schema.Dead
	c.members[id].InService = false
}

// status describes the replica on a cell, in a volume whose voters are given. Only the members on live cells respond.
func (c *cell) status(id, leader wire.CellID, voters ...wire.CellID) *blockpb.Status {
	s := &blockpb.Status{Group: testGroup, Volume: testVolume, Replica: 100 + uint64(id), Term: 5, Formatted: true, Complete: true,
		Leading: id == leader, HasLeader: leader != 0, Serving: id == leader, Size: 1 << 30, MembersIndex: 9}
	for _, voter := range voters {
		isUp := c.members[voter].InService
		s.Members = append(s.Members, &blockpb.Member{Replica: 100 + uint64(voter), Cell: uint64(voter), Voter: true,
			Responding: isUp, Current: isUp})
	}
	return s
}

func (c *cell) report(id wire.CellID, s *blockpb.Status, invited ...uint64) {
	report := &blockpb.Report{Status: s, Invited: invited}
	if s.Leading {
		report.Led = s.Term
	}
	c.Publish(keyOf(testGroup, "sync", uint64(id)), encode(report))
}

// settle makes cells 1 to 3 the voters of a volume.
func (c *cell) settle(leader wire.CellID) {
	c.target = leader
	c.c.HelperStatus(c.status(1, leader, 1, 2, 3))
	for id := wire.CellID(2); id <= 3; id++ {
		c.report(id, c.status(id, leader, 1, 2, 3), 1, 2, 3)
	}
	c.wait(time.Second)
}

func (c *cell) expectVoters(want ...uint64) {
	c.t.Helper()
	var got []uint64
	for _, m := range c.command.Members {
		if m.Voter {
			got = append(got, m.Cell)
		}
	}

	if slices.Sort(got); !slices.Equal(got, want) {
		c.t.Fatalf("the wanted voters are %v, want %v", got, want)
	}
}

func TestANewVolumeIsNotMountedBeforeItHasThreeVoters(t *testing.T) {
	c := newCell(t, 3)
	if c.wait(time.Second); c.command.GetAction() != blockpb.Action_ACTION_CREATE {
		t.Fatalf("got %v, want the volume to be created", c.command)
	}

	for _, voters := range [][]wire.CellID{{1}, {1, 2}, {1, 2, 3}} {
		s := c.status(1, 1, voters...)
		s.Formatted = false
		c.c.HelperStatus(s)
		if c.wait(time.Second); c.command.Mount != (len(voters) == 3) {
			t.Fatalf("with the voters %v, the command is %v", voters, c.command)
		}
	}
}

func TestANewVolumeBlamesOnlyHostsThatAreDown(t *testing.T) {
	for want, down := range map[string][]wire.CellID{"": nil, "the host that was creating": {2}, "only one of two": {3}} {
		c := newCell(t, 3)
		for _, id := range down {
			c.kill(id)
		}

		// The new voter has yet to report.
		s := c.status(2, 2, 2, 3)
		s.Formatted = false
		c.report(2, s)
		c.wait(time.Second)

		if got := c.alarm(api.AlarmVolumeUnavailable).Text; !strings.Contains(got, want) || (want == "" && got != "") {
			t.Errorf("with %v down, the alarm is %q, want %q", down, got, want)
		}
	}
}

func TestANewVolumeGivesUpWaitingForItsThirdVoterOnly(t *testing.T) {
	for _, voters := range [][]wire.CellID{{1}, {1, 2}} {
		c := newCell(t, 3)
		s := c.status(1, 1, voters...)
		s.Formatted = false
		s.CastingVote = &blockpb.CastingVote{Protected: true}
		c.c.HelperStatus(s)
		c.wait(2 * thirdVoterTimeout)

		if c.command.Mount != (len(voters) == 2) {
			t.Errorf("with the voters %v, the command is %v", voters, c.command)
		}
	}
}

func TestTheStoreIsSavedWhenAReplicaJoins(t *testing.T) {
	c := newCell(t, 3)
	c.settle(2)
	if c.wait(time.Minute); c.saves != 1 {
		t.Fatalf("the store was saved %d times, want once", c.saves)
	}

	s := c.status(1, 2, 1, 2)
	s.MembersIndex++
	c.c.HelperStatus(s)
	if c.wait(time.Second); c.saves != 2 {
		t.Fatal("the store was not saved after the members changed")
	}
}

func TestReplicasStayHealthyWhenAFollowerReportsNewMembersFirst(t *testing.T) {
	c := newCell(t, 3)
	c.settle(2)

	s := c.status(1, 2, 1, 2, 3)
	s.MembersIndex++
	for _, m := range s.Members {
		m.Current = false // only a leader knows
	}
	c.c.HelperStatus(s)
	c.wait(time.Second)

	if alarm := c.alarm(api.AlarmVolumeDegraded); alarm.Text != "" {
		t.Fatalf("got the alarm %q, want none", alarm.Text)
	}
}

func TestAVolumeIsNotCreatedIfItMayExist(t *testing.T) {
	for name, arrange := range map[string]func(*cell){
		"a dead cell has it":         func(c *cell) { c.report(2, c.status(2, 2, 2)); c.kill(2) },
		"its report is unreadable":   func(c *cell) { c.Publish(keyOf(testGroup, "sync", 2), []byte("junk")) },
		"it is a snapshot volume":    func(c *cell) { c.snapshots.HasVolumes = true },
		"most cells are unreachable": func(c *cell) { c.kill(2); c.kill(3) },
		"this cell has lost it":      func(c *cell) { c.report(1, c.status(1, 1, 1)) },
	} {
		c := newCell(t, 3)
		arrange(c)
		if c.wait(10 * time.Minute); c.command != nil {
			t.Errorf("%s: got %v, want no command", name, c.command)
		}
		if start, _, _ := c.parent.Gate(testKey, 0); start {
			t.Errorf("%s: the workload may start", name)
		}
	}
}

func TestTakeoverDelay(t *testing.T) {
	for name, test := range map[string]struct {
		arrange func(*cell)
		delay   time.Duration
	}{
		"the owner is suspected":   {func(c *cell) { c.members[2].Suspected = true }, 0},
		"only its blockd is quiet": {func(*cell) {}, silenceMax},
		"it announced a restart":   {func(c *cell) { c.members[2].Suspected, c.members[2].Restarting = true, true }, silenceMax},
	} {
		c := newCell(t, 3)
		c.spec = specOf(t, "replication sync; failover_after 2s; volume data /data")
		c.settle(2)
		test.arrange(c)
		c.c.HelperStatus(c.status(1, 0, 1, 2, 3))
		if c.wait(test.delay); c.command.Campaign {
			t.Errorf("%s: campaigned before %v", name, test.delay)
		}
		if c.wait(stagger); !c.command.Campaign {
			t.Errorf("%s: no campaign after %v", name, test.delay)
		}
	}
}

func TestFailoverNoneWaitsForTheOwner(t *testing.T) {
	c := newCell(t, 3)
	c.spec = specOf(t, "replication sync; no_failover true; volume data /data")
	c.settle(2)
	c.kill(2)
	c.c.HelperStatus(c.status(1, 0, 1, 2, 3))
	if c.wait(10 * time.Minute); c.command.Campaign {
		t.Fatal("this cell campaigns")
	}
}

func TestAReplicaThatLacksCommittedEntriesDoesNotCampaign(t *testing.T) {
	for last, want := range map[uint64]bool{499: false, 500: true} {
		c := newCell(t, 3)
		c.settle(2)
		owner := c.status(2, 2, 1, 2, 3)
		owner.Committed = 500
		c.report(2, owner, 1, 2, 3)
		c.kill(2)
		local := c.status(1, 0, 1, 2, 3)
		local.LastIndex = last
		c.c.HelperStatus(local)
		if c.wait(time.Minute); c.command.Campaign != want {
			t.Errorf("with a log up to entry %d, the command is %v", last, c.command)
		}
	}
}

func TestAVolumeFromAnotherClusterYields(t *testing.T) {
	for _, volume := range []uint64{testVolume - 1, testVolume + 1} {
		c := newCell(t, 2)
		c.report(2, c.status(2, 2, 2), 1, 2)
		brought := c.status(1, 1, 1)
		brought.Volume = volume
		c.c.HelperStatus(brought)
		c.wait(time.Minute)
		if owner, _ := c.parent.Owner(testKey, 0); owner != 2 || c.command.Mount || c.command.Action != blockpb.Action_ACTION_KEEP {
			t.Errorf("cell %v owns the volume, and the command is %v", owner, c.command)
		}
	}
}

func TestTwoRecoveriesAreAConflict(t *testing.T) {
	c := newCell(t, 2)
	ours, theirs := c.status(1, 1, 1), c.status(2, 2, 2)
	ours.Generation = 1<<generationShift | 5
	theirs.Generation = 1<<generationShift | 6
	c.c.HelperStatus(ours)
	c.wait(time.Second)
	c.report(2, theirs, 1, 2)
	c.wait(time.Minute)
	var status api.Status
	c.c.Status(&status)

	isAlarmed := slices.ContainsFunc(status.Alarms, func(a api.Alarm) bool { return a.Severity == "critical" })
	if !isAlarmed || c.command.Action != blockpb.Action_ACTION_KEEP || len(c.command.Peers) > 0 {
		t.Fatalf("got %v and the alarms %v, want both histories kept apart", c.command, status.Alarms)
	}
}

func TestADeadReplicaKeepsItsVoteWithoutASpare(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	c.kill(3)
	c.c.HelperStatus(c.status(1, 1, 1, 2, 3))
	c.wait(2 * shunTime)
	c.expectVoters(1, 2, 3)
}

func TestADeadReplicaIsRebuiltInAnotherZone(t *testing.T) {
	c := newCell(t, 5)
	for id, zone := range map[wire.CellID]string{1: "a", 2: "b", 3: "c", 4: "a", 5: "c"} {
		c.members[id].Contact.Labels = [][2]string{{"zone", zone}}
	}

	c.settle(1)
	c.kill(3)
	c.c.HelperStatus(c.status(1, 1, 1, 2, 3))
	c.wait(rebuildDelay + 2*time.Second)
	if invited := c.c.groups[testGroup].reports[1].Invited; !slices.Equal(invited, []uint64{1, 2, 5}) {
		t.Fatalf("invited %v, want cells 1, 2 and 5", invited)
	}

	c.expectVoters(1, 2, 3) // until the spare has a replica
	c.report(5, c.status(5, 1))
	c.wait(time.Second)
	c.expectVoters(1, 2, 5)
}

func TestDrainStopsTheWorkloadOnlyOnceTheDestinationIsReady(t *testing.T) {
	c := newCell(t, 4)
	c.settle(1)
	c.members[1].Closed = true
	c.target = 4
	c.wait(10 * time.Second)
	if start, stop, _ := c.parent.Gate(testKey, 0); !start || stop || !c.command.Mount {
		t.Fatalf("the volume stopped serving while cell 4 has no replica: %v", c.command)
	}

	c.report(4, c.status(4, 1))
	c.c.HelperStatus(c.status(1, 1, 1, 2, 3, 4))
	c.wait(time.Second)
	c.expectVoters(1, 2, 3, 4)
	if _, stop, _ := c.parent.Gate(testKey, 0); !stop || c.command.Mount || c.command.Transfer != 104 {
		t.Fatalf("got %v, want a handover to cell 4", c.command)
	}
}

func TestARemovedReplicaIsDeletedOnlyOnTheWordOfACurrentLeader(t *testing.T) {
	c := newCell(t, 4)
	c.settle(2)
	c.c.HelperStatus(c.status(1, 0, 1, 2, 3))
	leader := c.status(2, 2, 2, 3, 4)

	for _, index := range []uint64{8, 12} {
		leader.MembersIndex = index
		c.report(2, leader, 2, 3, 4)
		c.wait(2 * retireDelay)
		if deletes := c.command.Action == blockpb.Action_ACTION_DELETE; deletes != (index > 9) {
			t.Fatalf("with the leader's members from index %d, the command is %v", index, c.command)
		}
	}
}

func TestRemovalWaitsUntilTheDeletionOfTheWorkloadHasSettled(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	c.spec = nil
	c.changes++
	replies := 0
	c.parent.Registration().Commands[api.CodeVolume]([]byte(`{"name": "db-0", "remove": true}`), func(controller.Response) { replies++ })
	if c.wait(removalDelay / 2); replies != 0 {
		t.Fatal("the volume was removed at once")
	}
	if c.wait(removalDelay); replies != 1 || c.command.Action != blockpb.Action_ACTION_DELETE {
		t.Fatalf("got %d replies and the command %v", replies, c.command)
	}
}

func TestApplyCannotSeparateAWorkloadFromItsData(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	owner := c.status(1, 1, 1, 2, 3)
	owner.Used = 90 << 20
	c.c.HelperStatus(owner)
	c.wait(time.Second)

	for settings, want := range map[string]string{
		"volume data /data": "keeps its kind",
		"replication sync; group other; volume data /data":                "leave its data behind",
		"replication sync; volume data /data size=100mb":                  "cannot shrink",
		"replication sync; volume data /data size=2gb; volume logs /logs": "all of them or to none",
	} {
		value, err := workload.Encode(specOf(t, settings))
		if err != nil {
			t.Fatal(err)
		}
		if err := c.parent.Registration().Validate(testKey, value); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", settings, err, want)
		}
	}
}

// No record of another cell makes this one create the volume anew.
func FuzzRecords(f *testing.F) {
	f.Add(encode(&blockpb.Report{Led: 3, Invited: []uint64{1}, Status: &blockpb.Status{Volume: 1, Leading: true}}), []byte{0x18, 1})
	f.Add([]byte("junk"), []byte("junk"))
	f.Fuzz(func(t *testing.T, report, host []byte) {
		if len(report) == 0 || max(len(report), len(host)) > wire.ValueMax {
			return
		}

		c := newCell(t, 3)
		c.Publish(keyOf(testGroup, "sync", 2), report)
		c.Publish(keyOf(hostName, "sync", 2), host)
		c.wait(time.Second)
		if c.c.Status(&api.Status{}); c.command.GetAction() == blockpb.Action_ACTION_CREATE {
			t.Fatalf("got %v after %v and %v", c.command, decodeReport(report), decodeHost(host))
		}
	})
}

func TestAnOwnerThatCannotMountHandsOver(t *testing.T) {
	c := newCell(t, 3)
	c.settle(1)
	report := func(problem string) {
		s := c.status(1, 1, 1, 2, 3)
		s.Serving = false
		s.Problem = problem
		c.c.HelperStatus(s)
	}

	report("cannot mount")
	c.wait(mountTimeout + 3*moveDelay)
	report("") // it is no longer asked to mount
	if c.wait(time.Second); c.command.Mount || c.command.Transfer == 0 {
		t.Fatalf("the command is %v, want a transfer", c.command)
	}
}

// An unreadable report may describe any volume, so its removal must not extend to other reports.
func TestRemovingAnUnreadableReportHidesNoLaterOne(t *testing.T) {
	for name, later := range map[string]struct {
		cell   uint64
		report string
	}{
		"from the same cell": {2, "other junk"},
		"from another cell":  {3, "junk"},
	} {
		c := newCell(t, 3)
		spec := c.spec
		c.spec = nil
		c.Publish(keyOf(testGroup, "sync", 2), []byte("junk"))
		c.parent.Registration().Commands[api.CodeVolume]([]byte(`{"name": "db-0", "remove": true}`), func(controller.Response) {})
		if c.wait(2 * removalDelay); c.c.Volume(testGroup) != nil {
			t.Fatal("the volume was not removed")
		}

		c.Publish(keyOf(testGroup, "sync", later.cell), []byte(later.report))
		c.spec = spec
		c.changes++
		if c.wait(time.Minute); c.command != nil {
			t.Errorf("after a report %s: got %v, want no command", name, c.command)
		}
	}
}

// The ID 0 identifies no volume, so a marker for it matches no replica.
func TestAnUnidentifiedReplicaIsNeverDeleted(t *testing.T) {
	c := newCell(t, 3)
	c.Publish(keyOf(testGroup, "rm", 0), []byte("removed"))
	c.c.HelperStatus(&blockpb.Status{Group: testGroup, Damaged: true})
	c.wait(time.Minute)
	if c.command.GetAction() == blockpb.Action_ACTION_DELETE {
		t.Fatal("the replica was deleted")
	}
}

// blockd tries a recovery once, so a failure must not leave the cell waiting for it.
func TestAFailedRecoveryIsReportedAndCanBeRepeated(t *testing.T) {
	c := newCell(t, 3)
	c.settle(2)
	c.kill(2)
	c.kill(3)

	promote := func() (response controller.Response) {
		request := api.VolumeRequest{Name: testGroup, Owner: 1, Epoch: c.c.groups[testGroup].epoch()}
		c.c.Volume(testGroup).Execute(request, func(r controller.Response) { response = r })
		c.wait(time.Second)
		return response
	}

	for range 2 {
		c.c.HelperStatus(c.status(1, 0, 1, 2, 3))
		c.wait(time.Second)
		c.command = nil
		promote()
		if c.command.GetAction() != blockpb.Action_ACTION_RECOVER {
			t.Fatalf("got %v, want a recovery", c.command)
		}

		c.c.HelperStatus(&blockpb.Status{Group: testGroup, Volume: testVolume, Replica: 101, Problem: "no space left"})
		c.wait(time.Second)
		if response := promote(); !strings.Contains(response.Text, "no space left") {
			t.Fatalf("got %+v, want the cause of the failure", response)
		}
	}
}
