package feed

import (
	"time"

	"colloid.net/ipc/api"
)

// doubtMax ends a doubt about an instance that is never sampled. By then its cell has corrected its records.
const doubtMax = time.Minute

// run identifies one start of an instance's process.
type run struct {
	key, cell, digest string
	slot, restarts    int
	started           int64 // Unix seconds
}

func runOf(key string, i api.InstanceInfo) run {
	return run{key: key, cell: i.Cell, digest: i.Digest, slot: i.Slot, restarts: i.Restarts, started: i.Started.Unix()}
}

// doubts has the runs that may have ended while their cell was silent, with the last time at which it was. A cell that returns is
// alive before it has corrected its records, so they still call its old containers ready.
type doubts map[run]time.Time

// next returns the doubts about a new status. hasMeasured reports whether a run's cell has sampled it after a time.
func (d doubts) next(status *api.Status, now time.Time, hasMeasured func(run, time.Time) bool) doubts {
	responding := respondingCells(status)
	next := doubts{}
	for _, w := range status.Workloads {
		for _, instance := range w.Instances {
			r := runOf(w.Key, instance)
			silent, wasDoubted := d[r]

			switch {
			case !responding[instance.Cell]:
				next[r] = now
			case wasDoubted && now.Sub(silent) < doubtMax && !hasMeasured(r, silent):
				next[r] = silent
			}
		}
	}

	return next
}
