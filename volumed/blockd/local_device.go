package blockd

import (
	"cmp"
	"errors"

	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
)

var errChanged = errors.New("the volume is being written on another host")

// localDevice reads this host's replica of a volume that is not mounted here, or that has no majority.
//
// It implements undo.Device, but ignores all writes. An undo log expects to be the only writer, so reads fail with errChanged once an
// owner has changed the volume.
type localDevice struct {
	volume    *volume
	replica   *replica.Replica
	local     replica.Local
	state     store.State
	version   replica.Version
	mayChange bool // each read is of use by itself
}

func (v *volume) openLocal() (d *localDevice, err error) {
	v.mutex.Lock()
	defer v.mutex.Unlock()

	if v.replica == nil {
		return nil, errNoReplica
	}

	d = &localDevice{volume: v, replica: v.replica, local: replica.LocalOf(v.replica), state: v.replica.Status().State}
	d.version, err = d.local.Version()
	return d, err
}

func (d *localDevice) config() undo.Config {
	return undo.Config{Device: d, Layout: historyLayout, Rescue: d.state.Rescued, IndexBytes: &d.volume.daemon.indexBytes}
}

// check fails if the device has changed since it was opened. The caller holds the volume's mutex.
func (d *localDevice) check() error {
	if d.volume.replica != d.replica {
		return errChanged
	}

	version, err := d.local.Version()
	if err == nil && version != d.version && !d.mayChange {
		return errChanged
	}
	return err
}

func (d *localDevice) Read(p []byte, offset int64) error {
	d.volume.mutex.Lock()
	defer d.volume.mutex.Unlock()

	if err := d.check(); err != nil {
		return err
	}

	reading := d.local.BeginRead(p, offset)
	d.volume.runUnlocked(reading)
	err := d.local.FinishRead(reading)
	return cmp.Or(d.check(), err)
}

func (d *localDevice) NextData(offset int64) (int64, error) {
	d.volume.mutex.Lock()
	defer d.volume.mutex.Unlock()

	if err := d.check(); err != nil {
		return 0, err
	}
	return d.local.NextData(offset)
}

func (d *localDevice) Size() (int64, error)    { return d.state.Size, nil }
func (*localDevice) Write([]byte, int64) error { return nil }
func (*localDevice) Zero(_, _ int64) error     { return nil }
func (*localDevice) Flush() error              { return nil }
func (*localDevice) Prefetch(_, _ int64)       {}
