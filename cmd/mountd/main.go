// Command mountd mounts synchronous volumes. The launcher or systemd starts it when its policy changes, and it exits with
// status 0 if the policy allows none.
package main

import (
	"context"
	"os"

	"colloid.net/internal/helper"
	"colloid.net/internal/idle"
	"colloid.net/volumed/mountd"
)

func main() {
	mountd.RunChild(os.Args[1:])

	idle.KeepHeapSmall()
	helper.Main("mountd", helper.Standalone, nil, mountd.ParsePolicy, func(ctx context.Context, p *helper.Process) error {
		// The holders keep the mounts, so a restart needs no preparation.
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		go func() {
			<-p.RestartRequests()
			stop()
		}()

		return mountd.Run(ctx, p, p.ReleaseRequests())
	})
}
