package mountd

import (
	"testing"
	"time"
)

// The guide promises that a workload does not run out of space as long as it takes at most 8 GiB/s.
func TestAFastWriterIsSeenBeforeTheVolumeIsFull(t *testing.T) {
	const promisedRate = 8 << 30 // bytes per second
	for available := int64(burstReserve); available < 1<<44; available += available / 8 {
		interval := measureInterval(available)
		taken := int64(interval.Seconds() * promisedRate)
		// The rest has to last until the workloads have been paused.
		if left := available - taken; left < burstReserve/2 {
			t.Fatalf("a volume with %d MiB free goes unmeasured for %v, which leaves %d MiB", available>>20, interval, left>>20)
		}
	}
}

func TestMeasuringDoesNotKeepTheHolderBusy(t *testing.T) {
	if interval := measureInterval(0); interval < burstInterval {
		t.Errorf("a full volume is measured every %v, want at least %v", interval, burstInterval)
	}
	if interval := measureInterval(10 << 30); interval < time.Second {
		t.Errorf("a volume with 10 GiB free is measured every %v, want at least 1s", interval)
	}
}
