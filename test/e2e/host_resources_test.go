package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/vishvananda/netlink"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// awaitOnly waits until a workload has exactly one instance, which is ready on the given cell.
func (c *containers) awaitOnly(key string, cell *cluster.Cell) {
	c.t.Helper()
	c.waitLong(key+" to run on "+cell.Name, func(ctx context.Context) error {
		all, err := c.copiesOf(ctx, key)
		if err == nil && (len(all) != 1 || all[0].cell != cell || all[0].instance.State != "ready") {
			err = fmt.Errorf("the instances are %s", describeCopies(all))
		}
		return err
	})
}

func TestDevicesAddressesAndSlotsDecidePlacement(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	testenv.Needs(t, testenv.Containers)
	devices, err := os.MkdirTemp("/dev", "colloid-test-")
	if err != nil {
		t.Skip("needs a writable /dev:", err)
	}
	t.Cleanup(func() { os.RemoveAll(devices) })

	c := startContainers(t, func(_ string, cell int) string {
		return []string{
			"instances 0\n",
			fmt.Sprintf("device %s/serial\ndevice %[1]s/bus\n", devices),
			fmt.Sprintf("device %s/serial\n", devices),
		}[cell]
	})

	f := &volumeFixture{fixture: c.fixture}
	c.push("box:1", "one", nil)

	// The nodes are copies of /dev/zero that only the host's root may open.
	compose := filepath.Join(t.TempDir(), "compose.yaml")
	f.must(os.WriteFile(compose, fmt.Appendf(nil, `
name: lab
services:
  probe:
    image: %s
    devices: ["%s/serial:/dev/ttyUSB0", "%[2]s/bus:/dev/bus:r"]
    stop_grace_period: 1s
    command:
      - sh
      - -c
      - |
        echo >/dev/ttyUSB0 && echo read $$(head -c 3 /dev/ttyUSB0 | wc -c) and $$(head -c 4 /dev/bus/1/disk | wc -c) bytes
        chmod 666 /dev/bus/1/disk; echo >/dev/bus/1/disk || echo the bus has only $$(ls /dev/bus) and is read-only
        sleep 1000
`, c.in("box:1"), devices), 0o600))

	f.run(f.Cells[0], 3, "up", "-d", "-f", compose) // no host has the devices yet
	f.awaitOutput(f.Cells[0], "2 without the device", "status")
	f.must(shellIn(devices, "mkdir -p bus/1; mknod -m 600 zero c 1 5; ln -s zero serial; mknod -m 600 bus/1/disk c 1 5; "+
		"ln -s /dev/kmsg bus/escape"))
	c.awaitOnly("spread.lab-probe", f.Cells[1])
	c.awaitOutput("logs lab-probe", "read 3 and 4 bytes")
	c.awaitOutput("logs lab-probe", "the bus has only 1 and is read-only")

	floating, _ := netlink.ParseAddr("192.0.2.7/32")
	change := func(cell *cluster.Cell, operation func(netlink.Link, *netlink.Addr) error) {
		f.must(cell.Do(func() error {
			link, err := netlink.LinkByName("lo")
			if err != nil {
				return err
			}
			return operation(link, floating)
		}))
	}

	change(f.Cells[2], netlink.AddrAdd)
	f.applyText("spread web { image %s; command sleep 1000; port 192.0.2.7:8080:80; health none; stop_grace 1s }", c.in("box:1"))
	c.awaitOnly("spread.web", f.Cells[2])
	f.awaitOutput(f.Cells[0], "its host lacks the address 192.0.2.7", "explain", "web")
	change(f.Cells[2], netlink.AddrDel)
	change(f.Cells[1], netlink.AddrAdd)
	c.awaitOnly("spread.web", f.Cells[1])
}
