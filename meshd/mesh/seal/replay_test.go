package seal

import (
	"testing"

	"pgregory.net/rapid"

	"colloid.net/meshd/mesh/wire"
)

// slowWindow is a reference replay window that remembers every counter.
type slowWindow struct {
	seen map[uint64]bool
	top  uint64
}

func (w *slowWindow) accept(counter uint64) bool {
	if counter == 0 || w.seen[counter] || counter <= w.top && w.top-counter >= WindowSize {
		return false
	}
	w.seen[counter] = true
	w.top = max(w.top, counter)
	return true
}

// This compares the window with slowWindow, using counter steps of all sizes, including overflow.
// Covers: F13.
func TestWindowAgainstDefinition(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		fast := window{}
		slow := slowWindow{seen: make(map[uint64]bool)}
		at := rapid.SampledFrom([]uint64{1, 1 << 40, 1<<64 - 20000, 1<<64 - 1}).Draw(t, "start")
		step := rapid.OneOf(rapid.Int64Range(-3, 3), rapid.Int64Range(-200, 200), rapid.Int64Range(-9000, 9000),
			rapid.SampledFrom([]int64{-WindowSize - 1, -WindowSize, 1 - WindowSize, 63, 64, 65, WindowSize - 1,
				WindowSize,
				WindowSize + 1, 1 << 40}))
		for _, by := range rapid.SliceOfN(step, 1, 300).Draw(t, "steps") {
			fastSays := fast.fresh(at)
			if fastSays {
				fast.mark(at)
			}
			if slowSays := slow.accept(at); fastSays != slowSays {
				t.Fatalf("counter %d with newest %d: window reports %t, definition %t", at, slow.top, fastSays, slowSays)
			}
			at += uint64(by) // may wrap, which a hostile sender may do too
		}
	})
}

// When a full window advances, every skipped counter must still be accepted, including at word boundaries.
// Covers: F13.
func TestWindowForgetsOldLaps(t *testing.T) {
	for _, stride := range []uint64{1, 2, 63, 64, 65, 100, 127, 128, 129, 1000,
		WindowSize - 1, WindowSize, WindowSize + 1} {
		w := window{}
		at := uint64(1)
		for ; at < WindowSize+37; at++ {
			w.mark(at)
		}
		for range 2*WindowSize/stride + 3 {
			last := w.top
			at = last + stride
			w.mark(at)
			for skipped := last + 1; skipped < at; skipped++ {
				if inside := at-skipped < WindowSize; w.fresh(skipped) != inside {
					t.Fatalf("stride %d, newest %d: counter %d fresh %t", stride, at, skipped, !inside)
				}
			}
			if w.fresh(at) || last+WindowSize > at && w.fresh(last) {
				t.Fatalf("stride %d: %d and %d were seen", stride, last, at)
			}
		}
	}
}

// sealWith returns a datagram of sender with a chosen counter.
func sealWith(k Key, sender wire.CellID, counter uint64) []byte {
	s := NewSealer(k, sender, uint32(counter>>wire.CounterBits))
	s.counter, s.last = counter-1, 1<<64-1
	return s.Seal(datagram(sender, wire.TypeDelta, "payload"))
}

// Covers: F13.
func TestReplaysAreRefused(t *testing.T) {
	opener := NewOpener(testKey(1), 4)
	const base = uint64(1) << wire.CounterBits
	accept := func(counter uint64, want error) {
		t.Helper()
		if _, _, err := opener.Open(sealWith(testKey(1), cellA, counter)); err != want {
			t.Fatalf("counter %x: %v, want %v", counter, err, want)
		}
	}
	accept(base+10, nil)
	accept(base+10, ErrReplayed)
	accept(base+5, nil) // late but new
	accept(base+5, ErrReplayed)
	accept(base+10+WindowSize, nil)
	accept(base+10, ErrReplayed)
	accept(base+11, nil) // the oldest counter in the window
	accept(base+11, ErrReplayed)
	accept(base+5, ErrReplayed)
	accept(2*base+1, nil) // restarted
	accept(base+10+WindowSize+1, ErrReplayed)
	accept(2*base+1, ErrReplayed)
	// Each sender has its own window.
	if _, _, err := opener.Open(sealWith(testKey(1), cellB, base+10)); err != nil {
		t.Fatal(err)
	}
}

// Covers: F13.
func TestForgedCountersDoNotMoveTheWindow(t *testing.T) {
	opener := NewOpener(testKey(1), 4)
	const base = uint64(1) << wire.CounterBits
	if _, _, err := opener.Open(sealWith(testKey(1), cellA, base+1)); err != nil {
		t.Fatal(err)
	}
	forged := sealWith(testKey(2), cellA, 1<<63)
	if _, _, err := opener.Open(forged); err != ErrForged {
		t.Fatal(err)
	}
	if _, _, err := opener.Open(sealWith(testKey(1), cellA, base+2)); err != nil {
		t.Fatalf("after a forged counter: %v", err)
	}
}

// Replay protection survives eviction from the table.
// Covers: F13.
func TestEvictedSendersCannotBeReplayed(t *testing.T) {
	const senders, room = 20, 3
	const base = uint64(1) << wire.CounterBits
	opener := NewOpener(testKey(1), room)
	var sent [][]byte
	for round := range uint64(4) {
		for i := range wire.CellID(senders) {
			d := sealWith(testKey(1), i+1, base+round*10+1)
			sent = append(sent, clone(d))
			if _, _, err := opener.Open(d); err != nil {
				t.Fatalf("round %d sender %d: %v", round, i+1, err)
			}
			if len(opener.senders) > room || len(opener.index) != len(opener.senders) ||
				len(opener.floors) > room*floorsPerSender || len(opener.floorsRing) > room*floorsPerSender {
				t.Fatalf("%d rows, %d floors", len(opener.senders), len(opener.floors))
			}
		}
	}
	for i, d := range sent {
		if _, _, err := open(opener, d); err != ErrReplayed {
			t.Fatalf("datagram %d replayed: %v", i, err)
		}
	}
}

// With far more senders than the table holds, memory stays bounded and recent senders keep their replay protection.
// Covers: F13.
func TestFloorsAreBounded(t *testing.T) {
	const room = 2
	const base = uint64(1) << wire.CounterBits
	opener := NewOpener(testKey(1), room)
	const senders = room * (floorsPerSender + 1) * 3
	for i := range wire.CellID(senders) {
		// Repeatedly evicting the first sender must not displace the others' floors any faster.
		if _, _, err := opener.Open(sealWith(testKey(1), 1, base+uint64(i)+1)); err != nil {
			t.Fatal(err)
		}
		if _, _, err := opener.Open(sealWith(testKey(1), i+2, base+1)); err != nil {
			t.Fatal(err)
		}
		if len(opener.floors) > room*floorsPerSender || len(opener.senders) > room {
			t.Fatalf("%d floors, %d rows", len(opener.floors), len(opener.senders))
		}
	}
	for i := wire.CellID(senders - room*floorsPerSender + 2); i <= senders+1; i++ {
		if _, _, err := opener.Open(sealWith(testKey(1), i, base+1)); err != ErrReplayed {
			t.Errorf("sender %d replayed: %v", i, err)
		}
	}
}

// With enough floors, an opener of any size accepts no datagram twice, and a small one rejects everything that a large
// one does.
func TestOpenerAgainstModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		small, big := NewOpener(testKey(1), 2), NewOpener(testKey(1), 8)
		type sent struct {
			sender  wire.CellID
			counter uint64
		}
		accepted := make(map[sent]bool)
		for range rapid.IntRange(1, 60).Draw(t, "datagrams") {
			s := sent{wire.CellID(rapid.IntRange(1, 6).Draw(t, "sender")), rapid.Uint64Range(1, 12).Draw(t, "counter")}
			d := sealWith(testKey(1), s.sender, s.counter)
			_, _, errBig := open(big, d)
			_, _, errSmall := open(small, d)
			if (errBig == nil) == accepted[s] {
				t.Fatalf("%v: big table reports %v", s, errBig)
			}
			if errSmall == nil && errBig != nil {
				t.Fatalf("%v: refused by the big table, accepted by the small one", s)
			}
			accepted[s] = true
			checkList(t, small)
		}
	})
}

// checkList checks the LRU list in both directions.
func checkList(t *rapid.T, o *Opener) {
	forward := 0
	for at := o.oldest; at >= 0; at = o.senders[at].newer {
		if forward++; forward > len(o.senders) || o.index[o.senders[at].id] != at {
			t.Fatal("broken list")
		}
	}
	backward := 0
	for at := o.newest; at >= 0; at = o.senders[at].older {
		if backward++; backward > len(o.senders) {
			t.Fatal("broken list")
		}
	}
	if forward != len(o.senders) || backward != forward {
		t.Fatalf("%d rows, %d forward, %d backward", len(o.senders), forward, backward)
	}
}

// Two cells keep communicating regardless of the order in which they switch keys.
func TestKeyRotation(t *testing.T) {
	old, new := testKey(1), testKey(2)
	opener := NewOpener(old, 4)
	sealer := NewSealer(old, cellA, 1)
	late := NewSealer(old, cellB, 1)
	send := func(s *Sealer, id wire.CellID, want error) {
		t.Helper()
		if _, payload, err := opener.Open(s.Seal(datagram(id, wire.TypeDelta, "payload"))); err != want ||
			err == nil && string(payload) != "payload" {
			t.Fatalf("%q, %v, want %v", payload, err, want)
		}
	}
	send(sealer, cellA, nil)
	recorded := late.Seal(datagram(cellB, wire.TypeDelta, "payload"))
	opener.Rekey(new)
	opener.Rekey(new) // rekeying twice is a no-op
	send(sealer, cellA, nil)
	sealer.Rekey(new)
	send(sealer, cellA, nil)
	sealer.Rekey(old) // a sender that still uses the old key
	send(sealer, cellA, nil)
	sealer.Rekey(new)
	if _, payload, err := open(opener, recorded); err != nil || string(payload) != "payload" {
		t.Fatalf("new sender with the previous key: %q, %v", payload, err)
	}
	send(late, cellB, nil)
	late.Rekey(new)
	send(late, cellB, nil)
	if _, _, err := open(opener, recorded); err != ErrReplayed {
		t.Fatalf("recorded under the old key: %v", err)
	}
	opener.Rekey(testKey(3))
	opener.Rekey(testKey(4)) // a second rotation drops the oldest key
	send(late, cellB, ErrForged)
	late.Rekey(testKey(3))
	send(late, cellB, nil)
	late.Rekey(testKey(4))
	send(late, cellB, nil)
}

func FuzzOpen(f *testing.F) {
	f.Add(NewSealer(testKey(1), cellA, 1).Seal(datagram(cellA, wire.TypeDelta, "payload")), false)
	f.Add(NewSealer(testKey(2), cellB, 1).Seal(datagram(cellB, wire.TypeLeave, "")), true)
	f.Add(datagram(cellA, wire.TypePing, "unsealed"), false)
	real := sealWith(testKey(1), cellA, 1<<40|5)
	f.Fuzz(func(t *testing.T, d []byte, overlap bool) {
		opener := NewOpener(testKey(1), 2)
		if overlap {
			opener.Rekey(testKey(2))
		}
		size := len(d)
		header, payload, err := open(opener, d)
		if err != nil {
			if len(opener.senders) != 0 || payload != nil {
				t.Fatal("a rejected datagram changed the opener's state")
			}
			if _, payload, err := open(opener, real); err != nil || string(payload) != "payload" {
				t.Fatalf("afterwards a real datagram is refused: %v", err)
			}
			return
		}
		// The fuzzer cannot forge tags, so any datagram that opens came from the corpus.
		if size != wire.HeaderSize+len(payload)+wire.TrailerSize || int(header.PayloadLength) != len(payload) {
			t.Fatalf("%d bytes opened to %d", size, len(payload))
		}
		if _, _, err := open(opener, d); err != ErrReplayed {
			t.Fatalf("replayed: %v", err)
		}
	})
}
