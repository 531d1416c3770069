package doctor

import (
	"net/netip"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

func TestFailedUnitsAreReported(t *testing.T) {
	for line, want := range map[string]string{
		"colloid-meshd.service loaded failed failed Colloid":         Fail,
		"colloid-gwd.service loaded activating auto-restart Colloid": Fail,
		"colloid-meshd.service loaded inactive dead Colloid":         Warn,
		"colloid-meshd.service loaded active running Colloid":        "",
		"colloid-edged.service loaded inactive dead Colloid":         "",
		"colloid-bpfd.service masked failed failed Colloid":          "",
	} {
		if got := append(unitFindings(line), Finding{})[0]; got.Level != want {
			t.Errorf("%s: got %+v", line, got)
		}
	}
}

func TestDroppedCapabilitiesAreNamed(t *testing.T) {
	const both, one = "cap_net_raw cap_bpf\n", "cap_net_raw\n"
	for _, c := range []struct {
		state, bounding, ambient string
		hasUser                  bool
		want                     string
	}{
		{"loaded\n", both, both, true, ""},
		{"loaded\n", one, both, true, "CAP_BPF"},
		{"loaded\n", both, one, true, "CAP_BPF"},
		{"loaded\n", both, "\n", false, ""},
		{"loaded\n", "\n", "\n", false, "CAP_NET_RAW CAP_BPF"},
		{"masked\n", both, "\n", true, ""},
	} {
		properties := "CapabilityBoundingSet=" + c.bounding + "AmbientCapabilities=" + c.ambient + "LoadState=" + c.state
		if got := droppedCapabilities(properties, []uintptr{unix.CAP_NET_RAW, unix.CAP_BPF}, c.hasUser); strings.Join(got, " ") != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestReadableUsesTheDaemonsUser(t *testing.T) {
	testenv.Needs(t, testenv.OtherUsers)

	private := t.TempDir() + "/private"
	if err := os.WriteFile(private, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	for file, ok := range map[string]bool{private: false, private + ".missing": true, "/etc/passwd": true} {
		if err := Readable("nobody", file); (err == nil) != ok {
			t.Errorf("%s: %v", file, err)
		}
	}
}

func TestForeignBindAddressFails(t *testing.T) {
	for address, want := range map[string]string{"203.0.113.99": Fail, "0.0.0.0": ""} {
		var got string
		Host{Address: netip.MustParseAddr(address), Running: true}.port(func(level, _, _ string) { got = level })
		if got != want {
			t.Errorf("%s: got %q", address, got)
		}
	}
}
