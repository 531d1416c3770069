package e2e

import (
	"context"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

// The other tests on hosts prove nothing unless their faults are real.
func TestHostsBehaveLikeMachines(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startHosts(t, 1)
	h := f.host(1)
	const bootID = "cat /proc/sys/kernel/random/boot_id"

	f.same("PID 1", f.on(h, "cat /proc/1/comm"), "systemd")
	f.same("writable kernel settings", f.on(h, "find /proc/sys/vm /sys/module -maxdepth 3 -writable"), "")

	first := f.on(h, bootID+"; echo kept >/flushed; ip link add old type bridge")
	f.check(h.Reboot(t.Context()))
	f.on(h, "grep kept /flushed; test ! -e /sys/class/net/old; test $("+bootID+") != "+first)

	// A sync(2) by any process of this machine saves the unsynced file, so one loss is proof enough.
	f.wait("a power cut to lose an unsynced write", func(ctx context.Context) error {
		f.on(h, "rm -f /synced /unsynced; echo kept >/synced; sync /synced /; echo lost >/unsynced")
		f.check(h.PowerOff())
		f.check(h.PowerOn(ctx))
		f.on(h, "grep kept /synced")
		_, err := h.Run(ctx, "test ! -s /unsynced")
		return err
	})

	before := f.on(h, bootID)
	f.check(h.Pause())
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()

	if conn, err := f.hosts.Dial(ctx, "tcp", h.Address.String()+":22"); err == nil {
		conn.Close()
		t.Error("a paused host accepted a connection")
	}

	f.check(h.Resume())
	f.same("boot ID after a pause", f.on(h, bootID), before)

	f.check(h.Replace(t.Context()))
	f.on(h, "test ! -e /synced")
}
