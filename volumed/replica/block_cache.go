package replica

import (
	"context"
	"errors"
	"os"

	"colloid.net/volumed/disk"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/snapshot"
)

// fileBlockCache holds the snapshot.BlockCache of a history. Losing it only makes the next snapshot read everything.
const fileBlockCache = "blocks"

// newViewScanner returns a scanner for a tree that nothing writes to. Without versions it reads every file.
func (r *Replica) newViewScanner(tree string, versions *holder.Versions) *snapshot.Scanner {
	scanner := snapshot.NewScanner(r.Store, tree, r.Temporary())
	scanner.Progress = r.advance
	if versions != nil {
		saved, _ := os.ReadFile(r.path(fileBlockCache))
		scanner.Blocks = snapshot.NewBlockCache(versions, saved)
	}
	return scanner
}

// saveBlockCache needs no sync, because the cache has a checksum, and an older one stays correct.
func (r *Replica) saveBlockCache(cache *snapshot.BlockCache) {
	encoded := cache.Encode()
	if disk.CheckSpace(r.directory, int64(len(encoded)), r.Store.Reserve) == nil {
		_ = os.WriteFile(r.path(fileBlockCache), encoded, 0o600)
	}
}

// HasBlockCache reports whether the next Capture may skip parts of files.
func (r *Replica) HasBlockCache() bool {
	_, err := os.Stat(r.path(fileBlockCache))
	return err == nil
}

// DropBlockCache makes the next Capture read everything.
func (r *Replica) DropBlockCache() error {
	if err := os.Remove(r.path(fileBlockCache)); err != nil {
		return err
	}
	return disk.Sync(r.directory)
}

// CheckBlockCache reads what Capture would skip in a view, and returns snapshot.ErrStale if that would be wrong.
func (r *Replica) CheckBlockCache(ctx context.Context, tree string, versions *holder.Versions) error {
	if versions == nil {
		return errors.New("blockd has not described the view")
	}
	return r.newViewScanner(tree, versions).CheckBlocks(ctx)
}
