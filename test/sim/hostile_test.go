package sim

// The tests in this file are played by a stolen member, which runs the real code and misuses its keys.

import (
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
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
	"colloid.net/test/sim/identitytest"
)

// speaker returns a scripted peer that has the given identity and a session with n.
func speaker(self identity.Identity, n *Node) *identitytest.Speaker {
	return identitytest.NewSpeaker(n.instant(), self, n.disk.cluster.Key, n.disk.identity.Public(), n.cell.Sessions())
}

// proofBy signs a write in the form that its key needs.
func proofBy(writer identity.Identity, cluster uint64, key string, dot wire.Dot, value []byte) []byte {
	records := identity.Records{Identity: writer, Cluster: cluster}
	if schema.RequiresSignature([]byte(key)) {
		return records.Proof([]byte(key), dot, value)
	}
	return records.WriterProof([]byte(key), dot, value)
}

// on calls f as one input of n's cell.
func on(n *Node, f func()) {
	n.Input(func(now clock.Instant) { n.cell.Do(now, f) })
}

// Neither a restored backup, a reverted disk nor a clone repeats a session index and counter, and none of them
// produces a key stream that was used before.
func TestRestoresAndClonesRepeatNoKeyAndNonce(t *testing.T) {
	t.Parallel()
	w := New(Options{Seed: 1, Cells: 3, Ed25519: true})
	type nonce struct {
		sender          wire.CellID
		indexAndCounter [8]byte
	}

	nonces, keyStreams := map[nonce]bool{}, map[[8]byte]bool{}
	w.network.tap = func(_, _ *Node, datagram []byte) {
		header, payload, trailer, err := wire.ParseHeader(datagram)
		if err != nil || header.Type.Plain() {
			return
		}

		used := nonce{header.Sender, [8]byte(trailer[16:])}
		if nonces[used] {
			t.Fatalf("cell %v used %x twice", used.sender, used.indexAndCounter)
		}

		nonces[used] = true
		// A PONG starts with the zeros of an IPv4-mapped address, so its ciphertext shows the key stream.
		if header.Type == wire.TypePong {
			if keyStreams[[8]byte(payload)] {
				t.Fatalf("cell %v used the key stream %x twice", header.Sender, payload[:8])
			}
			keyStreams[[8]byte(payload)] = true
		}
	}
	if err := w.Form(time.Minute); err != nil {
		t.Fatal(err)
	}

	run(t, w, 15*time.Second)
	n := w.Node(1)
	backup := n.disk.clone()
	for range 3 {
		n.Kill()
		n.disk.restore(backup)
		n.Boot()
		until(t, w, 20*time.Second, "the restored cell to be active", func() bool { return phases(w) == 3 })
		run(t, w, 20*time.Second)
	}

	n.PowerOff()
	for range 2 {
		clone := w.AddNode()
		clone.disk.restore(backup)
		clone.Boot()
	}

	w.Run(30 * time.Second)
	if len(keyStreams) < 100 {
		t.Fatalf("only %d PONGs were captured", len(keyStreams))
	}
}

// A member that sends in its peers' names, with their session indexes and the highest counter, has no effect. That
// includes votes and heartbeats.
func TestMemberCannotSpeakForAnother(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 4, Ed25519: true})
	run(t, w, 15*time.Second)
	stolen, honest, deaths := w.Node(3), w.Nodes()[:3], countDeaths(w)
	indexes := map[[2]*Node][]byte{}

	w.network.tap = func(from, to *Node, datagram []byte) {
		if !wire.Type(datagram[1]).Plain() {
			indexes[[2]*Node{from, to}] = slices.Clone(datagram[len(datagram)-8:][:4])
		}
	}

	run(t, w, 15*time.Second)
	kinds := []wire.Type{wire.TypePing, wire.TypeVolume, wire.TypeGatewayClaim, wire.TypeDelta, wire.TypeLeave}
	for _, to := range honest {
		liar, before := speaker(stolen.disk.identity, to), metricOf(t, to, "colloid_datagrams_unsealed_total")
		for _, victim := range slices.DeleteFunc(slices.Clone(honest), func(n *Node) bool { return n == to }) {
			for _, kind := range kinds {
				datagram := liar.Seal(wire.Header{Type: kind, Sender: victim.ID()}, make([]byte, wire.PingSize))
				w.network.schedule(victim.Index, victim.Address, to, datagram)
				copy(datagram[len(datagram)-8:], binary.BigEndian.AppendUint32(indexes[[2]*Node{victim, to}], 1<<31-1))
				w.network.schedule(victim.Index, victim.Address, to, datagram)
			}
		}

		run(t, w, 100*time.Millisecond)
		if dropped := metricOf(t, to, "colloid_datagrams_unsealed_total") - before; int(dropped) < 4*len(kinds) {
			t.Errorf("n%d dropped only %v datagrams", to.Index, dropped)
		}
	}

	// A new handshake would repair a session whose replay window has moved, so look at the datagrams that are dropped.
	before := metricOf(t, honest[0], "colloid_datagrams_unsealed_total")
	run(t, w, time.Minute)
	if dropped := metricOf(t, honest[0], "colloid_datagrams_unsealed_total") - before; dropped > 0 {
		t.Errorf("n0 dropped %v authentic datagrams afterwards", dropped)
	}
	if len(*deaths) > 0 || !agree(w.Nodes()...) {
		t.Errorf("declared dead: %v; %s", *deaths, w.describe())
	}
}

// makeUp lets a member admit an identity of its own making, which announces itself to another cell.
func makeUp(maker *Node, id wire.CellID, to *Node) {
	on(maker, func() { maker.cell.Membership().Admit(identitytest.Identity(id).Public()) })
	maker.world.Run(200 * time.Millisecond)
	contact := schema.AppendCellContact(nil, schema.CellContact{Candidates: []schema.Candidate{{Address: maker.Address}}})
	sendAs(id, maker, to, schema.ContactKey(id), contact)
}

// sendAs writes a key as a made-up identity to a cell, from the address of its maker.
func sendAs(id wire.CellID, maker, to *Node, key string, value []byte) {
	self, dot := identitytest.Identity(id), wire.Dot{Actor: id, Sequence: 1<<wire.CounterBits + uint64(maker.world.now)}
	record := wire.Record{
		KeyHash: to.cell.Store().Hash([]byte(key)), Name: []byte(key), EntryCount: 1, Context: wire.AppendDot(nil, dot),
		Entries: wire.AppendSignedEntry(nil, dot, value, proofBy(self, maker.world.cluster, key, dot, value)),
	}
	datagram := speaker(self, to).Seal(wire.Header{Type: wire.TypeDelta, Sender: id}, wire.AppendDelta(nil, &record))
	maker.world.network.schedule(maker.Index, maker.Address, to, datagram)
	maker.world.Run(200 * time.Millisecond)
}

func revocationOf(target wire.CellID) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{2}, uint64(target)), make([]byte, 9)...)
}

func TestOneRevocationExpelsMadeUpIdentities(t *testing.T) {
	t.Parallel()
	for _, founder := range []bool{false, true} {
		w := form(t, Options{Seed: 1, Cells: 4})
		run(t, w, 15*time.Second)
		stolen, honest := w.Node(3), w.Nodes()[:3]
		if founder {
			stolen, honest = w.Node(0), w.Nodes()[1:]
		}

		madeUp := []wire.CellID{101, 102, 103, 104}
		for _, id := range madeUp[:3] {
			makeUp(stolen, id, honest[1])
		}

		grandchild := stolen.cell.Membership().Admission(identitytest.Identity(104).Public())
		sendAs(101, stolen, honest[1], schema.MemberKey(101, grandchild), grandchild)
		if !honest[0].cell.Membership().Allowed(identitytest.Identity(104).Public()) {
			t.Fatal("the made-up identities were not admitted")
		}

		callJSON[api.RevokeReply](t, honest[0], revokeRequest(stolen, honest[1:]...))
		run(t, w, time.Second)
		for _, id := range madeUp {
			for _, n := range honest {
				// Neither a write nor a revocation of an honest cell gets through.
				sendAs(id, stolen, n, schema.MemberKey(id, revocationOf(n.ID())), revocationOf(n.ID()))
				if m, _ := n.cell.Host().Member(id); m.InService || n.cell.Membership().Allowed(identitytest.Identity(id).Public()) {
					t.Errorf("founder %t: n%d still accepts %v", founder, n.Index, id)
				}
			}
		}

		until(t, w, time.Minute, "agreement", func() bool { return agree(honest...) })
		if late := bootedNode(w); !joinWith(t, late, honest[2], defaultToken(t, honest[2])) {
			t.Errorf("founder %t: cannot join after the revocation", founder)
		} else {
			until(t, w, time.Minute, "the joiner", func() bool { return agree(append(slices.Clone(honest), late)...) })
		}
	}
}

// An identity that revokes its own maker, through a cell that knows no better, does not survive the real revocation.
func TestMadeUpIdentityCannotInheritItsMakersPlace(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 4})
	run(t, w, 15*time.Second)
	stolen, unaware := w.Node(3), w.Node(2)
	makeUp(stolen, 101, unaware)
	w.Partition(func(i int) int { return i / 2 })
	callJSON[api.RevokeReply](t, w.Node(0), revokeRequest(stolen))
	sendAs(101, stolen, unaware, schema.MemberKey(101, revocationOf(stolen.ID())), revocationOf(stolen.ID()))
	w.Unite()
	run(t, w, 10*time.Minute)
	if unaware.cell.Membership().Allowed(identitytest.Identity(101).Public()) {
		t.Error("the made-up identity is a member")
	}
}

// A cell that missed a revocation gets it before any later write, so the revoked cell cannot read them there.
func TestRevokedCellObtainsNothingThroughAnUnawareCell(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(8) {
		w := form(t, Options{Seed: seed, Cells: 4})
		run(t, w, 15*time.Second)
		stolen, unaware := w.Node(3), w.Node(2)
		w.Partition(func(i int) int { return i / 2 })
		callJSON[api.RevokeReply](t, w.Node(0), revokeRequest(stolen))

		for i := range 100 {
			w.Node(0).Set(fmt.Sprint("spread.later", i), Spec(0, "/bin/a"), api.ExpectAny, nil)
			run(t, w, 20*time.Millisecond)
		}

		w.Unite()
		later := func(n *Node) (found bool) {
			n.cell.Store().Walk("spread.later", func(crdt.Register) bool { found = true; return false })
			return found
		}

		until(t, w, 10*time.Minute, "the later writes", func() bool { return later(unaware) })
		if !unaware.cell.Membership().Revoked(stolen.ID()) {
			t.Errorf("seed %d: a write overtook the revocation", seed)
		}
		if run(t, w, time.Minute); later(stolen) {
			t.Errorf("seed %d: the revoked cell has a later write", seed)
		}

		write := api.WriteRequest{Expect: api.ExpectAny, Key: "spread.a", Value: Spec(0, "/bin/a")}
		if r := respond(t, stolen, request(api.CodeSet, string(write.Append(nil)))); !strings.Contains(r.Text, "revoked") {
			t.Errorf("seed %d: apply on the revoked cell: %+v", seed, r)
		}
	}
}

// deliver sends a record from a member to other cells.
func deliver(from *Node, key string, dot wire.Dot, value, proof []byte, to ...*Node) {
	record := wire.Record{
		KeyHash: from.cell.Store().Hash([]byte(key)), Name: []byte(key), EntryCount: 1,
		Entries: wire.AppendSignedEntry(nil, dot, value, proof), Context: wire.AppendDot(nil, dot),
	}

	on(from, func() {
		for _, n := range to {
			from.cell.Host().Send(n.ID(), wire.TypeAEState, wire.AppendStateRecord(nil, &record))
		}
	})
}

func TestWritesAndFailureReportsNeedTheirAuthorsSignature(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 4, Ed25519: true})
	run(t, w, 15*time.Second)
	stolen, framed, victim, target := w.Node(3), w.Node(2), w.Node(1), w.Node(0)
	status := func(state schema.MemberState, claimants ...wire.CellID) []byte {
		return schema.AppendCellStatus(nil, schema.CellStatus{MemberState: state, Incarnation: 1 << 9 << 8, Claimants: claimants})
	}

	before, statusKey := target.cell.Store().Root(), schema.StatusKey(victim.ID())
	for name, forged := range map[string]struct {
		key   string
		value []byte
	}{
		"a workload":               {"spread.a", Spec(1, "/bin/a")},
		"a key of no known family": {"other.a", []byte("x")},
		"a failure report":         {statusKey, status(schema.Dead, framed.ID())},
		"a confirmation":           {statusKey, status(schema.Suspect, framed.ID(), stolen.ID())},
		"a report of good health":  {statusKey, status(schema.Alive, stolen.ID())},
	} {
		dot := wire.Dot{Actor: framed.ID(), Sequence: 1<<wire.CounterBits + 1000}
		proof := proofBy(stolen.disk.identity, w.cluster, forged.key, dot, forged.value)
		for _, proof := range [][]byte{nil, proof, slices.Concat(proof, proof)} {
			deliver(stolen, forged.key, dot, forged.value, proof, target)
		}
		if run(t, w, 100*time.Millisecond); target.cell.Store().Root() != before {
			t.Fatalf("%s was accepted", name)
		}
	}

	if texts := warnings(target, "critical"); len(texts) != 1 || !strings.Contains(texts[0], stolen.ID().String()) {
		t.Errorf("the alarm does not name the sender: %q", texts)
	}
}

// flood makes a member send count keys of several kinds to the given cells, signed by writer.
func flood(from *Node, writer identity.Identity, count int, to ...*Node) {
	own := schema.PrefixDeny + writer.Public().ID().String() + "."
	floodUnder([]string{"junk.", "spread.", "kv.none.", "volume.", "join.", own}, from, writer, count, to...)
}

func floodUnder(prefixes []string, from *Node, writer identity.Identity, count int, to ...*Node) {
	w, id := from.world, writer.Public().ID()
	for i := range count {
		prefix := prefixes[i%len(prefixes)]
		key, dot := fmt.Sprintf("%sk%v-%d", prefix, id, i), wire.Dot{Actor: id, Sequence: 2<<wire.CounterBits + uint64(i)}
		deliver(from, key, dot, []byte("junk"), proofBy(writer, w.cluster, key, dot, []byte("junk")), to...)
		if i%64 == 0 {
			w.Run(time.Millisecond)
		}
	}

	w.Run(time.Second)
}

func TestRevocationWorksInAFullStoreAndTheJunkGoes(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const keysMax = 1000
	w := form(t, Options{Seed: 1, Cells: 4, KeysMax: keysMax})
	run(t, w, 15*time.Second)
	stolen, honest := w.Node(0), w.Nodes()[1:]
	stolen.Set("spread.web", Spec(3, "/bin/a"), api.ExpectAny, nil)
	until(t, w, time.Minute, "3 replicas", func() bool { return running(w) == 3 })
	before := honest[0].cell.Store().Len()

	flood(stolen, stolen.disk.identity, 3*keysMax, honest...)
	if store := honest[0].cell.Store(); store.Degraded() || store.Written(stolen.ID()) > keysMax {
		t.Fatalf("one writer has stored %d keys", store.Written(stolen.ID()))
	}
	if texts := warnings(honest[0], "critical"); !strings.Contains(fmt.Sprint(texts), stolen.ID().String()+" has written more") {
		t.Errorf("no alarm names the writer: %q", texts)
	}

	for id := wire.CellID(101); id < 104; id++ {
		on(stolen, func() { stolen.cell.Membership().Admit(identitytest.Identity(id).Public()) })
		flood(stolen, identitytest.Identity(id), keysMax, honest...)
	}

	if !honest[0].cell.Store().Degraded() {
		t.Fatal("the made-up identities did not fill the store")
	}

	run(t, w, 15*time.Second)
	honest[2].Kill() // it must be able to boot from the full store
	reply := callJSON[api.RevokeReply](t, honest[0], revokeRequest(stolen, honest...))
	if !slices.Equal(reply.Workloads[:min(1, len(reply.Workloads))], []string{"spread.web"}) {
		t.Errorf("the reply lists the workloads %q", reply.Workloads)
	}

	run(t, w, time.Second)
	honest[2].Boot()
	until(t, w, 3*time.Minute, "the junk to go", func() bool { return agree(honest...) && honest[0].cell.Store().Len() < before+20 })
	honest[1].Set("spread.later", Spec(3, "/bin/b"), api.ExpectAny, nil)
	until(t, w, time.Minute, "both workloads on the honest cells", func() bool {
		return len(honest[0].Running())+len(honest[1].Running())+len(honest[2].Running()) == 6
	})
}

func TestPinnedRootRevocationWorksInAFullStore(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := newTrustWorld(t)
	spec := w.declare("spread.web", Spec(3, "/bin/v1")).Value
	guest := bootedNode(w.World)
	if !joinWith(t, guest, w.honest[1], defaultToken(t, w.hostile)) {
		t.Fatal("the stolen token does not work")
	}

	flood(w.hostile, w.hostile.disk.identity, 70000, w.honest[0])
	on(w.hostile, func() { w.hostile.cell.Membership().Admit(identitytest.Identity(101).Public()) })
	flood(w.hostile, identitytest.Identity(101), 66000, w.honest[0])
	if !w.honest[0].cell.Store().Degraded() {
		t.Fatal("the store is not full")
	}

	s := trusttest.Sign(trustStoreOf(w.honest[0]), "admin", trust.PrefixRevoke+w.hostile.ID().String(), []byte("revoked"))
	payload, _ := json.Marshal(api.RevokeRequest{Cell: w.hostile.ID().String(), Authorization: s.Encode()})
	callJSON[api.RevokeReply](t, w.honest[0], cell.Request{Code: api.CodeRevoke, Payload: payload})
	until(t, w.World, 3*time.Minute, "the junk to go", func() bool { return agree(w.honest...) && w.honest[0].cell.Store().Len() < 300 })
	w.runs(spec, w.honest...)

	w.declare("spread.later", Spec(0, "/bin/v2"))
	late := bootedNode(w.World)
	if !joinWith(t, late, w.honest[1], defaultToken(t, w.honest[1])) {
		t.Fatal("cannot join after the revocation")
	}

	w.pass(2 * time.Minute)
	for n, want := range map[*Node]bool{w.hostile: false, guest: false, late: true} {
		if _, got := n.cell.Host().Value("spread.later"); got != want {
			t.Errorf("n%d has the later workload: %t", n.Index, got)
		}
	}
}

// A member that claims ever later writes of a cell keeps it saving new incarnations, and one that reports it as gone
// keeps it booting.
func TestHarassedCellCanStillRevoke(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 15*time.Second)
	stolen, victim := w.Node(2), w.Node(0)
	victim.disk.latency = time.Second
	gone := schema.AppendCellStatus(nil, schema.CellStatus{MemberState: schema.Gone, Incarnation: 9 << 8, Claimants: []wire.CellID{stolen.ID()}})
	on(stolen, func() {
		stolen.cell.Host().Publish(schema.StatusKey(victim.ID()), gone)
	})
	name := []byte("spread.a")
	claim := wire.Record{
		KeyHash: stolen.cell.Store().Hash(name), Name: name,
		Context: wire.AppendDot(nil, wire.Dot{Actor: victim.ID(), Sequence: 50 << wire.CounterBits}),
	}

	datagram := speaker(stolen.disk.identity, victim).Seal(wire.Header{Type: wire.TypeAEState, Sender: stolen.ID()}, wire.AppendStateRecord(nil, &claim))
	w.network.schedule(stolen.Index, stolen.Address, victim, datagram)
	w.Run(100 * time.Millisecond)
	w.Isolate(victim)
	w.After(10*time.Second, w.Heal)
	if r := respond(t, victim, request(api.CodeTrust, "")); r.Status != api.OK { // the CLI asks this first
		t.Errorf("while %v: %s", victim.cell.Phase(), r.Text)
	}

	callJSON[api.RevokeReply](t, victim, revokeRequest(stolen))
	until(t, w, 2*time.Minute, "agreement", func() bool { return agree(victim, w.Node(1)) })
}

func TestJunkUnderTheNameOfAWorkloadGoes(t *testing.T) {
	t.Parallel()
	const keysMax = 1000
	w := form(t, Options{Seed: 1, Cells: 3, KeysMax: keysMax})
	run(t, w, 15*time.Second)
	stolen, honest := w.Node(2), w.Nodes()[:2]
	stolen.Set("spread.web", Spec(1, "/bin/a"), api.ExpectAny, nil)

	for _, writer := range []identity.Identity{stolen.disk.identity, identitytest.Identity(101), identitytest.Identity(102)} {
		floodUnder([]string{"kv.web.", "volume.web."}, stolen, writer, keysMax, honest...)
	}

	if honest[0].cell.Store().Degraded() {
		t.Error("keys that nobody admitted have filled the store")
	}

	callJSON[api.RevokeReply](t, honest[0], revokeRequest(stolen))
	until(t, w, 5*time.Minute, "the junk to go", func() bool { return agree(honest...) && honest[0].cell.Store().Len() < keysMax/2 })
	if entries, _ := value(honest[1], "spread.web"); entries != 1 {
		t.Error("the workload is gone")
	}
}

// With the reserve used up too, the cells that the operator keeps never see themselves or each other as expelled.
func TestKeepsFitIntoAFullStore(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 4, KeysMax: 1000})
	run(t, w, 15*time.Second)
	stolen, honest := w.Node(0), w.Nodes()[1:]
	for i := range membership.RecordsReserved + 100 {
		admission := stolen.cell.Membership().Admission(identitytest.Identity(1000 + i).Public())
		key, dot := schema.MemberKey(stolen.ID(), admission), wire.Dot{Actor: stolen.ID(), Sequence: 1 + uint64(i)}
		deliver(stolen, key, dot, admission, proofBy(stolen.disk.identity, w.cluster, key, dot, admission), honest...)
		if i%64 == 0 {
			w.Run(time.Millisecond)
		}
	}

	w.Run(time.Second)
	callJSON[api.RevokeReply](t, honest[0], revokeRequest(stolen, honest...))
	until(t, w, 5*time.Minute, "the junk to go", func() bool {
		if honest[1].cell.Membership().Revoked(honest[1].ID()) || honest[1].cell.Membership().Revoked(honest[2].ID()) {
			t.Fatal("a kept cell was expelled")
		}
		return agree(honest...) && honest[1].cell.Store().Len() < 100
	})
}

// brief sends a cell a briefing with one membership record of a sender that it may have revoked.
func brief(from, to *Node, value []byte) {
	w, key, dot := from.world, schema.MemberKey(from.ID(), value), wire.Dot{Actor: from.ID(), Sequence: 1 << 41}
	proof := proofBy(from.disk.identity, w.cluster, key, dot, value)
	record := wire.Record{
		KeyHash: to.cell.Store().Hash([]byte(key)), Name: []byte(key), EntryCount: 1,
		Entries: wire.AppendSignedEntry(nil, dot, value, proof), Context: wire.AppendDot(nil, dot),
	}

	page := wire.AppendStateRecord(make([]byte, 10), &record)
	datagram := speaker(from.disk.identity, to).Seal(wire.Header{Type: wire.TypeBriefing, Sender: from.ID()}, page)
	w.network.schedule(from.Index, from.Address, to, datagram)
}

func TestRevokedCellCannotRevokeThroughAJoinerOrARestoredCell(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 4})
	run(t, w, 15*time.Second)
	stolen, restored, backup := w.Node(0), w.Node(3), w.Node(3).disk.clone()
	callJSON[api.RevokeReply](t, w.Node(1), revokeRequest(stolen, w.Nodes()[1:]...))
	run(t, w, time.Minute)
	stolen.PowerOff()
	attack := func(n *Node) {
		brief(stolen, n, revocationOf(w.Node(1).ID()))
		brief(stolen, n, revocationOf(w.Node(2).ID()))
	}

	joiner := bootedNode(w)
	w.network.tap = func(from, _ *Node, datagram []byte) {
		if from == joiner && wire.Type(datagram[1]) == wire.TypeIdentify {
			w.After(0, func() { attack(joiner) })
		}
	}
	if !joinWith(t, joiner, w.Node(2), defaultToken(t, w.Node(2))) {
		t.Fatal("cannot join")
	}

	until(t, w, time.Minute, "agreement", func() bool { return agree(w.Nodes()[1:]...) })
	restored.Kill()
	restored.disk.restore(backup)
	restored.Boot()
	attack(restored)
	w.Run(3 * time.Minute)

	for _, n := range []*Node{w.Node(1), w.Node(2), joiner} {
		if m := n.cell.Membership(); m.Revoked(w.Node(1).ID()) || m.Revoked(w.Node(2).ID()) {
			t.Errorf("n%d has accepted a revocation by the revoked cell", n.Index)
		}
	}
}

// Made-up identities revoke a dead ancestor of their maker and keep each other, which makes them its heirs.
func TestHeirsThatARevokedCellMadeUpAreExpelled(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 4})
	run(t, w, 15*time.Second)
	founder, stolen, honest := w.Node(0), w.Node(3), w.Nodes()[1:3]
	founder.PowerOff()

	madeUp := []wire.CellID{101, 102}
	for i, id := range madeUp {
		makeUp(stolen, id, honest[0])
		for _, key := range []identity.PublicKey{
			identitytest.Identity(madeUp[1-i]).Public(), stolen.disk.identity.Public(),
			honest[0].disk.identity.Public(), honest[1].disk.identity.Public(),
		} {
			admission := stolen.cell.Membership().Admission(key)
			sendAs(id, stolen, honest[0], schema.MemberKey(id, admission), admission)
		}
	}

	for _, id := range madeUp {
		sendAs(id, stolen, honest[0], schema.MemberKey(id, revocationOf(founder.ID())), revocationOf(founder.ID()))
	}

	run(t, w, time.Minute)
	callJSON[api.RevokeReply](t, honest[0], revokeRequest(stolen, honest...))
	until(t, w, time.Minute, "agreement", func() bool { return agree(honest...) })
	for _, id := range madeUp {
		if honest[1].cell.Membership().Allowed(identitytest.Identity(id).Public()) {
			t.Errorf("%v is still a member", id)
		}
	}
}

// While a cell is offline, a new admin admits a new member and revokes the stolen one. Only the new member is left.
func TestOfflineCellLearnsTheRosterBeforeAnythingElse(t *testing.T) {
	t.Parallel()
	w := newTrustWorld(t)
	offline, fresh := w.honest[1], bootedNode(w.World)
	offline.PowerOff()
	if !joinWith(t, fresh, w.honest[0], defaultToken(t, w.honest[0])) {
		t.Fatal("cannot join")
	}

	w.declare(trust.PrefixAdmit+fresh.ID().String(), []byte("admitted"))
	operator, _ := json.Marshal(trust.Operator{Name: "anna", Key: trusttest.Key("anna"), Role: trust.RoleAdmin})
	w.put(w.honest[0], trusttest.Sign(trustStoreOf(w.honest[0]), "root", trust.PrefixOperator+"anna", operator))
	s := trusttest.Sign(trustStoreOf(w.honest[0]), "anna", trust.PrefixRevoke+w.hostile.ID().String(), []byte("revoked"))
	payload, _ := json.Marshal(api.RevokeRequest{Cell: w.hostile.ID().String(), Authorization: s.Encode()})
	callJSON[api.RevokeReply](t, w.honest[0], cell.Request{Code: api.CodeRevoke, Payload: payload})
	w.pass(10 * time.Second)
	w.honest[0].PowerOff()
	w.honest[2].PowerOff()

	w.network.tap = func(from, to *Node, datagram []byte) {
		kind := wire.Type(datagram[1])
		data := kind == wire.TypeAEState || kind == wire.TypeDelta
		if from == fresh && to == offline && data && !offline.cell.Membership().Revoked(w.hostile.ID()) {
			t.Errorf("%v overtook the revocation", kind)
		}
	}

	offline.Boot()
	until(t, w.World, 15*time.Minute, "the two to sync", func() bool { return offline.cell.Store().Root() == fresh.cell.Store().Root() })
}

func TestForgedBriefingsOfAStrangerRaiseNoAlarm(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3})
	run(t, w, 15*time.Second)
	stolen, member, target := w.Node(2), w.Node(1), w.Node(0)
	callJSON[api.RevokeReply](t, target, revokeRequest(stolen))
	value := revocationOf(target.ID())
	key, dot := schema.MemberKey(member.ID(), value), wire.Dot{Actor: member.ID(), Sequence: 1 << 41}
	proof := proofBy(member.disk.identity, w.cluster+1, key, dot, value)
	page := wire.AppendStateRecord(make([]byte, 10), &wire.Record{
		KeyHash: target.cell.Store().Hash([]byte(key)), Name: []byte(key), EntryCount: 1,
		Entries: wire.AppendSignedEntry(nil, dot, value, proof), Context: wire.AppendDot(nil, dot),
	})

	liar, before := speaker(stolen.disk.identity, target), metricOf(t, target, "colloid_records_verified_total")
	for range 5000 {
		w.network.schedule(stolen.Index, stolen.Address, target, liar.Seal(wire.Header{Type: wire.TypeBriefing, Sender: stolen.ID()}, page))
	}

	w.Run(time.Second)
	if checked := metricOf(t, target, "colloid_records_verified_total") - before; checked > 400 || len(warnings(target, "critical")) > 0 {
		t.Errorf("%v signatures checked, alarms %q", checked, warnings(target, "critical"))
	}
}
