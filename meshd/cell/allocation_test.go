package cell

import (
	"net/netip"
	"runtime"
	"testing"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/test/sim/identitytest"
)

// voice is a fake peer of the cell under test.
type voice struct {
	t       testing.TB
	to      *Cell
	id      wire.CellID
	address netip.AddrPort
	sealer  *identitytest.Speaker
	nonce   uint32
	counter uint64
	entry   []byte
	context []byte
	payload []byte
	proofs  map[uint64][]byte // by sequence; made in advance because signing allocates
}

func newVoice(t testing.TB, to *Cell, id wire.CellID) *voice {
	self := identitytest.Identity(id)
	to.Do(to.now, func() { to.membership.Admit(self.Public()) })
	sealer := identitytest.NewSpeaker(to.now, self, to.lifecycle.Cluster().Key, to.config.Identity.Public(), to.Sessions())
	return &voice{
		t: t, to: to, id: id, sealer: sealer, counter: 1 << wire.CounterBits,
		address: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(id)}), wire.Port),
		payload: make([]byte, 0, wire.PayloadMax),
	}
}

func (v *voice) sign(name []byte, dot wire.Dot, value []byte) []byte {
	records := identity.Records{Identity: identitytest.Identity(v.id), Cluster: v.to.ClusterID()}
	if schema.RequiresSignature(name) {
		return records.Proof(name, dot, value)
	}
	return records.WriterProof(name, dot, value)
}

// delta sends the cell a new write.
func (v *voice) delta(now clock.Instant, name, value []byte) {
	v.counter++
	v.nonce++
	dot := wire.Dot{Actor: v.id, Sequence: v.counter}
	proof := v.proofs[v.counter]
	if proof == nil {
		proof = v.sign(name, dot, value)
	}

	v.entry = wire.AppendSignedEntry(v.entry[:0], dot, value, proof)
	v.context = wire.AppendDot(v.context[:0], dot)
	record := wire.Record{
		KeyHash: v.to.store.Hash(name), Name: name, EntryCount: 1, Entries: v.entry, Context: v.context,
	}
	v.payload = wire.AppendDelta(v.payload[:0], &record)
	header := wire.Header{
		Type: wire.TypeDelta, PayloadLength: uint16(len(v.payload)), Sender: v.id, Nonce: v.nonce,
	}
	datagram := v.sealer.Seal(header, v.payload)
	v.to.Receive(now, v.address, datagram)
}

func (v *voice) introduce(now clock.Instant) {
	v.delta(now, []byte(schema.ContactKey(v.id)), schema.AppendCellContact(nil, schema.CellContact{
		SecretHash: uint64(v.id), Candidates: []schema.Candidate{{Address: v.address}},
	}))
	v.delta(now, []byte(schema.StatusKey(v.id)), schema.AppendCellStatus(nil, schema.CellStatus{
		MemberState: schema.Alive, Incarnation: 1, Claimants: []wire.CellID{v.id},
	}))
}

// Decrypting, merging, acknowledging and forwarding a datagram allocates nothing (RES-1).
// Covers: RES-1, F128.
func TestReceiveMergeForwardAllocatesNothing(t *testing.T) {
	c := lonely(t)
	now := clock.Instant(time.Hour)
	var voices []*voice
	for id := wire.CellID(20); id < 26; id++ {
		v := newVoice(t, c, id)
		v.introduce(now)
		voices = append(voices, v)
	}

	if c.members.Len() != len(voices) {
		t.Fatalf("%d members", c.members.Len())
	}

	name := []byte(schema.LoadKey(20, schema.LoadCPU))
	value := schema.AppendLoad(nil, 0)
	voices[0].proofs = map[uint64][]byte{}
	for i := range uint64(700) {
		dot := wire.Dot{Actor: 20, Sequence: voices[0].counter + i}
		value[1] = byte(i % 100)
		voices[0].proofs[dot.Sequence] = voices[0].sign(name, dot, value)
	}

	value[1] = 0
	before := c.gossip.Stats().Sent
	round := func() {
		now = now.Add(25 * time.Millisecond) // stay within the per-actor rate limit
		value[1] = (value[1] + 1) % 100
		voices[0].delta(now, name, value)
		c.gossip.Tick(now)
	}

	for range 400 {
		round()
	}

	if sent := c.gossip.Stats().Sent - before; sent < 400 {
		t.Fatalf("only %d forwarded", sent)
	}
	if n := testing.AllocsPerRun(200, round); n != 0 {
		t.Errorf("%v allocations per datagram", n)
	}
}

func BenchmarkReceiveMergeForward(b *testing.B) {
	c := lonely(b)
	now := clock.Instant(time.Hour)
	var voices []*voice
	for id := wire.CellID(20); id < 26; id++ {
		v := newVoice(b, c, id)
		v.introduce(now)
		voices = append(voices, v)
	}

	name := []byte(schema.LoadKey(20, schema.LoadCPU))
	value := schema.AppendLoad(nil, 0)
	b.ReportAllocs()
	for b.Loop() {
		now = now.Add(25 * time.Millisecond)
		value[1] = (value[1] + 1) % 100
		voices[0].delta(now, name, value)
		c.gossip.Tick(now)
	}
}

// BenchmarkIdleCellAmong1000 reports the heap of a cell that knows 999 members and has a session with each.
func BenchmarkIdleCellAmong1000(b *testing.B) {
	heap := func() float64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc) / (1 << 20)
	}

	for b.Loop() {
		before, c := heap(), lonely(b)
		for id := wire.CellID(20); id < 20+999; id++ {
			c.now = c.now.Add(10 * time.Millisecond) // stay within the rate limit of handshakes
			newVoice(b, c, id).introduce(c.now)
		}
		b.ReportMetric(heap()-before, "MiB")
		b.ReportMetric(float64(c.Sessions().Len()), "sessions")
	}
}
