package session

import (
	"testing"

	"pgregory.net/rapid"
)

// slowWindow is a reference replay window that remembers every counter.
type slowWindow struct {
	seen map[uint64]bool
	top  uint64
}

func (w *slowWindow) accept(counter uint64) bool {
	if counter == 0 || w.seen[counter] || counter <= w.top && w.top-counter >= windowSize {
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
			rapid.SampledFrom([]int64{-windowSize - 1, -windowSize, 1 - windowSize, 63, 64, 65, windowSize - 1,
				windowSize,
				windowSize + 1, 1 << 40}))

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
		windowSize - 1, windowSize, windowSize + 1} {
		w := window{}
		at := uint64(1)
		for ; at < windowSize+37; at++ {
			w.mark(at)
		}

		for range 2*windowSize/stride + 3 {
			last := w.top
			at = last + stride
			w.mark(at)
			for skipped := last + 1; skipped < at; skipped++ {
				if inside := at-skipped < windowSize; w.fresh(skipped) != inside {
					t.Fatalf("stride %d, newest %d: counter %d fresh %t", stride, at, skipped, !inside)
				}
			}

			if w.fresh(at) || last+windowSize > at && w.fresh(last) {
				t.Fatalf("stride %d: %d and %d were seen", stride, last, at)
			}
		}
	}
}
