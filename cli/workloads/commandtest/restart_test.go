package commandtest

import (
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/test/clitest"
)

func TestRestartRunsAJobWithoutReplicasOnlyByName(t *testing.T) {
	d := clitest.New(t)
	d.Status = nil
	d.Hold("job shop-migrate { project shop; image a; replicas 0 }", "spread shop-web { project shop; image a; replicas 0 }")

	d.Run("", "restart", "shop").Expect(t, exit.OK, "shop-web unchanged\n")
	d.Run("", "restart", "shop-migrate").Expect(t, exit.OK, "shop-migrate restarting\n")
	if replicas := d.Held("job.shop-migrate").Replicas; replicas != 1 {
		t.Errorf("the job has %d replicas", replicas)
	}
}
