package blockd

import (
	"fmt"
	"time"

	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/store"
)

// scrubDelay separates the ranges of a scrub, which limits it to 100 MiB/s.
const scrubDelay = 20 * time.Millisecond

var errDiverged = fmt.Errorf("%w: a scrub found that its data differs from that of the majority", store.ErrDamaged)

// driveScrub proposes the next range of a scrub. The caller holds the mutex. want may be nil.
func (v *volume) driveScrub(want *blockpb.Desired) {
	if time.Since(v.scrubbed) >= scrubDelay && v.replica.Scrub(want.GetScrub()) {
		v.scrubbed = time.Now()
		time.AfterFunc(scrubDelay, func() { signal(v.wake) })
	}
}

// hasFailedScrub reports whether meshd has found the checksum of the open replica to be wrong.
func (v *volume) hasFailedScrub() bool {
	want := v.want.Load()
	if !v.isCurrent(want) || want.FailedScrub == 0 {
		return false
	}
	scrub := v.replica.Status().Scrub
	return scrub.Index == want.FailedScrub && scrub.Sum != 0
}
