// Command volumed stores, snapshots and replicates the volumes of a cell.
package main

import (
	"context"
	"log/slog"
	"runtime/debug"

	"colloid.net/internal/helper"
	"colloid.net/volumed"
	"colloid.net/volumed/volume"
)

func main() {
	debug.SetGCPercent(50) // most of the heap is the long-lived list of files
	helper.Main("volumed", helper.Commanded, nil, volume.ParsePolicy, func(ctx context.Context, p *helper.Process) error {
		ctx = volumed.UntilReplaced(ctx, p.Policy.Path)
		if confined, err := volumed.Confine(p.Directory, p.Policy.Path); err != nil {
			return err
		} else if !confined {
			slog.Warn("Landlock is not available, so only the service manager confines volumed")
		}

		d, err := volumed.Open(p)
		if err != nil {
			return err
		}
		defer d.Close()

		return helper.Serve(ctx, p, d)
	})
}
