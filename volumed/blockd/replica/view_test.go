package replica

import (
	"slices"

	"colloid.net/volumed/blockd/store"
)

// simView is a view, and the contents that it must show.
type simView struct {
	*store.View
	want contents
}

// openView opens a view of a mount whose writes are all flushed, and uses it while the mount goes on writing.
func (c *cell) openView(m *mount) {
	if m.device.Ready() != nil {
		return
	}

	scratch := newSimDisk(false).image()
	scratch.disk = c.disk
	c.useView(&simView{View: c.replica.OpenView(scratch), want: m.current}, 20)
}

func (c *cell) useView(v *simView, rounds int) {
	if rounds == 0 || v.Err() != nil {
		v.Close()
		return
	}

	const count = 16
	first := c.random.IntN(simSectors - count)
	reading := v.BeginRead(make([]byte, count*sectorSize), int64(first*sectorSize))

	own := write{first: c.random.IntN(simSectors), count: 1}
	if c.replica.ChangeView(func() error { return v.Zero(int64(own.first*sectorSize), sectorSize) }) == nil {
		v.want.apply(own)
	}

	c.runRead(reading, func() {
		if c.replica.FinishViewRead(v.View, reading) == nil {
			c.counts["reads of views"]++
			found, err := stampsOf(reading.Data)
			if want := v.want[first:][:count]; !slices.Equal(found, want) {
				c.failf("a view on cell %d has %v, %v; want %v", c.number, found, err, want)
			}
		}
		c.useView(v, rounds-1)
	})
}
