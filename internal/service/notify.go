package service

import (
	"context"
	"log/slog"
	"syscall"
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

// RestartSignal asks a daemon to exit because it is about to be started again. Unlike after SIGTERM, the cluster is
// told first, and waits for the daemon instead of failing over.
const RestartSignal = syscall.SIGUSR2

// RestartTimeout bounds the time between RestartSignal and the daemon's exit if meshd hangs.
const RestartTimeout = 15 * time.Second
