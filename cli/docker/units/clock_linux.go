package units

import (
	"time"

	"golang.org/x/sys/unix"
)

// sinceBoot reads the clock of systemd's monotonic timestamps.
func sinceBoot() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // every kernel has that clock
	return time.Duration(now.Nano())
}
