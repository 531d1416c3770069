package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"testing"
	"unsafe"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Covers: F34.
func TestIPv6OnlyCluster(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	testenv.Needs(t, testenv.Containers)
	f := startWith(t, cluster.Options{Version6: true})
	f.run(f.Cells[0], 0, "apply", "-f", f.config(2, ""))
	for _, answer := range f.answers(f.Cells[2], 2) {
		t.Log(answer)
	}
}

// This covers both selecting epoll and falling back to it.
// Covers: F125.
func TestEpollEndToEnd(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, test := range []struct {
		name, driver string
		options      cluster.Options
	}{
		{"chosen", "epoll", cluster.Options{Cells: 2, CellArguments: []string{"--driver", "epoll"}}},
		{"refused by seccomp", "epoll (io_uring refused: operation not permitted)",
			cluster.Options{Cells: 2, DenyRing: true}},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := startWith(t, test.options)
			f.run(f.Cells[0], 0, "apply", "-f", f.config(2, ""))
			f.answers(f.Cells[1], 2)
			for _, cell := range f.Cells {
				status, err := cell.Status(t.Context())
				if err != nil || status.Cell.Driver != test.driver {
					t.Errorf("%s: driver %q, want %q; %v", cell.Name, status.Cell.Driver, test.driver, err)
				}
				if text := f.run(cell, 0, "status", "--verbose"); !strings.Contains(text, test.driver) {
					t.Errorf("status does not contain %q:\n%s", test.driver, text)
				}
			}
		})
	}
}

// kernelAllowsURing reports whether a cell without privileges can have a ring of Linux 6.0.
func kernelAllowsURing() bool {
	disabled, err := os.ReadFile("/proc/sys/kernel/io_uring_disabled")
	if err == nil && strings.TrimSpace(string(disabled)) != "0" {
		return false
	}

	const singleIssuer = 1 << 12
	parameters := [30]uint32{2: singleIssuer} // struct io_uring_params
	fd, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, 1, uintptr(unsafe.Pointer(&parameters)), 0)
	if errno != 0 {
		return false
	}

	unix.Close(int(fd))
	return true
}

// Cells use io_uring wherever the kernel allows it, so that the other tests exercise the driver that is shipped.
// Elsewhere, status shows why it is unavailable.
// Covers: F124.
func TestTheDriverIsShown(t *testing.T) {
	testenv.Gate(t)
	t.Parallel()
	f := start(t, 1)
	status, err := f.Cells[0].Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	// Newer kernels charge rings to a limit on locked memory, which the cells of all running tests share.
	driver := status.Cell.Driver
	want := "epoll (io_uring refused: "
	if kernelAllowsURing() && !strings.Contains(driver, unix.ENOMEM.Error()) {
		want = "io_uring ("
	}

	if !strings.HasPrefix(driver, want) {
		t.Errorf("driver %q, want %q at its start", driver, want)
	}
	if text := f.run(f.Cells[0], 0, "status", "--verbose"); !strings.Contains(text, driver) {
		t.Errorf("status does not contain %q:\n%s", driver, text)
	}

	t.Log(driver)
}

// With an MTU of 1100, both the affected cell and its peers report the problem.
// Covers: F30.
func TestLowMTUIsReported(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	testenv.Needs(t, testenv.Containers)
	f := start(t, 3)
	lowMTU := f.Cells[2]

	setMTU := func(mtu int) {
		t.Helper()
		if err := lowMTU.Do(func() error { return setOnlyMTU(mtu) }); err != nil {
			t.Fatal(err)
		}
	}

	setMTU(1100)
	for _, cell := range f.Cells {
		f.wait(cell.Name+" says that the path is unusable", func(ctx context.Context) error {
			result, err := cell.Run(ctx, "status")
			if err != nil || result.Exit != 3 || !strings.Contains(result.Output, "MTU") {
				return fmt.Errorf("exit %d, %v: %s", result.Exit, err, result.Output)
			}
			return nil
		})
	}

	setMTU(1500)
	for _, cell := range f.Cells {
		f.wait(cell.Name+" to clear the alarm", func(ctx context.Context) error {
			result, err := cell.Run(ctx, "status")
			if err != nil || result.Exit != 0 {
				return fmt.Errorf("exit %d, %v: %s", result.Exit, err, result.Output)
			}
			return nil
		})
	}
}

// setOnlyMTU sets the MTU of the current namespace's only non-loopback interface.
func setOnlyMTU(mtu int) error {
	links, err := netlink.LinkList()
	if err != nil {
		return err
	}

	for _, link := range links {
		if link.Attrs().Flags&net.FlagLoopback == 0 && link.Type() == "veth" {
			return netlink.LinkSetMTU(link, mtu)
		}
	}

	return errors.New("no link")
}

// burst is the number of datagrams that one anti-entropy session or a healing 200-cell cluster may send at once.
const burst = 2000

// The socket buffer must hold the whole burst.
// Covers: F29.
func TestBurstOfDatagramsIsNotLost(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	testenv.Needs(t, testenv.Containers)
	f := start(t, 1)
	cell := f.Cells[0]
	before := f.metric(cell, "colloid_datagrams_received_total")

	connection, err := dialDatagrams(cell)
	if err != nil {
		t.Fatal(err)
	}
	defer connection.Close()

	for range burst {
		if _, err := connection.Write(make([]byte, 1200)); err != nil {
			t.Fatal(err)
		}
	}

	var received float64
	err = cluster.WaitFor(t.Context(), waitTimeout, "the burst", func(context.Context) error {
		if received = f.metric(cell, "colloid_datagrams_received_total") - before; received < burst {
			return fmt.Errorf("%v datagrams of %d", received, burst)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

func dialDatagrams(cell *cluster.Cell) (connection net.Conn, err error) {
	err = cell.Do(func() error {
		connection, err = net.Dial("udp", cell.Endpoint())
		return err
	})
	return connection, err
}

func (f *fixture) metric(cell *cluster.Cell, name string) float64 {
	f.t.Helper()
	value, found := f.metrics(cell)[name]
	if !found {
		f.t.Fatalf("no metric %s", name)
	}
	return value
}

// metrics returns a cell's unlabelled metrics.
func (f *fixture) metrics(cell *cluster.Cell) map[string]float64 {
	f.t.Helper()
	all := map[string]float64{}
	for line := range strings.Lines(f.run(cell, 0, "status", "--metrics")) {
		if words := strings.Fields(line); len(words) == 2 {
			if value, err := strconv.ParseFloat(words[1], 64); err == nil {
				all[words[0]] = value
			}
		}
	}

	return all
}

func TestMetricsHaveTheUsageOfInstancesOnAllCells(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 2)
	f.run(f.Cells[0], 0, "apply", "-f", f.config(2, ""), "--wait")

	f.wait("the usage of both replicas", func(context.Context) error {
		text := f.run(f.Cells[0], 0, "status", "--metrics")
		for _, name := range []string{"colloid_instance_cpu_seconds_total", "colloid_instance_memory_bytes"} {
			if count := strings.Count(text, "\n"+name+"{"); count != 2 {
				return fmt.Errorf("%d series of %s", count, name)
			}
		}
		return nil
	})
}
