package cell

import (
	"errors"
	"testing"
	"time"
)

// recorder is a Storage that records snapshot tickets and SaveRecovered calls.
type recorder struct {
	nowhere
	snapshots []uint64
	recovered int
}

func (r *recorder) SaveSnapshot(ticket uint64, _ []byte) { r.snapshots = append(r.snapshots, ticket) }
func (r *recorder) SaveRecovered(uint64)                 { r.recovered++ }

// The loss marker is cleared only after a snapshot is stored; otherwise a crash would make partial state look complete.
// A failed snapshot is retried.
// Covers: F157.
func TestLossMarkerClearedAfterSnapshot(t *testing.T) {
	r := &recorder{}
	c := lonely(t, func(config *Config) { config.Storage, config.Lost = r, "writes.log damaged" })
	c.lifecycle.AcceptLoss(func(Response) {})
	if len(r.snapshots) != 1 || r.recovered != 0 {
		t.Fatalf("before anything is stored: %d snapshots, recovered %d times", len(r.snapshots), r.recovered)
	}

	c.Stored(c.now, r.snapshots[0], errors.New("input/output error"))
	if r.recovered != 0 {
		t.Fatal("the loss marker was cleared although the snapshot failed")
	}

	for limit := c.now.Add(10 * time.Minute); len(r.snapshots) == 1 && c.now < limit; {
		c.Tick(max(c.Deadline(), c.now.Add(time.Millisecond)))
	}

	if len(r.snapshots) != 2 {
		t.Fatal("the failed snapshot was not retried")
	}

	c.Stored(c.now, r.snapshots[1], nil)
	c.Stored(c.now, r.snapshots[1], nil)
	if r.recovered != 1 {
		t.Errorf("recovered %d times", r.recovered)
	}
}
