package mountd

import (
	"os"
	"testing"
	"time"
)

func TestAKernelWithoutDirtyLimitsIsNoError(t *testing.T) {
	directory := t.TempDir()
	if err := bdi(directory).limit(16 << 20); err != nil {
		t.Fatal(err)
	}
	if written, _ := os.ReadDir(directory); len(written) > 0 {
		t.Errorf("wrote %v", written)
	}
}

func TestTheAutomaticLimit(t *testing.T) {
	// A phase has its rates for each second.
	type phase struct {
		seconds, writtenMiB, grownMiB, flushes int64
		busy                                   time.Duration
	}
	upload := phase{seconds: 10, writtenMiB: 60, grownMiB: 60, busy: time.Second}
	rewrite := phase{seconds: 60, writtenMiB: 60, busy: time.Second}

	for name, c := range map[string]struct {
		phases  []phase
		wantMiB int64
	}{
		"a new mount":               {nil, 16},
		"an upload":                 {[]phase{upload}, 30},
		"a slow link":               {[]phase{upload, {10, 2, 2, 0, time.Second}}, 4},
		"a fast disk":               {[]phase{{10, 900, 900, 0, time.Second}}, 128},
		"a throttled container":     {[]phase{{100, 6, 6, 0, time.Second / 10}}, 30},
		"a rest":                    {[]phase{upload, {seconds: 3600}}, 30},
		"commits":                   {[]phase{upload, {60, 8, 0, 500, time.Second}}, 30},
		"rewriting":                 {[]phase{rewrite}, 0},
		"a rest after rewriting":    {[]phase{rewrite, {seconds: 16}}, 30},
		"an upload after rewriting": {[]phase{rewrite, {seconds: 1, grownMiB: 9}}, 30},
		"that upload's backlog":     {[]phase{rewrite, {seconds: 1, grownMiB: 240}, {4, 60, 0, 0, time.Second}}, 30},
	} {
		var a autoLimit
		s := writeSample{time: time.Now(), used: 1 << 30, written: 1 << 40}
		limit := a.next(s)
		for _, p := range c.phases {
			for range p.seconds {
				s = writeSample{s.time.Add(time.Second), s.used + p.grownMiB<<20, s.written + p.writtenMiB<<20, s.flushes + p.flushes, s.busy + p.busy}
				limit = a.next(s)
			}
		}

		if got := (limit + 1<<19) >> 20; got != c.wantMiB {
			t.Errorf("%s: the limit is %d MiB, want %d", name, got, c.wantMiB)
		}
	}
}
