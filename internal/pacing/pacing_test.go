package pacing

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestWriterRestsAfterEachBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		w := Writer{io.Discard, Begin(t.Context(), func(worked time.Duration) time.Duration { return 2 * worked })}
		for range 100 {
			time.Sleep(10 * time.Millisecond)
			_, _ = w.Write(nil)
		}

		if took := time.Since(began); took != 3*time.Second {
			t.Errorf("a second of work has taken %v", took)
		}
	})
}
