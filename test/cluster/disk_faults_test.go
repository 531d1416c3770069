package cluster

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

func TestAHostWithAFaultyDisk(t *testing.T) {
	testenv.AfterGate(t)
	if err := CheckHosts(); err != nil {
		t.Skip(err)
	}

	testenv.Admit(t, testenv.Heavy)

	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	binaries := t.TempDir()
	must(os.WriteFile(filepath.Join(binaries, "colloid"), nil, 0o755)) // the laptop does not run it
	hosts, err := StartHosts(t.Context(), HostsOptions{Name: "colloid-disk", Hosts: 1, Binaries: binaries})
	must(err)
	defer hosts.Close()

	h := hosts.All[0]
	run := func(script string) error {
		_, err := h.Run(t.Context(), script)
		return err
	}

	disk, err := h.DiskFaults()
	must(err)
	must(h.Reboot(t.Context()))

	const delay = 2 * time.Second
	disk.DelayFlushes(delay)
	began := time.Now()
	must(run("dd if=/dev/urandom of=/var/file bs=4K count=4 conv=fsync"))
	if took := time.Since(began); took < delay {
		t.Errorf("a sync took only %v", took)
	}
	disk.DelayFlushes(0)

	path, err := h.Path("/var/file")
	must(err)
	must(disk.Spoil(path, 4096))
	if err := run("sum /var/file"); err == nil || !strings.Contains(err.Error(), "Input/output error") {
		t.Errorf("reading a bad sector: %v", err)
	}

	must(run("dd if=/dev/zero of=/var/file bs=4K count=4 conv=notrunc,fsync"))
	must(h.PowerOff())
	must(h.PowerOn(t.Context()))
	must(run("cmp -n 16384 /var/file /dev/zero"))
}
