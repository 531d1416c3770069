package deploy

import (
	"context"
	"math/rand/v2"
	"time"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// randomBits is the number of low bits in the ID of a restore that tell concurrent restores apart.
const randomBits = 16

// NewRestoreID returns an ID for a restore or a move that begins now.
func NewRestoreID() uint64 {
	return uint64(time.Now().UnixMilli())<<randomBits | rand.Uint64N(1<<randomBits)
}

// RaiseRestoreID returns id, or a higher one if an earlier restore of a project had a clock that was ahead. The other projects of a
// batch keep theirs, because a workload can claim any ID.
func RaiseRestoreID(id uint64, project map[string]*workload.Spec) uint64 {
	stamp := id >> randomBits
	for _, spec := range project {
		stamp = max(stamp, spec.RestoreID>>randomBits+1)
	}
	return stamp<<randomBits | id%(1<<randomBits)
}

// Attend tells the cluster until stop that a command works on some held projects, so that it raises no alarm about them.
func Attend(ctx context.Context, a *client.App, projects ...string) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	beat := func() (bool, error) {
		cell, err := a.Dial()
		if err != nil {
			return false, nil // the alarm is raised too early, which is harmless
		}
		defer cell.Close()
		defer context.AfterFunc(ctx, func() { cell.Close() })()

		for _, project := range projects {
			_, _ = cell.Client.Do(api.CodeAttendRestore, []byte(project))
		}
		return false, nil
	}

	first := time.AfterFunc(api.RestoreHeartbeat, func() { _ = client.Poll(ctx, api.RestoreHeartbeat, beat) })
	context.AfterFunc(ctx, func() { first.Stop() })

	return cancel
}
