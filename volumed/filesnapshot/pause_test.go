package filesnapshot

import (
	"fmt"
	"os"
	"testing"
	"time"
)

// BenchmarkPause measures how long a snapshot pauses a workload, on the file system of TMPDIR. The guide's limits come
// from it.
func BenchmarkPause(b *testing.B) {
	for _, c := range []struct{ idleFiles, busyMiB int }{{10_000, 0}, {100_000, 0}, {400_000, 0}, {0, 128}, {0, 512}, {0, 2048}} {
		b.Run(fmt.Sprintf("idle_files=%d/busy_mib=%d", c.idleFiles, c.busyMiB), func(b *testing.B) {
			f := newFixture(b, b.TempDir())
			for n := range c.idleFiles {
				directory := f.file(fmt.Sprint(n / 1000))
				must(b, os.MkdirAll(directory, 0o755), os.WriteFile(fmt.Sprint(directory, "/", n), nil, 0o644))
			}

			busy, err := os.Create(f.file("busy"))
			must(b, err)
			defer busy.Close()

			block := random(1, 1<<20)
			for range c.busyMiB {
				_, err := busy.Write(block)
				must(b, err)
			}

			settle()
			_, err = f.Take(b.Context(), nil)
			must(b, err)
			f.workload(func(n int) { busy.WriteAt([]byte{byte(n)}, 0); time.Sleep(10 * time.Millisecond) })
			var pause time.Duration

			for b.Loop() {
				time.Sleep(50 * time.Millisecond)
				capture, err := f.Take(b.Context(), f.freeze)
				must(b, err)
				pause += capture.Pause
			}

			b.ReportMetric(pause.Seconds()/float64(b.N), "paused-s")
		})
	}
}
