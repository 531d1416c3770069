package disk

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// On a slow disk, flushing the chunks of a snapshot one after another takes minutes.
func TestSyncAllFlushesFilesTogether(t *testing.T) {
	const files = 50
	var waiting sync.WaitGroup
	waiting.Add(files)
	together := make(chan struct{})
	go func() { waiting.Wait(); close(together) }()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	defer func() { fsync = unix.Fsync }()

	fsync = func(int) error {
		waiting.Done()
		select {
		case <-together:
			return nil
		case <-ctx.Done():
			return unix.ETIMEDOUT
		}
	}
	if err := SyncAll(slices.Repeat([]string{t.TempDir()}, files)); err != nil {
		t.Fatal(err)
	}
}
