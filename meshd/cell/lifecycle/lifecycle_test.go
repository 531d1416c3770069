package lifecycle

import (
	"errors"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell/admission"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/transport"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/antientropy"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

const bootSettle = 15 * time.Second

// testCell is cell 1, whose datagrams are all lost. Tests report its sessions with Synced.
type testCell struct {
	Host
	lifecycle *Lifecycle
	now       clock.Instant
	disk      testDisk
	evacuator testEvacuator
	alarms    map[api.AlarmCode]bool
	tickets   uint64
	departed  bool
}

func (c *testCell) Now() clock.Instant                   { return c.now }
func (c *testCell) Log(controller.Level, string, ...any) {}
func (c *testCell) RaiseAlarm(a api.Alarm)               { c.alarms[a.Code] = true }
func (c *testCell) ClearAlarm(code api.AlarmCode)        { delete(c.alarms, code) }
func (c *testCell) Evacuator() controller.Evacuator      { return &c.evacuator }
func (c *testCell) Storage() Storage                     { return &c.disk }
func (c *testCell) Restore() bool                        { return true }
func (c *testCell) Admitted() bool                       { return true }
func (c *testCell) CanWrite() bool                       { return true }
func (c *testCell) Departed()                            { c.departed = true }
func (c *testCell) IsGossiping() bool                    { return false }
func (c *testCell) StateChanged()                        {}
func (c *testCell) SaveSnapshot()                        {}
func (c *testCell) OwnWritesLost()                       {}
func (c *testCell) Activated()                           {}
func (c *testCell) MergeAdmission([]byte)                {}
func (c *testCell) PhaseChanged()                        {}

func (c *testCell) NextTicket() uint64 {
	c.tickets++
	return c.tickets
}

func (c *testCell) Record(wire.CellID) Record {
	return Record{Status: &schema.CellStatus{MemberState: schema.Alive}}
}

func (c *testCell) Enter(Cluster, []netip.Addr, bool) ClusterState {
	store := crdt.New(crdt.Options{Self: 1})
	sessions := antientropy.New(antientropy.Options{
		Self: 1, Random: c.lifecycle.config.Random, Store: store, Send: func(wire.CellID, wire.Type, uint32, []byte) {},
	})
	members := overlay.NewMembers(1)
	c.lifecycle.transport.Enter(transport.Cluster{Members: members})
	return ClusterState{Store: store, Members: members, Sessions: sessions}
}

// transportClock is the only part of its host that a transport needs while no peer has an address.
type transportClock struct {
	transport.Host
	cell *testCell
}

func (h transportClock) Now() clock.Instant { return h.cell.now }

type testDisk struct {
	Storage
	cluster           Cluster
	clusterSaves      []uint64 // tickets
	recovered         bool
	identityDiscarded bool
}

func (d *testDisk) SavePeers(uint64, []wire.Contact) {}
func (d *testDisk) SaveRecovered(uint64)             { d.recovered = true }
func (d *testDisk) DiscardIdentity(uint64)           { d.identityDiscarded = true }

func (d *testDisk) SaveCluster(ticket uint64, cluster Cluster) {
	d.cluster = cluster
	d.clusterSaves = append(d.clusterSaves, ticket)
}

type testEvacuator struct {
	controller.Evacuator
	instances []api.LeftInstance // a leave waits until there are none
	err       error              // ends a leave that has begun
	leaving   bool
}

func (e *testEvacuator) ContinueLeave() (bool, error)  { return len(e.instances) == 0, e.err }
func (e *testEvacuator) Remaining() []api.LeftInstance { return e.instances }
func (e *testEvacuator) CancelLeave()                  { e.leaving = false }

func (e *testEvacuator) BeginLeave(time.Duration, bool, bool) error {
	e.leaving = true
	return nil
}

// restarted is the saved state of a member of a cluster of three.
func restarted() Config {
	return Config{Cluster: Cluster{Key: seal.Key{1}, Joined: true}, Peers: []wire.Contact{{ID: 2}, {ID: 3}}}
}

// startCell starts a cell that runs one instance.
func startCell(config Config) *testCell {
	c := &testCell{now: clock.Instant(time.Hour), alarms: map[api.AlarmCode]bool{}}
	c.evacuator.instances = make([]api.LeftInstance, 1)
	source := rand.NewChaCha8([32]byte{})
	config.Self, config.BootSettle = 1, bootSettle
	config.Random, config.Entropy = rand.New(source), func(p []byte) { source.Read(p) }
	network := transport.New(transportClock{cell: c}, transport.Config{
		Self: 1, Identity: identity.New([32]byte{1}), Random: config.Random, Entropy: config.Entropy,
	})
	c.lifecycle = New(c, network, admission.New(admission.Options{}), config)
	c.lifecycle.Start()
	return c
}

func startActiveCell() *testCell {
	c := startCell(restarted())
	c.lifecycle.Synced(2, true)
	return c
}

// run lets time pass, and ticks only when Deadline asks for it.
func (c *testCell) run(d time.Duration) {
	for end := c.now.Add(d); c.now < end; c.now = c.now.Add(100 * time.Millisecond) {
		if c.lifecycle.Deadline().Reached(c.now) {
			c.lifecycle.Tick()
		}
		c.lifecycle.TickLeave()
	}
}

func (c *testCell) expectPhase(t *testing.T, want Phase, situation string) {
	t.Helper()
	phase, authoritative := c.lifecycle.Phase(), c.lifecycle.Boot().Authoritative
	if phase != want || authoritative != (want != Booting) {
		t.Fatalf("%s: the cell is %v with authoritative=%v, want %v", situation, phase, authoritative, want)
	}
}

// leave sends a LEAVE request, and returns a list to which the replies are appended.
func (c *testCell) leave(flags byte) *[]controller.Response {
	replies := new([]controller.Response)
	c.lifecycle.Leave([]byte{0, 60, flags}, func(r controller.Response) { *replies = append(*replies, r) })
	return replies
}

func expectReply(t *testing.T, replies *[]controller.Response, errno uint16) {
	t.Helper()
	if len(*replies) != 1 || (*replies)[0].Errno != errno {
		t.Fatalf("replies: %+v, want one with error number %d", *replies, errno)
	}
}

func TestNewCellBootstrapsAndRetriesSavingItsKey(t *testing.T) {
	c := startCell(Config{})
	c.expectPhase(t, Active, "at the first start")
	c.lifecycle.Stored(c.disk.clusterSaves[0], errors.New("the disk is full"))
	c.disk.cluster = Cluster{}
	c.lifecycle.Sweep()
	if c.disk.cluster.Key.IsZero() || c.disk.cluster != c.lifecycle.Cluster() {
		t.Error("the cluster's key was not saved again")
	}
}

func TestBootEndsAfterASyncWithAnActivePeer(t *testing.T) {
	c := startCell(restarted())
	c.run(bootAloneAfter - time.Second)
	c.expectPhase(t, Booting, "before any sync")
	c.lifecycle.Synced(2, true)
	c.expectPhase(t, Active, "after a sync")
}

// After a power cut, the last acknowledged write may be on the cell that returns last.
func TestBootingPeerDoesNotSpeakForTheOthers(t *testing.T) {
	syncedWithOne := func() *testCell {
		c := startCell(restarted())
		c.run(bootAloneAfter - time.Second)
		c.lifecycle.Synced(2, false)
		c.run(bootSettle - time.Second)
		c.expectPhase(t, Booting, "while the third cell may still return")
		return c
	}

	c := syncedWithOne()
	c.lifecycle.Synced(3, false)
	c.expectPhase(t, Active, "after every peer has answered")

	c = syncedWithOne()
	c.run(2 * time.Second)
	c.expectPhase(t, Active, "after the wait for the third cell")
}

func TestCellWithoutPeersUsesItsSnapshot(t *testing.T) {
	c := startCell(restarted())
	c.run(bootAloneAfter - time.Second)
	c.expectPhase(t, Booting, "before the timeout")

	c.run(2 * time.Second)
	c.expectPhase(t, Active, "after the timeout")
}

// A cell that restarts before the first sync of its join has saved peers but no members. Once active, it would call nobody.
func TestInterruptedJoinWaitsForItsCluster(t *testing.T) {
	config := restarted()
	config.Joining = appendPendingJoin(nil, &pendingJoin{cluster: seal.ClusterID(config.Cluster.Key)})
	c := startCell(config)
	c.run(2 * bootAloneAfter)
	c.expectPhase(t, Booting, "while the seed is down")

	c.lifecycle.BootAlarm(func(a api.Alarm) {
		if !strings.Contains(a.Hint, "Check the network") {
			t.Errorf("a.Hint %q, want one about the other cells", a.Hint)
		}
	})

	c.lifecycle.Synced(2, true)
	c.expectPhase(t, Active, "after a sync with the seed")
}

// A cell that restarts before it has entered the new cluster is still in its old one, and has nobody to wait for.
func TestJoinThatNeverEnteredDoesNotPreventActingAlone(t *testing.T) {
	config := restarted()
	config.Joining = appendPendingJoin(nil, &pendingJoin{cluster: 1, from: seal.ClusterID(config.Cluster.Key)})
	c := startCell(config)
	c.run(bootAloneAfter + time.Second)
	c.expectPhase(t, Active, "after the timeout")
}

func TestCellWithCorruptStateNeverTrustsItself(t *testing.T) {
	for name, repair := range map[string]func(*Lifecycle){
		"active peer": func(l *Lifecycle) { l.Synced(2, true) },
		"operator":    func(l *Lifecycle) { l.AcceptLoss(func(controller.Response) {}) },
	} {
		t.Run(name, func(t *testing.T) {
			config := restarted()
			config.Lost = "the snapshot is corrupt"
			c := startCell(config)
			c.lifecycle.Synced(2, false)
			c.lifecycle.Synced(3, false)
			c.run(2 * bootAloneAfter)
			c.expectPhase(t, Booting, "with only booting peers")
			if !c.alarms[api.AlarmStateLost] {
				t.Error("there is no alarm")
			}

			repair(c.lifecycle)
			c.expectPhase(t, Active, "after the recovery")
			c.lifecycle.SnapshotStored(c.NextTicket(), errors.New("the disk is full"))
			if c.disk.recovered {
				t.Error("the loss marker was removed although the recovered state is not on disk")
			}

			c.lifecycle.SnapshotStored(c.NextTicket(), nil)
			if !c.disk.recovered || c.alarms[api.AlarmStateLost] {
				t.Errorf("marker removed: %v; alarms: %v", c.disk.recovered, c.alarms)
			}
		})
	}
}

func TestLeaveWaitsForTheHandoverAndDiscardsTheClusterKey(t *testing.T) {
	c := startActiveCell()
	old := c.lifecycle.Cluster()
	replies := c.leave(0)
	c.run(10 * time.Second)
	c.expectPhase(t, Leaving, "while an instance runs")
	if c.departed {
		t.Fatal("the cell departed before its instance had moved")
	}

	expectReply(t, c.leave(0), api.ErrorBusy)

	c.evacuator.instances = nil
	c.run(time.Second)
	expectReply(t, replies, 0)
	c.expectPhase(t, Active, "as a cluster of one")
	if saved := c.disk.cluster; !c.departed || saved.Key.IsZero() || saved.Key == old.Key {
		t.Errorf("departed: %v; saved cluster: %+v", c.departed, saved)
	}
}

func TestFailedHandoverCancelsTheLeave(t *testing.T) {
	c := startActiveCell()
	replies := c.leave(0)
	c.evacuator.err = errors.New("the volume has no other replica")
	c.run(time.Second)
	expectReply(t, replies, api.ErrorInvalid)
	c.expectPhase(t, Active, "after the failure")
	if c.departed || c.evacuator.leaving {
		t.Errorf("departed: %v; still evacuating: %v", c.departed, c.evacuator.leaving)
	}
}

func TestBootingCellWithInstancesLeavesOnlyByForce(t *testing.T) {
	c := startCell(restarted())
	expectReply(t, c.leave(0), api.ErrorAgain)
	c.leave(leaveForce)
	c.expectPhase(t, Leaving, "with --force")
}

func TestFailedLeaveDoesNotEndTheBoot(t *testing.T) {
	c := startCell(restarted())
	replies := c.leave(leaveForce)
	c.evacuator.err = errors.New("the volume has no other replica")
	c.run(time.Second)
	expectReply(t, replies, api.ErrorInvalid)
	c.expectPhase(t, Booting, "before it has synced")
	c.run(bootAloneAfter)
	c.expectPhase(t, Active, "once no peer has answered for long")
}

// The revocation may have come from an attacker.
func TestRevokedCellKeepsItsStateUntilTheOperatorLeaves(t *testing.T) {
	c := startActiveCell()
	old := c.lifecycle.Cluster()
	c.lifecycle.Revoked()
	c.evacuator.instances = nil
	c.run(time.Minute)
	if !c.evacuator.leaving || !c.alarms[api.AlarmCellRevoked] {
		t.Errorf("instances stopped: %v; alarms: %v", c.evacuator.leaving, c.alarms)
	}
	if c.lifecycle.Cluster() != old || c.disk.identityDiscarded {
		t.Fatal("the cell discarded its state by itself")
	}

	replies := c.leave(0)
	c.run(time.Second)
	expectReply(t, replies, 0)
	if !c.disk.identityDiscarded {
		t.Error("the cell keeps its revoked identity, with which it cannot join again")
	}
}
