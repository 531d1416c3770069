package undo

import (
	"errors"
	"slices"
)

// ErrImporting means that the data is provisional, because an import has begun and has not been committed.
var ErrImporting = errors.New("the volume's data is being replaced, or its replacement was interrupted")

// checkSettled fails unless the data is a state that a snapshot or a view may show.
func (i Intent) checkSettled() error {
	switch {
	case i.IsImport:
		return ErrImporting
	case i.IsPending():
		return ErrRollingBack
	}
	return nil
}

// BeginImport durably records that the writes of a mount are provisional until CommitImport. The same write keeps the present data
// as the snapshot undo, which becomes the intent's target. If undo is nil, the import has no target, and so no way back.
//
// It replaces an intent that could not be finished. The data is then a mixture, so the import inherits that intent's target instead.
func (l *Log) BeginImport(mount uint64, undo *Snapshot) error {
	return l.update(func(next *root) error {
		previous := next.Intent
		next.Intent = Intent{IsImport: true, Mount: mount}
		if previous.IsPending() {
			next.Epoch++ // as at the end of a rollback
		}

		switch {
		case undo == nil:
			return nil
		case previous.checkSettled() != nil:
			next.Intent.Target = previous.Target
			return nil
		}

		next.Intent.Target = undo.ID
		return l.addSnapshot(next, *undo)
	})
}

// CommitImport makes the writes of a mount's import final and durable. result becomes State.Owed, and may be nil.
func (l *Log) CommitImport(mount uint64, result *Snapshot) error {
	return l.update(func(next *root) error {
		if !next.Intent.IsImport || next.Intent.Mount != mount {
			return errors.New("the import has been interrupted")
		}

		next.Intent = Intent{}
		next.Owed = result
		return nil
	})
}

// Revert is like BeginRollback, but neither takes nor deletes a snapshot. It suits data that is already saved, or is not worth saving.
func (l *Log) Revert(intent Intent) error {
	return l.update(func(next *root) error {
		next.Intent = intent
		_, err := next.findTrusted(intent.Target)
		return err
	})
}

// destinationsMax limits Snapshot.Destinations.
const destinationsMax = 9

// Keep durably adds a destination to the Destinations of some snapshots, and removes it from all others. It writes nothing if
// that is already so.
func (l *Log) Keep(destination uint64, ids ...uint64) error {
	isWrong := func(e entry) bool { return slices.Contains(ids, e.ID) != slices.Contains(e.Destinations, destination) }
	if !slices.ContainsFunc(l.currentRoot().Snapshots, isWrong) {
		return nil
	}

	return l.update(func(next *root) error {
		for i, e := range next.Snapshots {
			list := slices.DeleteFunc(slices.Clone(e.Destinations), func(other uint64) bool { return other == destination })
			if slices.Contains(ids, e.ID) {
				list = append(list, destination)
			}
			next.Snapshots[i].Destinations = list[max(0, len(list)-destinationsMax):]
		}
		return nil
	})
}

// ReadSnapshots lists the snapshots of a device, oldest first, without opening its Log. It reads only the root, so another Log may be
// changing the device.
func ReadSnapshots(config Config) (snapshots []Snapshot, err error) {
	l := &Log{device: config.Device, layout: config.Layout}
	r, isLost, err := l.loadRoot()
	if err != nil {
		return nil, err
	}
	if isLost {
		return nil, errors.New("the list of snapshots is damaged")
	}

	if r.Rescue != config.Rescue {
		r.distrust(r.Epoch)
	}
	for _, e := range r.Snapshots {
		snapshots = append(snapshots, e.describe())
	}
	return snapshots, nil
}
