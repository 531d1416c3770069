package volume

import (
	"errors"
	"log/slog"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/ratelog"
	"colloid.net/volumed/filereplica"
)

// SpaceRemedy ends the text of an error about a host's full disk.
const SpaceRemedy = "\n  See `colloid volumes df`, and free some space, for instance with `colloid volumes rm-snapshot`."

// ErrNoRoomForUndo does not advise deleting snapshots, because the largest is usually the one that is to be restored.
var ErrNoRoomForUndo = errors.New("nothing was changed, because the host's disk has too little free space to save the current data\n" +
	"  See `colloid volumes df`, and free some space.")

// Trimmer keeps a replica's snapshots within the disk's budget.
type Trimmer struct{ due time.Time }

// Run removes snapshots if the disk is short of space. name identifies the volume in the log.
func (t *Trimmer) Run(r *filereplica.Replica, name string) {
	// A disk can stay short for months, and each attempt reads the snapshots' lists of files.
	const restFactor = 100

	began := time.Now()
	if began.Before(t.due) {
		return
	}
	if err := r.Trim(); err != nil {
		slog.Warn("cannot remove old snapshots", "volume", name, "error", err)
	}

	if r.IsShort() {
		t.due = time.Now().Add(restFactor * time.Since(began))
	}
}

// SpareSpace returns the bytes that a temporary file may take without displacing snapshots.
func SpareSpace(directory string) int64 {
	space, err := diskbudget.Measure(directory)
	if err != nil {
		ratelog.Warn("cannot measure the free space, so the disk counts as full", "error", err)
	}

	return space.Room(diskbudget.History)
}
