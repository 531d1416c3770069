package sim

// The tests in this file check that what a stolen member has left behind ends with its revocation.

import (
	"cmp"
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
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/cell/membership"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
	"colloid.net/test/sim/identitytest"
)

// sendClaims makes a member tell other cells that the given dots of a key are superseded.
func sendClaims(from *Node, key string, claims []wire.Dot, to ...*Node) {
	slices.SortFunc(claims, func(a, b wire.Dot) int { return cmp.Compare(a.Actor, b.Actor) })
	record := wire.Record{KeyHash: from.cell.Store().Hash([]byte(key)), Name: []byte(key)}
	for _, claim := range claims {
		record.Context = wire.AppendDot(record.Context, claim)
	}

	on(from, func() {
		for _, n := range to {
			from.cell.Host().Send(n.ID(), wire.TypeAEState, wire.AppendStateRecord(nil, &record))
		}
	})
}

// lastDot returns the last dot of the incarnation that lies the given distance beyond a cell's contact.
func lastDot(observer *Node, id wire.CellID, distance uint32) wire.Dot {
	contact := wire.DotAt(storedEntry(observer, schema.ContactKey(id)))
	return wire.Dot{Actor: id, Sequence: uint64(contact.Incarnation()+distance+1)<<wire.CounterBits - 1}
}

func incarnationOf(n *Node) uint32 { return uint32(n.cell.Store().OwnSequence() >> wire.CounterBits) }

// The member claims ever later writes of the other cells, until they stop moving to new incarnations.
func TestForgedClaimsBlockNoWriteAfterTheRevocation(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 4})
	run(t, w, 15*time.Second)
	stolen, honest := w.Node(3), w.Nodes()[:3]
	for range 150 {
		for _, n := range honest {
			sendClaims(stolen, "spread.far", []wire.Dot{{Actor: n.ID(), Sequence: 1<<64 - 2}}, honest...)
			sendClaims(stolen, "spread.near", []wire.Dot{lastDot(stolen, n.ID(), 512)}, honest...)
		}
		w.Run(200 * time.Millisecond)
	}

	for _, n := range honest {
		stolen.cell.Store().RaiseStable(wire.AppendDot(nil, lastDot(stolen, n.ID(), 512)))
	}

	until(t, w, 5*time.Minute, "the vector to spread", func() bool {
		return honest[0].cell.Store().Stable(honest[1].ID()) > honest[1].cell.Store().OwnSequence()
	})

	callJSON[api.RevokeReply](t, honest[0], revokeRequest(stolen))
	token := defaultToken(t, honest[0])
	w.Run(time.Second)
	for i, n := range honest {
		for _, key := range []string{"spread.far", "spread.near", "spread.untouched"} {
			spec := Spec(0, fmt.Sprint("/bin/", i))
			n.Set(key, spec, api.ExpectAny, nil)
			w.Run(time.Second)
			for _, reader := range honest {
				if entries, got := value(reader, key); entries != 1 || got != string(spec) {
					t.Fatalf("n%d lacks the write of n%d to %s", reader.Index, n.Index, key)
				}
			}
		}
	}

	until(t, w, 2*time.Minute, "agreement", func() bool { return agree(honest...) })
	if !joinWith(t, bootedNode(w), honest[1], token) {
		t.Error("the token that was printed after the revocation does not work")
	}

	before := incarnationOf(honest[1])
	honest[1].Kill()
	honest[1].Boot()
	if w.Run(2 * time.Minute); incarnationOf(honest[1]) != before+1 {
		t.Errorf("a restart moved the incarnation from %d to %d", before, incarnationOf(honest[1]))
	}
}

// Made-up identities fill the store's memory with values of keys that honest cells use.
func TestValuesOfMadeUpWritersGoAfterTheRevocation(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3, KeysMax: 1000})
	run(t, w, 15*time.Second)
	stolen, honest := w.Node(2), w.Nodes()[:2]
	spec, junk := Spec(0, "/bin/a"), make([]byte, wire.ValueMax)
	const keys = 200

	for i := range keys {
		honest[0].Set(fmt.Sprint("spread.w", i), spec, api.ExpectAny, nil)
		w.Run(20 * time.Millisecond)
	}

	stolen.PowerOff()
	for i := range keys {
		key := fmt.Sprint("spread.w", i)
		record := wire.Record{KeyHash: honest[0].cell.Store().Hash([]byte(key)), Name: []byte(key)}
		for id := wire.CellID(1000); id < 1150; id++ {
			dot := wire.Dot{Actor: id, Sequence: 1}
			proof := proofBy(identitytest.Identity(id), w.cluster, key, dot, junk)
			record.Entries = wire.AppendSignedEntry(record.Entries, dot, junk, proof)
			record.Context = wire.AppendDot(record.Context, dot)
			record.EntryCount++
		}

		for _, n := range honest {
			n.cell.Store().Merge(&record) // gossiping 16 MB would make the test slow
		}
	}

	if !honest[0].cell.Store().Degraded() {
		t.Fatal("the store is not full")
	}

	callJSON[api.RevokeReply](t, honest[0], revokeRequest(stolen))
	until(t, w, 3*time.Minute, "the junk to go", func() bool { return agree(honest...) && !honest[0].cell.Store().Degraded() })
	if entries, got := value(honest[1], "spread.w0"); entries != 1 || got != string(spec) {
		t.Errorf("the key has %d values", entries)
	}
}

// A flood of keeps displaces older ones, but not one through which a cell is a member.
func TestKeepsCannotExhaustMemory(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3, KeysMax: 1000})
	run(t, w, 15*time.Second)
	n, kept := w.Node(1), w.Node(2)
	callJSON[api.RevokeReply](t, n, revokeRequest(w.Node(0), kept))
	w.Node(0).PowerOff()
	kept.PowerOff()
	run(t, w, time.Minute)

	self, generation := n.disk.identity.Public(), uint32(0)
	for range 5 {
		on(n, func() {
			for range membership.RecordsReserved / 4 {
				generation++
				keep := binary.BigEndian.AppendUint32(append([]byte{3}, self[:]...), generation)
				n.cell.Host().Publish(schema.MemberKey(n.ID(), keep), keep)
			}
		})
	}

	if stored := n.cell.Store().Len(); stored > membership.RecordsReserved {
		t.Errorf("the store holds %d keys", stored)
	}
	if !n.cell.Membership().Allowed(kept.disk.identity.Public()) {
		t.Error("the kept cell was expelled")
	}
}

func TestRevocationExpelsIdentitiesThatJoinedWithTheStolenToken(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 1})
	founder := w.Node(0)
	join := func(seed *Node, token string) *Node {
		n := bootedNode(w)
		if !joinWith(t, n, seed, token) {
			t.Fatal("cannot join")
		}
		run(t, w, 5*time.Second)
		return n
	}

	earlier := join(founder, defaultToken(t, founder))
	stolen := join(founder, defaultToken(t, founder))
	madeUp := []*Node{join(founder, defaultToken(t, stolen)), join(earlier, defaultToken(t, stolen))}
	madeUp = append(madeUp, join(madeUp[0], defaultToken(t, stolen)))
	later := join(madeUp[1], defaultToken(t, founder))

	payload, _ := json.Marshal(api.RevokeRequest{Cell: stolen.ID().String(), Preview: true})
	listed := callJSON[api.RevokeReply](t, founder, cell.Request{Code: api.CodeRevoke, Payload: payload}).Dependents
	if len(listed) != 4 || slices.Contains(listed, earlier.ID().String()) {
		t.Errorf("the operator must choose among %v", listed)
	}

	callJSON[api.RevokeReply](t, founder, revokeRequest(stolen, later))
	founder.Set("spread.later", Spec(0, "/bin/a"), api.ExpectAny, nil)
	w.Run(time.Minute)
	if !agree(founder, earlier, later) {
		t.Errorf("the honest cells disagree: %s", w.describe())
	}

	for _, n := range madeUp {
		if entries, _ := value(n, "spread.later"); entries > 0 {
			t.Errorf("n%d has obtained the later workload", n.Index)
		}
	}
}

// The revoked cell tells a restored one that the revoking cell was revoked. The restored cell then refuses the real
// revocation, so the others must not let it have anything to pass on.
func TestMisledCellIsSentNothing(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 4})
	run(t, w, 15*time.Second)
	writer, revoker, restored, stolen := w.Node(0), w.Node(1), w.Node(2), w.Node(3)
	backup := restored.disk.clone()
	stolen.PowerOff()
	callJSON[api.RevokeReply](t, revoker, revokeRequest(stolen))
	run(t, w, time.Minute)
	restored.Kill()
	restored.disk.restore(backup)
	w.Partition(func(i int) int { return i / 2 })
	restored.Boot()
	brief(stolen, restored, revocationOf(revoker.ID()))
	if w.Run(time.Second); !restored.cell.Membership().Revoked(revoker.ID()) {
		t.Fatal("the restored cell was not misled")
	}

	w.Unite()
	writer.Set("spread.later", Spec(0, "/bin/a"), api.ExpectAny, nil)
	w.Run(10 * time.Minute)
	restored.cell.Store().Walk("spread.later", func(crdt.Register) bool {
		t.Error("the misled cell has the later workload")
		return false
	})
	if !strings.Contains(fmt.Sprint(warnings(writer, "critical")), restored.ID().String()+" refuses the revocation") {
		t.Error("no alarm names the misled cell")
	}
}

// A member can revoke an identity of its own at a cell that has yet to learn of the member's revocation. The other
// cells refuse that record, which must not separate the honest cells.
func TestLateRevocationOfARevokedCellSeparatesNoCells(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 4})
	run(t, w, 15*time.Second)
	stolen, unaware := w.Node(3), w.Node(2)
	makeUp(stolen, 101, unaware)
	w.Partition(func(i int) int { return i / 2 })
	callJSON[api.RevokeReply](t, w.Node(0), revokeRequest(stolen))
	writeRevocation(stolen, 101, nil)
	w.Run(time.Second)
	w.Unite()
	unaware.Set("spread.a", Spec(0, "/bin/a"), api.ExpectAny, nil)
	until(t, w, 10*time.Minute, "the write of the unaware cell", func() bool {
		entries, _ := value(w.Node(0), "spread.a")
		return entries == 1
	})
}

// Two cells revoke each other across a partition. The cell that sides with the stolen one must not connect the two sides.
func TestOppositeRevocationsLeaveNoBridge(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 5})
	run(t, w, 15*time.Second)
	honest, revoker, stolen, misled := w.Nodes()[:3], w.Node(1), w.Node(3), w.Node(4)
	w.Partition(func(i int) int { return i / 3 })

	reply := callJSON[api.RevokeReply](t, revoker, revokeRequest(stolen))
	if !slices.Contains(reply.Unconfirmed, misled.ID().String()) {
		t.Errorf("unconfirmed: %v", reply.Unconfirmed)
	}

	callJSON[api.RevokeReply](t, stolen, revokeRequest(revoker))
	w.Run(time.Second)
	w.Unite()
	w.Run(45 * time.Second)
	honest[0].Set("spread.later", Spec(0, "/bin/a"), api.ExpectAny, nil)
	stolen.Set("spread.evil", Spec(0, "/bin/a"), api.ExpectAny, nil)
	if !strings.Contains(fmt.Sprint(warnings(honest[0], "critical")), misled.ID().String()+" refuses") {
		t.Errorf("alarms: %q", warnings(honest[0], "critical"))
	}

	w.Run(10 * time.Minute)
	if entries, _ := value(stolen, "spread.later"); entries > 0 {
		t.Error("the revoked cell has a later workload")
	}
	if entries, _ := value(honest[0], "spread.evil"); entries > 0 {
		t.Error("the revoked cell has applied a workload")
	}
	if got := callJSON[api.RevokeReply](t, revoker, revokeRequest(stolen)).Unconfirmed; !slices.Equal(got, []string{misled.ID().String()}) {
		t.Errorf("unconfirmed: %v", got)
	}

	callJSON[api.RevokeReply](t, honest[0], revokeRequest(misled))
	until(t, w, time.Minute, "agreement", func() bool { return agree(honest...) })
	run(t, w, 5*time.Second) // until every cell has withdrawn its alarm
	for _, n := range honest {
		if texts := warnings(n, "critical"); len(texts) > 0 {
			t.Errorf("n%d: %q", n.Index, texts)
		}
	}
}

// One side of a partition revokes a cell while the other removes the admin who signs that.
func TestCellThatCannotVerifyARevocationIsSentNothing(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := newTrustWorld(t)
	revoker, apart := w.honest[0], w.honest[2]
	revoke := func(n *Node, signer string) {
		s := trusttest.Sign(trustStoreOf(n), signer, trust.PrefixRevoke+w.hostile.ID().String(), []byte("revoked"))
		payload, _ := json.Marshal(api.RevokeRequest{Cell: w.hostile.ID().String(), Authorization: s.Encode()})
		callJSON[api.RevokeReply](t, n, cell.Request{Code: api.CodeRevoke, Payload: payload})
	}

	w.Partition(func(i int) int { return i / 2 })
	revoke(revoker, "admin")
	w.put(apart, trusttest.Roster("root", trust.ID(w.cluster), 2, "web")...)
	for _, n := range w.nodes {
		w.put(apart, trusttest.Sign(trustStoreOf(apart), "admin", trust.PrefixAdmit+n.ID().String(), []byte("admitted")))
	}

	w.Unite()
	w.Run(time.Minute)
	on(revoker, func() { revoker.cell.Host().Publish("kv.web.later", []byte("secret")) })
	w.Run(10 * time.Minute)
	if entries, _ := value(w.hostile, "kv.web.later"); entries > 0 {
		t.Error("the revoked cell has a later write")
	}

	for _, n := range []*Node{revoker, apart} {
		if texts := warnings(n, "critical"); !strings.Contains(fmt.Sprint(texts), "colloid cells revoke "+w.hostile.ID().String()) {
			t.Errorf("n%d does not show the remedy: %q", n.Index, texts)
		}
	}

	revoke(apart, "admin")
	until(t, w.World, 10*time.Minute, "agreement", func() bool { return agree(w.honest...) })
	run(t, w.World, 5*time.Second) // until every cell has withdrawn its alarm
	if texts := fmt.Sprint(warnings(revoker, "critical"), warnings(apart, "critical")); strings.Contains(texts, "revocation") {
		t.Errorf("alarms: %s", texts)
	}
}
