package testenv

import (
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"time"
)

func TestSlotsAdmitEveryLoadWithinTheLimit(t *testing.T) {
	s := slots{prefix: t.TempDir() + "/", count: 3}
	var used atomic.Int64
	var all sync.WaitGroup
	for _, load := range []Load{Heavy, Heavy, Light, Exclusive, Light} {
		all.Go(func() {
			release, err := s.take(load)
			if err != nil {
				t.Error(err)
				return
			}
			defer release()

			share := min(int64(load), 3)
			if total := used.Add(share); total > 3 {
				t.Errorf("%d of 3 slots are in use", total)
			}
			time.Sleep(20 * time.Millisecond)
			used.Add(-share)
		})
	}
	all.Wait()
}

func TestAdmissionCoversOnlyATestAndItsSubtests(t *testing.T) {
	t.Setenv(AdmittedVariable, "")
	admitted.Store("TestA/b", true)
	defer admitted.Delete("TestA/b")

	for name, want := range map[string]bool{"TestA/b": true, "TestA/b/c": true, "TestA/bc": false, "TestA": false} {
		if isAdmitted(name) != want {
			t.Errorf("%s is admitted: %t", name, !want)
		}
	}
}

func TestAQuotaOfOneCPUIsFound(t *testing.T) {
	v2 := func(limit string) fstest.MapFS { return fstest.MapFS{"cpu.max": {Data: []byte(limit + " 100000\n")}} }
	v1 := func(limit string) fstest.MapFS {
		return fstest.MapFS{"cpu/cpu.cfs_quota_us": {Data: []byte(limit + "\n")}, "cpu/cpu.cfs_period_us": {Data: []byte("100000\n")}}
	}

	for limit, want := range map[string]bool{"50000": true, "100000": true, "150000": false, "max": false, "-1": false} {
		for _, files := range []fstest.MapFS{v1(limit), v2(limit)} {
			root := t.TempDir()
			if err := os.CopyFS(root, files); err != nil {
				t.Fatal(err)
			}
			if hasQuotaOfOneCPU(root) != want {
				t.Errorf("a quota of %s in %d files is at most one CPU: %t", limit, len(files), !want)
			}
		}
	}
}
