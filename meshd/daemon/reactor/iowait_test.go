//go:build giouring

package reactor

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

// enterOwnCgroup moves the process to a new cgroup until the end of the test, and returns that cgroup's directory.
func enterOwnCgroup(t *testing.T) string {
	groups, _ := os.ReadFile("/proc/self/cgroup")
	_, own, _ := strings.Cut(string(groups), "0::")
	enter := func(group string) error { return os.WriteFile(filepath.Join(group, "cgroup.procs"), []byte("0"), 0) }

	for _, root := range []string{"/sys/fs/cgroup/unified", "/sys/fs/cgroup"} {
		parent := filepath.Join(root, strings.TrimSpace(own))
		group := filepath.Join(parent, fmt.Sprint("reactor-", os.Getpid()))
		if _, err := os.Stat(filepath.Join(parent, "io.pressure")); err != nil || os.Mkdir(group, 0o755) != nil {
			continue
		}

		t.Cleanup(func() {
			enter(parent)
			os.Remove(group)
		})
		if enter(group) == nil {
			return group
		}
	}

	t.Skip("needs root, and cgroup v2 with pressure stall information")
	return ""
}

func TestSleepIsNotCountedAsIOWait(t *testing.T) {
	testenv.AfterGate(t) // the gate allows no skip, and cannot install a kernel with pressure stall information
	group := enterOwnCgroup(t)
	waited := func() (microseconds time.Duration) {
		text, _ := os.ReadFile(filepath.Join(group, "io.pressure"))
		_, total, _ := strings.Cut(string(text), "total=")
		fmt.Sscan(total, &microseconds)
		return microseconds * time.Microsecond
	}

	for _, isOldKernel := range []bool{false, true} {
		onBothDrivers(t, func(t *testing.T, driver string) {
			r := open(t, small(driver, loopback4))
			if u, isRing := r.(*uring); isRing {
				u.ring.mustPoll = isOldKernel
			}
			run(t, r, &script{})
			roundTripEventually(t, r)

			// A page fault of the test itself can wait for the disk, so one quiet interval is enough.
			const interval = 100 * time.Millisecond
			for range 20 {
				before := waited()
				time.Sleep(interval)
				if waited()-before < interval/100 {
					return
				}
			}
			t.Error("an idle reactor causes I/O pressure")
		})
	}
}
