package mountd

import (
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/volumed/holder"
)

func TestAFileSystemShowsTheRoomOfItsHosts(t *testing.T) {
	const size = 100 << 30
	fs := unix.Statfs_t{Blocks: size / blockSize, Files: 1 << 20, Ffree: 1 << 20}
	for name, test := range map[string]struct {
		room       holder.Room
		shown      int64
		isForHosts bool
	}{
		"large hosts":           {holder.Room{Capacity: 2 * size}, size - 16<<20, false},
		"small hosts":           {holder.Room{Capacity: 39 << 30}, 39<<30 - journalMax, true},
		"full hosts":            {holder.Room{}, 0, true},
		"a quota that is lower": {holder.Room{Capacity: 39 << 30, Quota: 1 << 30}, 1<<30 - journalMax, false},
		"a hostile blockd":      {holder.Room{Capacity: -1 << 63}, 0, true},
	} {
		blocks, isForHosts := reservedBlocks(&fs, size, test.room)
		if shown := int64(fs.Blocks-blocks) * blockSize; shown != test.shown || isForHosts != test.isForHosts {
			t.Errorf("%s: got %d MiB and %t, want %d and %t", name, shown>>20, isForHosts, test.shown>>20, test.isForHosts)
		}
	}
}

func TestAFailureToGrowEndsWhenTheSizeIsTakenBack(t *testing.T) {
	const size, raised = 40 << 30, 400 << 30
	for quota, isProblem := range map[int64]bool{raised: true, 2 * size: true, size: false, size / 2: false, 0: false} {
		k := &keeper{running: "grow"}
		k.report = holder.Report{Mounted: true, Size: size}
		k.order = holder.Order{Goal: holder.Mount, Size: raised}
		k.finishStep(stepResult{err: unix.EPERM})

		k.limiter.room.Quota = quota
		k.running = "trim" // so that the test starts no process
		k.startStep()
		if (k.report.Problem != "") != isProblem || k.shouldGrow() != isProblem {
			t.Errorf("with a quota of %d GiB, the problem is %q, and it tries again: %t", quota>>30, k.report.Problem, k.shouldGrow())
		}
	}
}

func TestAShortageLeavesOneAllowance(t *testing.T) {
	var l limiter
	for _, step := range []struct {
		name       string
		isNewMount bool
		room       holder.Room
		used, want int64
	}{
		{"ample space", true, holder.Room{Capacity: 900, Allowance: 10}, 50, 900},
		{"other files fill the disks", false, holder.Room{Allowance: 10}, 100, 110},
		{"the allowance is used up", false, holder.Room{Allowance: 10}, 110, 110},
		{"a new mount", true, holder.Room{Allowance: 10}, 110, 110},
		{"a snapshot keeps a deleted file", false, holder.Room{Allowance: 10, Retained: 30}, 80, 80},
		{"below half of the floor", false, holder.Room{}, 110, 0},
		{"above it again", false, holder.Room{Allowance: 10}, 110, 110},
		{"the shortage ends", false, holder.Room{Capacity: 900, Allowance: 10}, 110, 900},
		{"another shortage", false, holder.Room{Allowance: 10}, 200, 210},
	} {
		step.room.IsMeasured = true
		if step.isNewMount {
			step.room.Baseline = l.baseline
			l = limiter{}
		}

		l.setRoom(step.room)
		if got := l.capacity(step.used); got != step.want {
			t.Errorf("%s: the capacity is %d, want %d", step.name, got, step.want)
		}
	}
}
