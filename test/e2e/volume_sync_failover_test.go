package e2e

import (
	"testing"

	"colloid.net/internal/testenv"
)

// This is the one test of synchronous volumes in the short tier.
func TestSyncVolumeFailsOverWithEveryWrite(t *testing.T) {
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncCounter(t, 3)
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings))
	f.served(f.Cells, "ok")
	f.countTo(20)

	f.must(f.owner.PowerOff())
	f.served(f.Running(), "degraded")
	f.expectCount(20)
	f.countTo(25)
}
