package sim

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// trustWorld has four admitted cells that pin the root. Operators use the first, and the last is hostile. No cell
// saves its trust store, so every boot verifies the store from scratch.
type trustWorld struct {
	*volumeWorld
	honest  []*Node
	hostile *Node
}

func newTrustWorld(t *testing.T) *trustWorld {
	w := &trustWorld{volumeWorld: newVolumeWorld(t, 1, 4, workload.FailoverDefault, 0)}
	w.honest, w.hostile = w.nodes[:3], w.nodes[3]
	root := trusttest.Key("root")
	w.options.Configure = func(_ *Node, c *cell.Config) { c.Authority.TrustStore = &trust.Store{Pinned: root, Root: root} }
	w.put(w.nodes[0], trusttest.Roster("root", trust.ID(w.cluster), 1, "web")...)

	for _, n := range w.nodes {
		n.Input(func(now clock.Instant) { n.cell.Do(now, func() { n.cell.Authority().SetPin(root, nil) }) })
		w.declare(trust.PrefixAdmit+n.ID().String(), []byte("admitted"))
	}

	w.pass(time.Minute)
	return w
}

func trustStoreOf(n *Node) *trust.Store {
	l, _ := n.cell.Authority().TrustStore()
	return l
}

func (w *trustWorld) put(n *Node, all ...*trust.Statement) {
	for _, s := range all {
		n.Command(cell.Request{Code: api.CodeStatement, Payload: s.Encode()}, func(r cell.Response) {
			if r.Status != api.OK {
				w.t.Errorf("%s: %s", s.Subject, r.Text)
			}
		})
		w.pass(time.Second)
	}
}

func (w *trustWorld) declare(subject string, value []byte, edits ...func(*trust.Statement)) *trust.Statement {
	s := trusttest.Sign(trustStoreOf(w.nodes[0]), "admin", subject, value, edits...)
	w.put(w.nodes[0], s)
	return s
}

// future is a version vector that covers every write of this test.
func (w *trustWorld) future() (vector []byte) {
	for m := range w.hostile.cell.Host().Members() {
		vector = wire.AppendDot(vector, wire.Dot{Actor: m.ID, Sequence: 1<<64 - 2})
	}
	return vector
}

func (w *trustWorld) send(r wire.Record) {
	r.KeyHash = w.hostile.cell.Store().Hash(r.Name)
	w.hostile.Input(func(clock.Instant) {
		for _, n := range w.honest {
			if r.EntryCount > 0 {
				w.hostile.cell.Host().Send(n.ID(), wire.TypeDelta, wire.AppendDelta(nil, &r))
			}
			w.hostile.cell.Host().Send(n.ID(), wire.TypeAEState, wire.AppendStateRecord(nil, &r))
		}
	})

	w.pass(100 * time.Millisecond)
}

// forge sends a value or tombstone that only the hostile cell has signed, and that claims to supersede all others.
func (w *trustWorld) forge(key string, value []byte) {
	context := w.future()
	dot := wire.Dot{Actor: w.hostile.ID(), Sequence: wire.ContextLookup(context, w.hostile.ID())}
	records := identity.Records{Identity: w.hostile.disk.identity, Cluster: w.cluster}
	entries := wire.AppendSignedEntry(nil, dot, value, records.WriterProof([]byte(key), dot, value))
	w.send(wire.Record{Name: []byte(key), EntryCount: 1, Entries: entries, Context: context})
}

func (w *trustWorld) forgeSigned(key string, value, proof []byte) {
	dot := wire.Dot{Actor: w.hostile.ID(), Sequence: 1 << 50}
	w.send(wire.Record{Name: []byte(key), EntryCount: 1, Entries: wire.AppendSignedEntry(nil, dot, value, proof),
		Context: wire.AppendDot(nil, dot)})
}

// runs checks that each of the nodes settles on exactly one instance, of the given spec.
func (w *trustWorld) runs(spec []byte, nodes ...*Node) {
	w.t.Helper()
	w.pass(90 * time.Second)
	for _, n := range nodes {
		if got := n.Orchestrator().Instances("spread.web"); len(n.Running()) != 1 || len(got) != 1 || !bytes.Equal(got[0].Spec, spec) {
			w.t.Fatalf("n%d runs %v: %+v, want %q", n.Index, n.Running(), got, spec)
		}
	}
}

func (w *trustWorld) alarms(words ...string) {
	w.t.Helper()
	for _, word := range words {
		if got := fmt.Sprint(w.status().Alarms); !strings.Contains(got, word) {
			w.t.Errorf("no alarm about %q: %s", word, got)
		}
	}
}

func TestHostileMemberCannotChangeOrDeleteWorkloads(t *testing.T) {
	t.Parallel()
	w, evil := newTrustWorld(t), Spec(4, "/bin/evil")
	retired := w.declare("spread.web", Spec(4, "/bin/v1"), func(s *trust.Statement) { s.Cell = 2 })
	current := w.declare("spread.web", Spec(4, "/bin/v2"))
	w.runs(current.Value, w.honest...)

	w.hostile.cell.Store().RaiseStable(w.future()) // spreads by anti-entropy
	w.forge("spread.evil", evil)
	w.forge("spread.web", nil)
	for _, s := range trustStoreOf(w.hostile).Statements() {
		key := schema.PrefixTrust + s.Slot()
		w.forge(key, nil)
		w.send(wire.Record{Name: []byte(key), Context: w.future()})
		altered := *s
		altered.Revision += 100
		w.forgeSigned(key, evil, altered.Encode()[:trust.ProofSize])
	}

	deletion := trusttest.Sign(trustStoreOf(w.hostile), "evil", "spread.web", nil)
	w.forgeSigned(schema.PrefixTrust+current.Slot(), nil, deletion.Encode())
	w.forgeSigned(schema.PrefixTrust+retired.Slot(), retired.Value, retired.Encode()[:trust.ProofSize])
	w.pass(5 * time.Second)
	w.put(w.hostile, append(trusttest.Roster("evil", trust.ID(w.cluster), 9, "evil"), deletion)...)
	w.runs(current.Value, w.honest...)
	w.alarms("ignored an unsigned change", "ignored a signed change", "One of the hosts is compromised")

	for _, n := range w.honest {
		n.PowerOff()
		n.Boot()
	}

	w.runs(current.Value, w.honest...)
	w.runs(w.declare("spread.web", Spec(4, "/bin/v3")).Value, w.honest...)
	w.declare("spread.web", nil)
	w.put(w.hostile, current)
	if w.pass(time.Minute); len(w.honest[1].Running()) > 0 {
		t.Fatal("a signed deletion had no effect")
	}
}

func TestFalseFailureReportReachesOnlyTheSignedRollback(t *testing.T) {
	t.Parallel()
	w, auto := newTrustWorld(t), workload.Update{AutoRollback: true}
	v1, v2, v3 := RolloutSpec(4, "/bin/v1", auto), RolloutSpec(4, "/bin/v2", auto), RolloutSpec(4, "/bin/v3", auto)
	w.declare("spread.web", v1)
	w.declare("spread.web", v3, func(s *trust.Statement) { s.Rollback = sha256.Sum256(v2) })
	w.runs(v3, w.honest...)

	spec, _ := workload.Decode(v3)
	for _, c := range []struct{ good, want []byte }{{v1, v3}, {Spec(4, "/bin/evil"), v3}, {v2, v2}} {
		w.hostile.Input(func(now clock.Instant) {
			w.hostile.cell.Do(now, func() {
				host := w.hostile.cell.Host()
				r, _ := host.Store().Get([]byte("spread.web"))
				failure := schema.RolloutFailure{Dots: r.DotDigest(), Digest: spec.InstanceDigest(), Cell: 99, Reason: "lie"}
				host.Publish(schema.RolloutKey("web", schema.RolloutGood), c.good)
				host.Publish(schema.RolloutKey("web", schema.RolloutFailed), schema.AppendRolloutFailure(nil, failure))
			})
		})

		w.runs(c.want, w.honest...)
	}
}

func TestHostileMemberCannotDeleteAVolume(t *testing.T) {
	t.Parallel()
	w := newTrustWorld(t)
	raw, _ := workload.Encode(&w.spec)
	w.declare("stateful.db", raw)
	w.await("ok")
	w.declare("stateful.db", nil)
	w.await("unused")
	var key string
	w.hostile.Command(cell.Request{Code: api.CodeVolume, Payload: []byte(`{"name":"db-0","remove":true}`)},
		func(r cell.Response) { key, _, _ = strings.Cut(r.Text, ":") })
	w.put(w.hostile, trusttest.Sign(trustStoreOf(w.hostile), "web", key, []byte("removed")))
	w.forge(key, []byte("removed"))
	if w.pass(time.Minute); len(w.status().Volumes[0].Replicas) != 3 {
		t.Fatalf("%+v", w.status().Volumes)
	}

	w.alarms("unsigned change of " + key)
	w.declare(key, []byte("removed"))
	w.pass(2 * time.Minute)
	w.await("absent")
}

func TestHostileMemberCannotForgeRecordsOfOtherCells(t *testing.T) {
	t.Parallel()
	w := newTrustWorld(t)
	w.runs(w.declare("spread.web", Spec(4, "/bin/v1")).Value, w.honest...)
	victim := w.honest[1]
	victim.Pause() // so that it cannot repair anything

	entry := func(key string) crdt.Entry {
		r, _ := w.nodes[0].cell.Store().Get([]byte(key))
		return crdt.NewRegister(0, r.Name(), r.Entries()).SignedEntry()
	}

	for _, key := range []string{schema.ContactKey(victim.ID()), victim.EndpointKey("spread.web")} {
		before := entry(key)
		w.forge(key, nil)
		w.send(wire.Record{Name: []byte(key), Context: w.future()})
		w.forgeSigned(key, []byte("forged"), slices.Concat([]byte{1}, before.Proof[1:]))
		if !bytes.Equal(entry(key).Value, before.Value) {
			t.Errorf("%s was changed", key)
		}
	}

	w.alarms("forged")
}

func TestOnlyAdmittedCellsGetWorkAndAFreezeStopsOnlyNewRevisions(t *testing.T) {
	t.Parallel()
	w := newTrustWorld(t)
	v1 := w.declare("spread.web", Spec(5, "/bin/v1"), func(s *trust.Statement) { s.Freeze = 1 }).Value
	w.declare(trust.SubjectFreeze, []byte("frozen"))
	v2 := trusttest.Sign(trustStoreOf(w.hostile), "web", "spread.web", deployedSpec(5))
	joiner := w.AddNode()
	joiner.Boot()
	w.pass(5 * time.Second)
	admission := trust.PrefixAdmit + joiner.ID().String()
	w.put(w.hostile, v2, trusttest.Sign(trustStoreOf(w.hostile), "evil", admission, []byte("admitted")))
	joiner.Connect(w.hostile)
	w.runs(v1, w.honest...)
	if m, known := w.nodes[0].cell.Host().Member(joiner.ID()); !known || m.InService || len(joiner.Running()) > 0 {
		t.Fatalf("%+v runs %v", m, joiner.Running())
	}

	w.alarms("not admitted", "frozen")
	w.declare(admission, []byte("admitted"))
	w.runs(v1, joiner)
	w.declare(trust.SubjectFreeze, nil)
	w.runs(v2.Value, w.nodes...)
}

func TestConcurrentSignedEditsConflict(t *testing.T) {
	t.Parallel()
	w := newTrustWorld(t)
	w.runs(w.declare("spread.web", Spec(4, "/bin/v1")).Value, w.nodes...)
	w.Partition(func(i int) int { return i / 2 })
	w.put(w.nodes[2], trusttest.Sign(trustStoreOf(w.nodes[2]), "admin", "spread.web", Spec(4, "/bin/b"),
		func(s *trust.Statement) { s.Cell = 2 }))
	w.declare("spread.web", Spec(4, "/bin/a1"))
	w.declare("spread.web", Spec(4, "/bin/a2"))
	w.Heal()
	if w.pass(2 * time.Minute); len(w.status().Conflicts) != 1 {
		t.Fatalf("%+v", w.status().Workloads)
	}

	w.runs(w.declare("spread.web", Spec(4, "/bin/c")).Value, w.nodes...)
}

func TestOnlyAnAdminRevokesACell(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := newTrustWorld(t)
	spec := w.declare("spread.web", Spec(3, "/bin/v1")).Value
	revoke := func(from, target *Node, signer string) {
		s := trusttest.Sign(trustStoreOf(from), signer, trust.PrefixRevoke+target.ID().String(), []byte("revoked"))
		if signer == "admin" {
			payload, _ := json.Marshal(api.RevokeRequest{Cell: target.ID().String(), Authorization: s.Encode()})
			callJSON[api.RevokeReply](t, from, cell.Request{Code: api.CodeRevoke, Payload: payload})
		} else {
			writeRevocation(from, target.ID(), nil)
			writeRevocation(from, target.ID(), s.Encode())
		}

		w.pass(time.Minute)
	}

	victim, offline := w.honest[1], w.honest[2]
	revoke(w.hostile, victim, "web")
	w.alarms("revocation")
	offline.PowerOff()
	revoke(w.nodes[0], w.hostile, "admin")
	offline.Boot()
	w.runs(spec, w.honest...)

	for _, n := range w.honest {
		if k := n.cell.Membership(); k.Revoked(victim.ID()) || !k.Revoked(w.hostile.ID()) || n.cell.AliveCount() != 3 {
			t.Errorf("n%d has the wrong members: %d are alive", n.Index, n.cell.AliveCount())
		}
	}
}

func TestCellWithAnotherRootTakesNoFailover(t *testing.T) {
	t.Parallel()
	w := newTrustWorld(t)
	w.declare("spread.web", Spec(3, "/bin/v1"))
	w.pass(time.Minute)
	idle := slices.IndexFunc(w.nodes, func(n *Node) bool { return len(n.Running()) == 0 })

	for i, n := range w.nodes {
		if i != idle {
			n.Input(func(now clock.Instant) {
				n.cell.Do(now, func() { n.cell.Authority().SetPin(trusttest.Key("replacement"), nil) })
			})
		}
	}

	w.pass(time.Second)
	w.nodes[1+idle%3].PowerOff()
	w.pass(time.Minute)
	if got := w.nodes[idle].Running(); len(got) > 0 {
		t.Errorf("the cell with the old root runs %v", got)
	}

	w.alarms("another root key")
}

// `colloid trust recover` pins one host after the other, and no alarm may outlast it.
func TestOtherRootIsNoticedAndForgottenPromptly(t *testing.T) {
	t.Parallel()
	w := newTrustWorld(t)
	w.pass(time.Minute)

	pin := func(n *Node) {
		n.Input(func(now clock.Instant) {
			n.cell.Do(now, func() { n.cell.Authority().SetPin(trusttest.Key("replacement"), nil) })
		})
		w.pass(2 * time.Second)
	}
	expectOutlier := func(outlier *Node) {
		t.Helper()
		for _, observer := range w.nodes {
			for _, n := range w.nodes {
				got := observer.cell.Authority().FollowsOtherRoot(n.ID())
				if got != (n == outlier) {
					t.Errorf("n%d says that n%d follows another root: %v", observer.Index, n.Index, got)
				}
			}
		}
	}

	for _, n := range w.nodes[1:] {
		pin(n)
	}
	expectOutlier(w.nodes[0])

	pin(w.nodes[0])
	expectOutlier(nil)
}

func TestOnlyAnAdminDrainsOrLabelsACell(t *testing.T) {
	w := newTrustWorld(t)
	victim := w.nodes[1].ID()
	expect := func(want bool) {
		t.Helper()
		w.pass(10 * time.Second)
		for _, n := range w.honest {
			m, _ := n.cell.Host().Member(victim)
			if m.Drained != want || slices.Contains(m.Contact.Labels, [2]string{"disk", "ssd"}) != want {
				t.Fatalf("cell %v sees drained=%v and the labels %v", n.ID(), m.Drained, m.Contact.Labels)
			}
		}
	}

	w.forge(schema.DrainKey(victim), []byte("drain"))
	w.forge(schema.LabelsKey(victim), []byte("disk=ssd"))
	expect(false)

	w.declare(schema.DrainKey(victim), []byte("drain"))
	w.declare(schema.LabelsKey(victim), []byte("disk=ssd"))
	expect(true)

	w.declare(schema.DrainKey(victim), nil)
	w.declare(schema.LabelsKey(victim), nil)
	expect(false)
}

func TestDeletedWorkloadsLeaveASignedStore(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := newTrustWorld(t)
	spec := w.declare("spread.web", Spec(4, "/bin/v1")).Value
	statements := func(n *Node) (count int) {
		n.cell.Store().Walk(schema.PrefixTrust, func(crdt.Register) bool { count++; return true })
		return count
	}
	view := func() trust.View { return callJSON[trust.View](t, w.nodes[0], cell.Request{Code: api.CodeTrust}) }
	before := statements(w.nodes[0])

	var deleted []*trust.Statement
	for i := range 10 {
		deleted = append(deleted, w.declare(fmt.Sprint("spread.old-", i), spec, func(s *trust.Statement) { s.Cell = 2 }))
	}
	w.pass(time.Minute)
	w.honest[1].PowerOff()
	for _, s := range deleted {
		deletion := trusttest.Sign(trustStoreOf(w.nodes[0]), "admin", s.Subject, nil)
		write := api.WriteRequest{Key: s.Subject, Value: deletion.Encode()}
		w.nodes[0].Command(cell.Request{Code: api.CodeSignedWrite, Payload: write.Append(nil)}, func(cell.Response) {})
		w.pass(time.Second)
	}

	w.pass(trust.SettleTime + time.Minute)
	if view().Settled {
		t.Fatal("deletions may be dropped before they have reached a cell")
	}

	w.honest[1].Boot()
	w.pass(trust.SettleTime + 2*time.Minute)
	settled := view()
	if !settled.Settled {
		t.Fatal("deletions may never be dropped")
	}
	for _, r := range settled.Compact(trust.Operator{Role: trust.RoleAdmin}, 100) {
		w.declare("", nil, r.Fill)
	}

	w.pass(2 * time.Minute)
	w.put(w.hostile, deleted...)
	w.honest[2].PowerOff()
	w.honest[2].Boot()
	w.runs(spec, w.honest...)

	for _, n := range w.honest {
		if got := statements(n); got != before+1 {
			t.Errorf("n%d stores %d statements, want %d", n.Index, got, before+1)
		}
		n.cell.Host().Store().Walk("", func(r crdt.Register) bool {
			// Each cell frees the tombstones of its own keys in batches.
			if bytes.Contains(r.Name(), []byte("old-")) && !r.Signed() {
				t.Errorf("n%d still has %s", n.Index, r.Name())
			}
			return true
		})
	}
}

func TestOnlyAnAdminForgetsACell(t *testing.T) {
	t.Parallel()
	w := newTrustWorld(t)
	victim := w.honest[2]
	expect := func(when string, want schema.MemberState) {
		t.Helper()
		w.pass(2 * time.Minute)
		for _, n := range w.honest[:2] {
			if m, _ := n.cell.Host().Member(victim.ID()); m.State != want {
				t.Fatalf("%s, n%d sees the cell as %v, want %v", when, n.Index, m.State, want)
			}
		}
	}
	claimGone := func() {
		host, key := w.hostile.cell.Host(), schema.StatusKey(victim.ID())
		value, _ := host.Value(key)
		status, _ := schema.ParseCellStatus(value)
		status.MemberState, status.Claimants = schema.Gone, []wire.CellID{w.hostile.ID()}
		w.hostile.Input(func(now clock.Instant) {
			w.hostile.cell.Do(now, func() { host.Publish(key, schema.AppendCellStatus(nil, status)) })
		})
	}

	claimGone()
	expect("while it runs", schema.Alive)
	victim.PowerOff()
	claimGone()
	expect("without a signature", schema.Dead)

	var refusal cell.Response
	forget := cell.Request{Code: api.CodeForget, Payload: binary.BigEndian.AppendUint64(nil, uint64(victim.ID()))}
	w.nodes[0].Command(forget, func(r cell.Response) { refusal = r })
	w.declare(trust.PrefixForget+victim.ID().String(), []byte(refusal.Text))
	expect("with a signature", schema.Gone)
	w.honest[1].PowerOff()
	w.honest[1].Boot()
	expect("after a restart", schema.Gone)

	victim.Boot()
	expect("after its return", schema.Alive)
	victim.PowerOff()
	claimGone()
	expect("with the old signature", schema.Dead)
}

func TestHostThatMissedTheClusterFileRaisesAnAlarm(t *testing.T) {
	t.Parallel()
	w := newTrustWorld(t)
	apply := func(revision uint64, nodes ...*Node) {
		for _, n := range nodes {
			n.Input(func(now clock.Instant) {
				n.cell.Do(now, func() { n.cell.Authority().SetFileRevision(trust.ID(w.cluster).String(), revision) })
			})
		}
		w.pass(3 * time.Minute)
	}

	apply(1, w.nodes...)
	apply(2, w.honest...)
	w.alarms("has missed revision 2")

	apply(2, w.nodes...)
	if got := fmt.Sprint(w.status().Alarms); strings.Contains(got, "missed") {
		t.Error(got)
	}
}

// A workload that was deleted before the cluster required signatures leaves a tombstone, which the cells go on exchanging.
func TestTombstoneOfAnAbsentWorkloadRaisesNoAlarm(t *testing.T) {
	t.Parallel()
	w := newTrustWorld(t)
	w.forge("spread.former", nil)
	w.pass(5 * time.Second)
	if status := w.status(); status.HasAlarm(api.AlarmTrustChangeUnsigned) {
		t.Errorf("alarms: %v", status.Alarms)
	}

	w.declare("spread.web", Spec(4, "/bin/v1"))
	w.forge("spread.web", nil)
	w.pass(5 * time.Second)
	w.alarms("unsigned change of spread.web")
}
