package replica

import (
	"context"
	"errors"
	"os"

	"colloid.net/volumed/disk"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/snapshot"
)

const fileBlockCache = "blocks"

// BlockFile holds the snapshot.BlockCache of a history. Losing it only makes the next snapshot read everything.
type BlockFile struct{ replica *Replica }

// scannerOf returns a scanner for a tree that nothing writes to. Without versions it reads every file.
func (b BlockFile) scannerOf(tree string, versions *holder.Versions) *snapshot.Scanner {
	scanner := snapshot.NewScanner(b.replica.Store, tree, b.replica.Temporary())
	scanner.Progress = b.replica.advance
	if versions != nil {
		saved, _ := os.ReadFile(b.replica.path(fileBlockCache))
		scanner.Blocks = snapshot.NewBlockCache(versions, saved)
	}
	return scanner
}

// save needs no sync, because the cache has a checksum, and an older one stays correct.
func (b BlockFile) save(cache *snapshot.BlockCache) {
	encoded := cache.Encode()
	if disk.CheckSpace(b.replica.directory, int64(len(encoded)), b.replica.Store.Reserve) == nil {
		_ = os.WriteFile(b.replica.path(fileBlockCache), encoded, 0o600)
	}
}

// Exists reports whether the next Capture may skip parts of files.
func (b BlockFile) Exists() bool {
	_, err := os.Stat(b.replica.path(fileBlockCache))
	return err == nil
}

// Drop makes the next Capture read everything.
func (b BlockFile) Drop() error {
	if err := os.Remove(b.replica.path(fileBlockCache)); err != nil {
		return err
	}
	return disk.Sync(b.replica.directory)
}

// Check reads what Capture would skip in a view, and returns snapshot.ErrStale if that would be wrong.
func (b BlockFile) Check(ctx context.Context, tree string, versions *holder.Versions) error {
	if versions == nil {
		return errors.New("blockd has not described the view")
	}
	return b.scannerOf(tree, versions).CheckBlocks(ctx)
}
