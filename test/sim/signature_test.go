package sim

import (
	"encoding/binary"
	"fmt"
	"slices"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// sendRecord makes a hostile member send a record to every other cell.
func sendRecord(t *testing.T, from *Node, key string, dot wire.Dot, entry []byte) {
	record := wire.Record{
		KeyHash: from.cell.Store().Hash([]byte(key)), Name: []byte(key),
		EntryCount: min(len(entry), 1), Entries: entry, Context: wire.AppendDot(nil, dot),
	}

	from.Input(func(clock.Instant) {
		for _, to := range from.world.Nodes() {
			from.cell.Host().Send(to.ID(), wire.TypeAEState, wire.AppendStateRecord(nil, &record))
		}
	})

	run(t, from.world, 100*time.Millisecond)
}

func publishOn(t *testing.T, n *Node, key, value string) {
	n.Input(func(now clock.Instant) { n.cell.Do(now, func() { n.cell.Host().Publish(key, []byte(value)) }) })
	run(t, n.world, time.Second)
}

func storedEntry(n *Node, key string) []byte {
	if register, found := n.cell.Store().Get([]byte(key)); found {
		return slices.Clone(register.Entries())
	}
	return nil
}

func TestMemberCannotForgeRecordsOfAnotherCell(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3, Ed25519: true})
	witness, victim, hostile := w.Node(0), w.Node(1), w.Node(2)
	w.Node(0).Set("spread.web", spec(t, 3, "/bin/a"), api.ExpectAny, nil)
	run(t, w, time.Minute)
	own := identity.Records{Identity: hostile.disk.identity, Cluster: w.cluster}
	elsewhere := identity.Records{Identity: victim.disk.identity, Cluster: w.cluster + 1}
	later, mine := wire.Dot{Actor: victim.ID(), Sequence: 1<<64 - 1}, wire.Dot{Actor: hostile.ID(), Sequence: 1 << 50}
	raised := wire.ProofAt(storedEntry(victim, schema.ContactKey(victim.ID())))
	binary.BigEndian.PutUint64(raised, later.Sequence)

	for _, key := range []string{
		schema.ContactKey(victim.ID()), schema.EndpointKey(victim.ID(), "spread.web", 0), schema.NetworkKey(victim.ID()),
		"volume.db-0.rep." + victim.ID().String(), string(schema.AppendFloorKey(nil, victim.ID())),
	} {
		name, before := []byte(key), storedEntry(witness, key)
		for _, value := range [][]byte{[]byte("forged"), nil} {
			for _, proof := range [][]byte{nil, raised, own.Proof(name, later, value), elsewhere.Proof(name, later, value)} {
				sendRecord(t, hostile, key, later, wire.AppendSignedEntry(nil, later, value, proof))
			}
			sendRecord(t, hostile, key, mine, wire.AppendSignedEntry(nil, mine, value, own.Proof(name, mine, value)))
		}

		sendRecord(t, hostile, key, later, nil)
		if !slices.Equal(storedEntry(witness, key), before) || !slices.Equal(storedEntry(victim, key), before) {
			t.Errorf("%s was changed", key)
		}
	}

	if witness.alarms()["critical"] != 1 {
		t.Errorf("alarms: %v", witness.alarms())
	}

	// Every session with the hostile cell now carries a forged record and claims all future writes of the victim.
	key := "deny." + victim.ID().String() + ".x"
	forge(hostile.cell.Store(), key, later, []byte("forged"), nil)
	hostile.cell.Store().RaiseStable(wire.AppendDot(nil, wire.Dot{Actor: victim.ID(), Sequence: 2<<wire.CounterBits - 1}))
	w.Isolate(victim)
	publishOn(t, victim, key, "authentic")
	until(t, w, 5*time.Minute, "the vector to spread", func() bool {
		return witness.cell.Store().Stable(victim.ID()) == hostile.cell.Store().Stable(victim.ID())
	})
	w.Heal()
	until(t, w, 5*time.Minute, "the authentic record", func() bool {
		_, got := value(witness, key)
		return got == "authentic" && agree(w.Nodes()...)
	})
}

func TestReplayFailsAfterTombstonesAreFreed(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 2, Cells: 4})
	witness, owner, hostile, away := w.Node(0), w.Node(1), w.Node(2), w.Node(3)
	key := func(i int) string { return fmt.Sprintf("deny.%v.m%d", owner.ID(), i) }
	for i := range 20 {
		publishOn(t, owner, key(i), "old")
	}

	old := storedEntry(hostile, key(1))
	w.Isolate(away)
	for i := 1; i < 20; i++ {
		publishOn(t, owner, key(i), "")
	}

	for range 2 {
		sendRecord(t, hostile, key(1), wire.DotAt(old), old)
		if _, got := value(witness, key(1)); got != "" {
			t.Fatal("a replay restored a deleted record")
		}
		run(t, w, 4*time.Minute)
	}

	w.Heal()
	until(t, w, 5*time.Minute, "equal stores", func() bool { return agree(w.Nodes()...) })
	if _, got := value(away, key(0)); got != "old" || storedEntry(away, key(1)) != nil {
		t.Error("want the live record kept and the tombstones freed")
	}
}

func TestForgedIncarnationsCannotExpelACell(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 3, Cells: 3})
	witness, victim, hostile, id := w.Node(0), w.Node(1), w.Node(2), w.Node(1).ID()
	last := wire.Dot{Actor: id, Sequence: 1<<64 - 2}
	for _, incarnation := range []uint32{1<<32 - 1, 1026<<8 - 1} { // the highest, and the highest that is plausible
		gone := schema.AppendCellStatus(nil, schema.CellStatus{MemberState: schema.Gone, Incarnation: incarnation})
		sendRecord(t, hostile, schema.StatusKey(id), last, wire.AppendEntry(nil, last, gone))
	}

	witness.cell.Store().RaiseStable(wire.AppendDot(nil, last))
	run(t, w, 2*time.Minute)
	victim.Set("spread.web", spec(t, 3, "/bin/a"), api.ExpectAny, nil)
	until(t, w, time.Minute, "3 replicas", func() bool { return agree(w.Nodes()...) && readyNow(w, "") == 3 })
	if victim.ID() != id || victim.alarms()["critical"] == 0 {
		t.Error("the victim discarded its identity or shows no alarm")
	}
}
