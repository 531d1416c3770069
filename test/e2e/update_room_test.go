package e2e

import (
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

func TestRehearsalCannotFillTheDisk(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()

	s := startUpdatedShop(t, withSync(t, cluster.Options{Prepare: func(c *cluster.Cluster) error {
		directory := filepath.Join(c.Cells[0].Directory, "blockd")
		testenv.MountDisk(t, directory)
		return shellIn(directory, "fallocate -l 500M ballast")
	}}))

	// The command stands still meanwhile, as on a host that is too busy to notice.
	s.release(shopVersion{name: "greedy", migrate: "echo waiting; sleep 10; yes >/data/index; sync; echo full; exit 1"})
	u := s.beginUpdate("shop")
	s.awaitLine(u, "updating shop-rehearsal")
	s.awaitLog("shop-rehearsal-migrate", "waiting")
	s.check(u.Process.Signal(unix.SIGSTOP))
	s.awaitLog("shop-rehearsal-migrate", "full")

	s.check(s.AllowExec(t.Context()))
	s.prints(0, "", "exec", "shop-app", "--", "sh", "-ec", "test $(stat -f -c %a /data) -gt 16384; dd if=/dev/zero of=/data/upload bs=1M count=64 conv=fsync")
	s.must("/order/second")

	s.check(u.Process.Signal(unix.SIGCONT))
	s.expectLack(u, "running out of free space")
	s.expect("/orders", "first second")
}

func TestRehearsalCannotTakeProductionsMemory(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !cluster.CanLimitMemory() {
		t.Skip("needs root and the memory controller")
	}

	// By their scores alone, the kernel would prefer the one large process to each of the small ones.
	s := startUpdatedShop(t, cluster.Options{MemoryMiB: 1500, PolicyLines: "memory 400mb\n"})
	s.deploy(s.scripted("spread db", holdMemory(250)))
	db := s.awaitScript("db")

	s.release(shopVersion{name: "greedy", migrate: "for i in $(seq 20); do (" + holdMemory(20) + ") & done; wait"})
	s.expectLack(s.beginUpdate("shop", "--deadline", "1m"), "too little memory")
	s.assertUndisturbed("db", db)
}

func (s updatedHost) awaitLog(name, text string) {
	s.t.Helper()
	(&volumeFixture{fixture: s.fixture}).awaitOutput(s.cell, text, "logs", name)
}

// expectLack checks that an update ends with a cause, leaves no copy, and does not blame its images.
func (s updatedShop) expectLack(u updating, cause string) {
	s.t.Helper()
	if err := u.Wait(); err == nil || !strings.Contains(u.errors.String(), cause) {
		s.t.Errorf("%v, want %q in:\n%s", err, cause, u.errors)
	}

	s.expectNoCopy()
	s.awaitAlarms(api.AlarmUpdateHeld, 1)
	if _, said := s.update(0, "shop", "--dry-run", "--no-rehearsal"); strings.Contains(said, "has failed a rehearsal") {
		s.t.Error("the images are marked as bad")
	}
}
