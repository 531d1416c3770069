package sim

import (
	"encoding/json"
	"testing"
	"time"

	"colloid.net/internal/control/fsm"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
)

// planeWorld plays the leader of a control plane beside the first cell. Bundles are issued only during commit and
// serve, so the control plane is down at all other times.
type planeWorld struct {
	*trustWorld
	state  fsm.State
	leader string
	skew   time.Duration // of the leader's clock
}

func newPlaneWorld(t *testing.T) *planeWorld {
	w := &planeWorld{trustWorld: newTrustWorld(t), leader: "a"}
	w.state.Apply(&fsm.Command{Genesis: &fsm.Genesis{Index: 1}})
	w.beginEpoch(2, "a", "b")
	return w
}

func (w *planeWorld) beginEpoch(epoch uint64, members ...string) {
	w.put(w.nodes[0], trusttest.ControlRoster(trust.ID(w.cluster), epoch, trust.Digest{1}, members...)...)
	for _, n := range w.nodes {
		w.declare(trust.PrefixAdmit+n.ID().String(), []byte("admitted"))
	}
	w.serve(1)
}

// signed applies a command and returns the bundle and the workloads.
func (w *planeWorld) signed(c fsm.Command) []*trust.Statement {
	c.Time = w.nodes[0].cell.Host().Wall().Add(w.skew).UnixMilli()
	if result := w.state.Apply(&c); result.Err != nil {
		w.t.Fatal(result.Err)
	}

	all := w.state.Drafts(trustStoreOf(w.nodes[0]), 0)
	for _, s := range all {
		s.Sign(trusttest.Private(w.leader))
	}

	return all
}

func (w *planeWorld) change(spec []byte) fsm.Command {
	request, _ := protocol.Sign(trusttest.Private("admin"), trustStoreOf(w.nodes[0]), protocol.KindRequest, protocol.Request{
		Cell: 1, Changes: []protocol.Change{{Key: "spread.web", Value: spec, Expect: w.state.Workloads["spread.web"].Stamp}},
	})
	return fsm.Command{Request: request}
}

func (w *planeWorld) send(code api.Code, payload []byte) {
	w.nodes[0].Command(cell.Request{Code: code, Payload: payload}, func(r cell.Response) {
		if r.Status != api.OK {
			w.t.Error(r.Text)
		}
	})
}

func (w *planeWorld) publish(all ...*trust.Statement) {
	for _, s := range all {
		w.send(api.CodeControlPublish, s.Encode())
	}
	w.pass(trust.BundleInterval)
}

func (w *planeWorld) commit(spec []byte) []byte {
	w.publish(w.signed(w.change(spec))...)
	return spec
}

func (w *planeWorld) serve(bundles int) {
	for range bundles {
		w.publish(w.signed(fsm.Command{})...)
	}
}

func (w *planeWorld) judges(n *Node, fresh, skewed bool, action string) {
	w.t.Helper()
	var status api.Status
	n.cell.Authority().Status(&status)
	if b := status.Control; !b.Trusted || b.Fresh != fresh || b.Skewed != skewed || b.Action != action || b.Index != w.state.Index {
		w.t.Errorf("n%d at index %d: %+v", n.Index, w.state.Index, b)
	}
}

func TestHostsRejectLowerIndexesOldEpochsAndDirectWrites(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := newPlaneWorld(t)
	deposed := w.signed(w.change(Spec(4, "/bin/v1")))
	w.leader = "b"
	v2 := w.commit(Spec(4, "/bin/v2"))
	deposed[0].Revision, deposed[0].Floor = 1000, 999
	deposed[0].Sign(trusttest.Private("a"))
	w.put(w.hostile, deposed...)
	w.judges(w.hostile, true, false, "")
	w.declare("spread.web", Spec(4, "/bin/direct"))
	w.put(w.hostile, trusttest.Sign(trustStoreOf(w.hostile), "b", trust.SubjectFreeze, []byte("frozen")))
	if w.runs(v2, w.nodes...); trustStoreOf(w.hostile).Frozen() {
		t.Error("a member froze the cluster")
	}

	w.alarms("ignored a signed change")
	w.pass(time.Hour) // the alarm expires

	replaced := trusttest.Sign(trustStoreOf(w.hostile), "b", "spread.web", Spec(4, "/bin/old-plane"),
		func(s *trust.Statement) { s.Stamp = w.state.Workloads[s.Subject].Stamp + 1 })
	w.leader = "c"
	w.beginEpoch(3, "c")
	w.put(w.hostile, replaced)
	w.nodes[1].PowerOff()
	w.nodes[1].Boot()
	w.runs(v2, w.nodes...)
	w.alarms("discarded a change of spread.web")
}

func TestOutageAndFreezeHoldOnlyNewRevisions(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := newPlaneWorld(t)
	w.runs(w.commit(Spec(4, "/bin/v1")), w.nodes...)
	w.Partition(func(i int) int { return i / 3 })
	v2 := w.commit(Spec(5, "/bin/v2"))
	w.declare(trust.SubjectFreeze, trust.FrozenAt(w.state.Index))
	w.pass(2 * time.Minute)
	w.Heal()
	joiner := w.AddNode()
	joiner.Boot()
	w.pass(5 * time.Second)
	joiner.Connect(w.nodes[0])
	w.declare(trust.PrefixAdmit+joiner.ID().String(), []byte("admitted"))
	w.judges(joiner, false, false, "hold") // an old bundle is not clock skew
	w.pass(time.Minute)
	w.runs(v2, w.nodes...)
	w.alarms("stale")

	v3 := w.commit(Spec(5, "/bin/v3"))
	w.runs(v2, w.nodes...)
	w.declare(trust.SubjectFreeze, nil)
	v4 := w.signed(w.change(Spec(5, "/bin/v4")))[1]
	w.runs(v3, w.nodes...)
	w.publish(v4) // without its bundle
	w.runs(v3, w.nodes...)
	w.serve(1)
	w.judges(joiner, true, false, "")
	w.runs(v4.Value, w.nodes...)
}

func TestClockSkewHoldsNewRevisionsButNotRestarts(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, skew := range []time.Duration{time.Hour, -time.Hour} {
		w := newPlaneWorld(t)
		v1 := w.commit(Spec(4, "/bin/v1"))
		w.skew = skew
		w.serve(2)
		w.nodes[1].PowerOff()
		w.nodes[1].Boot()
		w.serve(6)
		v2 := w.commit(Spec(4, "/bin/v2"))
		w.judges(w.nodes[1], true, true, "hold")
		w.alarms("clock skew")

		w.nodes[0].Command(cell.Request{Code: api.CodeTrust}, func(r cell.Response) {
			if view := new(trust.View); json.Unmarshal(r.Payload, view) != nil || !view.Skewed {
				t.Error("the leader is not told that most cells disagree with its clock")
			}
		})

		w.runs(v1, w.nodes...)
		w.skew = 0
		w.serve(1)
		w.judges(w.nodes[1], true, false, "")
		w.runs(v2, w.nodes...)
	}
}

func TestPolicyStopsAHostAndItsWorkMoves(t *testing.T) {
	t.Parallel()
	w := newPlaneWorld(t)
	spec := w.commit(Spec(3, "/bin/v1"))
	w.serve(4)
	var strict *Node
	var others []*Node

	for _, n := range w.nodes {
		if strict == nil && len(n.Running()) > 0 {
			strict = n
		} else {
			others = append(others, n)
		}
	}

	strict.Input(func(now clock.Instant) {
		strict.cell.Do(now, func() { strict.cell.Authority().SetLimits(trust.Limits{StopOnStale: true, StopOnSkew: true}) })
	})
	if w.runs(spec, others...); len(strict.Running()) > 0 {
		t.Fatal("the strict host still runs its instance")
	}

	w.alarms("has stopped its workloads")
	w.commit(Spec(4, "/bin/v1"))
	if w.serve(24); len(strict.Running()) != 1 {
		t.Fatal("the strict host did not resume")
	}

	w.skew = time.Hour
	w.serve(1)
	w.judges(strict, true, true, "stop")
}

func TestSilentMemberRaisesAnAlarm(t *testing.T) {
	t.Parallel()
	w := newPlaneWorld(t)
	w.leader = trust.MemberPrefix + w.nodes[0].ID().String()
	w.beginEpoch(3, w.leader)
	offer, _ := json.Marshal(api.ControlOffer{Key: trusttest.Key(w.leader).String(), Problem: "disk trouble"})
	w.send(api.CodeControlOffer, offer)
	w.serve(1)
	w.alarms("disk trouble")
	w.serve(4)
	w.alarms("is down")
}

func TestChangeThatANewEpochMissesRaisesAnAlarm(t *testing.T) {
	t.Parallel()
	w := newPlaneWorld(t)
	v1 := w.commit(Spec(4, "/bin/v1"))
	adopted := w.state.Workloads["spread.web"]
	w.commit(Spec(4, "/bin/v2"))
	w.state.Workloads["spread.web"] = adopted
	w.beginEpoch(3, "a")
	w.runs(v1, w.nodes...)
	w.alarms("discarded a change of spread.web")
}
