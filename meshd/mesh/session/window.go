package session

const (
	// windowSize is the size of the replay window. It allows for reordering between a direct and a relayed path.
	windowSize  = 2048
	windowWords = windowSize / 64
)

// window remembers which of the last windowSize counters of a session were seen. Bit c%windowSize
// stands for counter c, for c in (top-windowSize, top].
type window struct {
	top  uint64
	bits [windowWords]uint64
}

// fresh reports whether counter has neither been seen nor fallen out of the window. Counter 0 is never fresh.
func (w *window) fresh(counter uint64) bool {
	if counter == 0 {
		return false
	}
	if counter > w.top {
		return true
	}
	if w.top-counter >= windowSize {
		return false
	}

	return w.bits[counter%windowSize/64]&(1<<(counter%64)) == 0
}

// mark records a fresh counter as seen.
func (w *window) mark(counter uint64) {
	if counter > w.top {
		if counter-w.top >= windowSize {
			w.bits = [windowWords]uint64{}
		} else {
			w.clear(w.top+1, counter)
		}
		w.top = counter
	}

	w.bits[counter%windowSize/64] |= 1 << (counter % 64)
}

// clear forgets the counters first..last, fewer than windowSize of them.
func (w *window) clear(first, last uint64) {
	// Count the remaining bits, because last+1 could overflow.
	for left := last - first + 1; left > 0; {
		step := min(64-first%64, left) // up to the end of the word
		mask := ^uint64(0) >> (64 - step) << (first % 64)
		w.bits[first%windowSize/64] &^= mask
		first += step
		left -= step
	}
}
