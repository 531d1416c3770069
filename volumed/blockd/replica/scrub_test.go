package replica

// scrub keeps scrubs running through all faults. No disk of the simulation returns wrong data, so any two replicas that
// finish the same scrub must agree, or a healthy replica would be given up.
func (c *cell) scrub(status *Status) {
	if c.ignoreSync {
		return // the control does damage replicas
	}

	s := status.Scrub
	since := uint64(0)
	if c.random.IntN(40) == 0 && (s.Index == 0 || s.Sum != 0) {
		since = s.Index + 1
	}

	c.replica.Scrub(since)
	if s.Sum == 0 {
		return
	}
	if c.sums == nil {
		c.sums = map[uint64]uint64{}
	}

	if other, known := c.sums[s.Index]; !known {
		c.sums[s.Index] = s.Sum
	} else if c.counts["compared checksums"]++; other != s.Sum {
		c.failf("cell %d has the checksum %x in scrub %d, and another %x", c.number, s.Sum, s.Index, other)
	}
}
