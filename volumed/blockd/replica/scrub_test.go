package replica

// scrub keeps scrubs running through all faults. Any two replicas on sound disks that finish the same scrub must agree, or
// a healthy replica would be given up. Nor may a sound disk ever get the blame for a bad sector.
func (c *cell) scrub(status *Status) {
	if c.ignoreSync {
		return // the control does damage replicas
	}

	if status.ChecksumErrors > 0 {
		c.counts["reported disks"]++
		if c.disk.hasLostWrite { // a scrub can get there before the failed sync has stopped the replica
			c.counts["found lost writes"]++
		} else if !c.rotten {
			c.failf("cell %d reports %d checksum errors of a sound disk", c.number, status.ChecksumErrors)
		}
	}

	s := status.Scrub
	since := uint64(0)
	if !c.noScrubs && c.random.IntN(40) == 0 && (s.Index == 0 || s.Sum != 0) {
		since = s.Index + 1
	}

	c.replica.Scrub(since)
	if s.Sum == 0 || s.Damaged || c.rotten {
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
