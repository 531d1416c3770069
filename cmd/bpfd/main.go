// Command bpfd is the helper that runs the cluster network. The launcher or systemd starts it.
package main

import (
	"context"
	"flag"
	"log/slog"
	"os"

	"golang.org/x/sys/unix"

	"colloid.net/bpfd"
	"colloid.net/bpfd/policy"
	"colloid.net/bpfd/tunnel"
	"colloid.net/bpfd/wgworker"
	"colloid.net/internal/helper"
	"colloid.net/internal/idle"
)

func main() {
	wgworker.RunIfWorker()
	idle.KeepHeapSmall()
	var device int
	helper.Main("bpfd", helper.Commanded, func(flags *flag.FlagSet) {
		flags.IntVar(&device, "device-fd", -1, "`descriptor` of /dev/net/tun, for hosts where only root may open it")
	}, policy.Parse, func(ctx context.Context, p *helper.Process) error {
		unix.CloseOnExec(device)
		d, err := bpfd.New(p, os.NewFile(uintptr(device), "/dev/net/tun"))
		if err != nil {
			return err
		}

		released := false
		p.Release = func() { released = true } // clean up once meshd can no longer undo it
		stopWatching := d.WatchRouting()
		err = helper.Serve(ctx, p, d)
		stopWatching()

		if released && tunnel.HasContainers() {
			slog.Warn("keeping the cluster network, whose rules isolate running containers; stop runnerd first to remove it")
			released = false
		}
		if err != nil || !released && d.InUse() {
			d.SaveFlows()
			return err
		}
		return bpfd.Cleanup(p.Directory)
	})
}
