package sim

import (
	"crypto/sha256"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// A workload that all hosts deny is retried with backoff until it runs. A denial that blocks no replica stays.
// Covers: D2.
func TestDenialsAreRetried(t *testing.T) {
	t.Parallel()
	for _, seed := range seeds(3) {
		w := form(t, Options{Seed: seed, Cells: 3})
		run(t, w, 15*time.Second)
		refuse, asked := true, 0
		for _, n := range w.nodes {
			n.host.Deny = func(s *workload.Spec) string {
				switch {
				case s.Image == "/bin/never" && n.Index == 0:
					return "not on this host"
				case s.Image != "/bin/a" || !refuse:
					return ""
				}
				asked++
				return "the registry has no such image"
			}
		}

		w.Node(0).Set("spread.web", spec(t, 1, "/bin/a"), api.ExpectAny, nil)
		w.Node(0).Set("spread.other", spec(t, 2, "/bin/never"), api.ExpectAny, nil)
		run(t, w, time.Minute/2)
		if asked != 3 || running(w) != 2 {
			t.Fatalf("seed %d: refused %d times, %d run", seed, asked, running(w))
		}

		run(t, w, 30*time.Minute)
		if asked < 9 || asked > 24 {
			t.Errorf("seed %d: refused %d times in half an hour", seed, asked)
		}

		refuse = false
		until(t, w, 17*time.Minute, "the workload to run", func() bool { return running(w) == 3 })
	}
}

// Covers: D2.
func TestDenialOfAPushedImageEndsWhenItsHostReturns(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 2, Releases: true})
	run(t, w, 15*time.Second)

	source, target := w.Node(0), w.Node(1)
	digest := sha256.Sum256([]byte("localhost/web"))
	source.host.Deny = func(*workload.Spec) string { return "not on this host" }
	target.copier.cannotCopy = true
	target.host.Deny = func(*workload.Spec) string {
		if target.copier.images[digest] {
			return ""
		}
		return "the image is not loaded on any reachable host"
	}

	source.specify(&Fault{Key: "spread.web", Replicas: 1, Image: "localhost/web"}, func(value []byte) {
		source.Set("spread.web", value, api.ExpectAny, nil)
	})
	run(t, w, 15*time.Second)

	// By then the target waits a quarter of an hour between two attempts.
	source.PowerOff()
	run(t, w, 17*time.Minute)

	target.copier.cannotCopy = false
	source.Boot()
	target.copier.update()
	until(t, w, 30*time.Second, "the workload to run", func() bool { return running(w) == 1 })
}
