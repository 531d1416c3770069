package replica

import (
	"slices"

	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
)

// closedDevice is the device of a closed replica, with every entry of the log that can be read.
//
// It implements undo.Device, but ignores all changes. That is enough to open an undo log and to read from it, because the log keeps
// the results of its recovery in memory.
type closedDevice struct {
	store      *store.Store
	extentSize int64
	unapplied  map[int64][]operation // by extent
	allocated  []int64               // the extents, in ascending order
}

func openClosed(files store.Files, guess Guess) (*closedDevice, Remains, error) {
	s, remains, err := inspect(files, guess)
	if err == nil && !remains.isPrefix() {
		err = s.AdoptExtents()
	}
	if err != nil {
		return nil, remains, err
	}

	d := &closedDevice{store: s, extentSize: s.Identity().ExtentSize, unapplied: map[int64][]operation{}}
	var allocated extentSet
	for extent := s.NextAllocated(0); extent >= 0; extent = s.NextAllocated(extent + 1) {
		allocated.add(extent)
	}

	err = visitUnapplied(s, func(o operation) error {
		if o.changesImage() {
			d.addUnapplied(o, &allocated)
		}
		return nil
	})

	d.allocated = slices.Collect(allocated.from(0))
	return d, remains, err
}

func (d *closedDevice) addUnapplied(o operation, allocated *extentSet) {
	end := o.offset + o.length
	for extent := o.offset / d.extentSize; extent*d.extentSize < end; extent++ {
		isWhole := o.offset <= extent*d.extentSize && (extent+1)*d.extentSize <= end
		switch {
		case o.kind == opWrite:
			allocated.add(extent)
		case d.unapplied[extent] == nil && !d.store.IsAllocated(extent):
			continue // a trim can cover the whole unused device
		case isWhole:
			allocated.remove(extent)
		}
		d.unapplied[extent] = append(d.unapplied[extent], o)
	}
}

// openLog opens the undo log, which sees the same as it would after Recover or Rescue.
func (d *closedDevice) openLog(remains *Remains, layout undo.Layout) (*undo.Log, undo.Recovery, error) {
	if !remains.State.HasHistory() {
		return nil, undo.Recovery{}, ErrNoHistory
	}

	rescue := remains.State.Rescued
	if !remains.isPrefix() {
		rescue++
	}
	return undo.Open(undo.Config{Device: d, Layout: layout, Rescue: rescue})
}

func (d *closedDevice) Read(p []byte, offset int64) error {
	reading := d.store.BeginRead(p, offset)
	reading.Run()
	if err := reading.Finish(); err != nil {
		return err
	}

	for _, o := range d.unapplied[offset/d.extentSize] {
		o.overlay(reading)
	}
	if len(reading.Bad) > 0 {
		return &undo.DamageError{Sectors: reading.Bad, IsPermanent: true}
	}
	return nil
}

func (d *closedDevice) NextData(offset int64) (int64, error) {
	i, _ := slices.BinarySearch(d.allocated, offset/d.extentSize)
	if i == len(d.allocated) {
		return -1, nil
	}
	return max(offset, d.allocated[i]*d.extentSize), nil
}

func (d *closedDevice) Size() (int64, error)    { return d.store.State.Size, nil }
func (*closedDevice) Write([]byte, int64) error { return nil }
func (*closedDevice) Zero(_, _ int64) error     { return nil }
func (*closedDevice) Flush() error              { return nil }
func (*closedDevice) Prefetch(_, _ int64)       {}
