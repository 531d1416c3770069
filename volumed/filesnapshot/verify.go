package filesnapshot

import (
	"cmp"
	"context"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
)

// Verify reads the snapshot's chunks, and returns cas.ErrMissing at the first that is absent or corrupt.
func (s *Snapshot) Verify(ctx context.Context, store *cas.Store) error {
	buffer := new(cas.Buffer)
	return s.Walk(store, func(e *volumepb.Entry) error {
		for h := range Extents(e.Extents).Chunks() {
			_, err := store.Get(h, buffer)
			if err := cmp.Or(err, ctx.Err()); err != nil {
				return err
			}
		}
		return nil
	})
}
