package runnerd

import (
	"path/filepath"
	"testing"
	"time"

	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/image"
)

// Progress reaches meshd, and reports from an earlier epoch are ignored.
func TestPullProgressIsTheReason(t *testing.T) {
	s, err := Open(Options{Directory: filepath.Join(t.TempDir(), "state"), PolicyFile: "/nowhere/policy"})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	id := InstanceID{KeyHash: 1, Slot: 2, Digest: 3}
	s.do(func() { s.instances[id] = &instance{id: id, phase: phaseLaunching, epoch: 7} })
	backend.ReportProgress(s.progressReporter(id, 6))(image.Progress{Bytes: 1, Total: 2, Layer: 1, Layers: 1})
	say := backend.ReportProgress(s.progressReporter(id, 7))
	say(image.Progress{Bytes: 34, Total: 100, Layer: 2, Layers: 5})
	say(image.Progress{Bytes: 35, Total: 100, Layer: 2, Layers: 5}) // less than a second after the previous report

	for deadline := time.Now().Add(5 * time.Second); ; time.Sleep(time.Millisecond) {
		reason, dirty, isFetching := "", false, false
		s.do(func() { reason, dirty = s.instances[id].message().Reason, s.instances[id].dirty })
		s.do(func() { isFetching = s.instances[id].message().Fetching })
		if reason == "pulling 34 %, layer 2 of 5" && dirty && isFetching {
			return
		}
		if reason != "" || time.Now().After(deadline) {
			t.Fatalf("reason %q", reason)
		}
	}
}
