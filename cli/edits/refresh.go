package edits

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

// Refresh gives a definition that is not deployed yet the present files of its copies, and reports whether any has changed. The
// caller must then compute the digest of its environment again.
func Refresh(ctx context.Context, a *client.App, d *plan.Desired) (hasChanged bool, err error) {
	for i, c := range d.Copies {
		if c.IsKept {
			continue
		}

		r := hostOf(a).look(&followed{Copy: c})
		if errors.Is(r.err, fs.ErrPermission) && c.IsImported {
			r.take(readAsRoot(ctx, a, c))
		}
		if r.isSent() {
			continue
		}

		if err := r.replaceIn(d); err != nil {
			return false, fmt.Errorf("read %s again: %w", c.Source, err)
		}
		NoteFiles(&d.Copies[i], r.files)
		hasChanged = true
	}
	return hasChanged, nil
}

func readAsRoot(ctx context.Context, a *client.App, c plan.Copy) ([]workload.File, error) {
	found, err := ReadHostPath(ctx, a, c)
	if err == nil && found.Problem != "" {
		err = errors.New(found.Problem)
	}
	return found.Files, err
}

// replaceIn puts the files that were read into a definition.
func (r *reading) replaceIn(d *plan.Desired) error {
	if r.err != nil {
		return r.err
	}

	environment, err := workload.DecodeEnvironment(d.Environment)
	if err != nil {
		return err
	}
	stored := r.FilesIn(environment)
	if err := r.fit(stored); err != nil {
		return err
	}

	changed := hashesOf(r.Copy, stored).differences(r.hashes)
	slices.Sort(changed)
	encoded, err := workload.EncodeEnvironment(r.putIn(environment, changed))
	if err == nil {
		d.Environment = encoded
	}
	return err
}
