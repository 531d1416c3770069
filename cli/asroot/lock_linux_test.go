package asroot

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"time"
)

func TestLocksExcludeEachOther(t *testing.T) {
	for _, c := range []struct {
		name          string
		first, second LockKind
		want          error
	}{
		{"two shared", Shared, Shared, nil},
		{"shared waits for exclusive", Exclusive, Shared, context.DeadlineExceeded},
		{"exclusive waits for shared", Shared, Exclusive, context.DeadlineExceeded},
		{"no wait", Shared, ExclusiveIfFree, ErrLocked},
	} {
		t.Run(c.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "lock")
			unlockFirst, err := Lock(t.Context(), path, c.first)
			if err != nil {
				t.Fatal(err)
			}

			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
			defer cancel()
			unlockSecond, err := Lock(ctx, path, c.second)
			if !errors.Is(err, c.want) {
				t.Fatalf("the second lock has ended with %v, want %v", err, c.want)
			}
			if err == nil {
				unlockSecond()
			}

			// A wait that was given up must not keep the lock.
			unlockFirst()
			unlock, err := Lock(t.Context(), path, Exclusive)
			if err != nil {
				t.Fatal(err)
			}
			unlock()
		})
	}
}
