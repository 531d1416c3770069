package volumed

import (
	"context"
	"errors"
	"fmt"

	"colloid.net/internal/cmdline"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/snapshot"
)

// scrubBlockCache compares the last snapshot with a full read of the parts of the volume that the next one would skip.
// Unless that confirms them, the next snapshot reads everything. It returns an error if they differ.
func (h *history) scrubBlockCache(ctx context.Context) error {
	if !h.replica.Blocks.Exists() {
		return nil
	}

	err := h.daemon.withVersions(ctx, h.name, false, func(root string, versions *holder.Versions) error {
		return errors.Join(h.replica.Blocks.Check(ctx, root, versions), confirmReads(root))
	})
	if err == nil || ctx.Err() != nil {
		return nil
	}

	dropErr := h.replica.Blocks.Drop()
	if !errors.Is(err, snapshot.ErrStale) { // another cell owns the volume, for example
		return dropErr
	}

	h.replica.Note("%v", err)
	return errors.Join(fmt.Errorf("%w: check the file, and run `%s`",
		err, cmdline.Format("colloid volume snapshot %s", h.name)), dropErr)
}
