package firewall

import (
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv/netnstest"
	"colloid.net/ipc/bpfpb"
)

// Instances stay ready behind such a firewall, so only the alarm tells the operator.
func TestFirewallThatDropsForwardedTrafficIsCritical(t *testing.T) {
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skip("needs nft (the Debian package nftables)")
	}

	c := newCell(t)
	var monitor Monitor
	var alarm *bpfpb.Alarm
	check := func() error {
		alarm = monitor.Check(c.config)
		return nil
	}

	c.host.Do(check)
	c.app.Expect(localApp, remoteApp+":80", remoteApp+" from "+localApp)
	c.host.Do(check)
	if alarm != nil {
		t.Fatalf("without a firewall: %v", alarm)
	}

	const ufw = "table ip filter { chain ufw-user-forward {}; chain FORWARD { type filter hook forward priority 0; policy drop; }; }"
	c.host.Do(exec.Command("nft", ufw).Run)
	c.app.Expect(localApp, remoteApp+":80", netnstest.Dropped)
	c.host.Do(check)
	if !alarm.GetCritical() {
		t.Errorf("got %v, want a critical alarm", alarm)
	}
}

func TestAMonitorWithoutCountersSaysSo(t *testing.T) {
	c := newCell(t)
	var alarm *bpfpb.Alarm
	c.host.Do(func() error {
		// Capabilities belong to a thread. Without them, the kernel refuses the monitor's table.
		header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
		var all [2]unix.CapUserData
		if err := unix.Capget(&header, &all[0]); err != nil {
			return err
		}

		none := all
		none[0].Effective = 0
		if err := unix.Capset(&header, &none[0]); err != nil {
			return err
		}

		alarm = new(Monitor).Check(c.config)
		return unix.Capset(&header, &all[0])
	})

	if !strings.Contains(alarm.GetText(), "cannot tell whether a firewall") {
		t.Errorf("got %v", alarm)
	}
}
