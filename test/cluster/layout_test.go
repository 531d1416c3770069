package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

func TestALinkDelaysLimitsAndLosesPackets(t *testing.T) {
	packet := make([]byte, 1250)
	packet[0] = 4 << 4
	copy(packet[12:], publicAddress(0, 1).AsSlice())
	copy(packet[16:], publicAddress(1, 2).AsSlice())

	// The sender offers 10 Mbit/s for ten seconds.
	for name, test := range map[string]struct {
		link        Link
		least, most int
	}{
		"perfect":   {Link{}, 10_000, 10_000},
		"far":       {Link{RoundTrip: 2 * time.Second}, 9000, 9000},
		"slow":      {Link{Megabits: 5}, 4990, 5000},
		"lossy":     {Link{LossPercent: 10}, 8700, 9300},
		"separated": {Link{LossPercent: 100}, 0, 0},
	} {
		test.link.Sites = [2]int{1, 0}
		network := newWAN(Layout{Links: []Link{test.link}})
		now, received := time.Now(), 0
		for range 10_000 {
			now = now.Add(time.Millisecond)
			network.accept(packet, now)
			network.deliver(now, func([]byte) { received++ })
		}

		if received < test.least || received > test.most {
			t.Errorf("a %s link has delivered %d packets, want %d to %d", name, received, test.least, test.most)
		}
	}
}

func TestHostsAtHomeAreBehindANAT(t *testing.T) {
	testenv.Full(t)
	if err := CheckHosts(); err != nil {
		t.Skip(err)
	}

	binaries := t.TempDir()
	if err := os.WriteFile(filepath.Join(binaries, "colloid"), nil, 0o755); err != nil { // the laptop does not run it
		t.Fatal(err)
	}

	hosts, err := StartHosts(t.Context(), HostsOptions{Name: "colloid-layout", Layout: Layouts["home"], Binaries: binaries})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := hosts.Close(); err != nil {
			t.Error(err)
		}
		if left := Leftovers(hosts.Directory); len(left) > 0 {
			t.Errorf("left behind: %v", left)
		}
	}()

	connect := func(from, to *Host) (string, error) {
		return from.Run(t.Context(), fmt.Sprintf("timeout 5 bash -c 'exec 3<>/dev/tcp/%[1]s/22; ss -Htin dst %[1]s'", to.Address))
	}

	home, neighbor, rented := hosts.All[0], hosts.All[1], hosts.All[2]
	if _, err := connect(home, neighbor); err != nil {
		t.Error(err)
	}
	if _, err := connect(rented, home); err == nil {
		t.Error("the rented host has reached a private address")
	}

	socket, err := connect(home, rented)
	if err != nil {
		t.Fatal(err)
	}

	var milliseconds float64
	_, minimum, _ := strings.Cut(socket, "minrtt:")
	if _, err := fmt.Sscan(minimum, &milliseconds); err != nil || milliseconds < 30 || !strings.Contains(socket, "cubic") {
		t.Errorf("want CUBIC and a round trip of at least 30 ms, got %s", socket)
	}
	t.Log(socket)
}
