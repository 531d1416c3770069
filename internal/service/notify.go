package service

import (
	"context"
	"log/slog"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// Notify tells systemd that the daemon is ready and then feeds its watchdog until ctx is cancelled. probe must make a
// round trip through the daemon's event loop, so that systemd restarts a daemon that hangs. Without systemd, Notify
// returns after the first probe.
func Notify(ctx context.Context, probe func()) {
	timeout, _ := daemon.SdWatchdogEnabled(false)
	for state := daemon.SdNotifyReady; ; state = daemon.SdNotifyWatchdog {
		probe()
		if _, err := daemon.SdNotify(false, state); err != nil {
			slog.Warn("cannot notify systemd", "error", err)
		}
		if timeout == 0 {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(timeout / 4):
		}
	}
}
