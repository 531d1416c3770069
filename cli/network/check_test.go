package network_test

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"colloid.net/cli/cluster"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// behindNAT returns the status of a cell behind a symmetric NAT, with two home relays and one peer of each kind.
func behindNAT() *api.Status {
	return &api.Status{
		Cell: api.CellSelf{ID: clitest.LocalCell, State: "active"},
		Network: api.NetworkInfo{
			Reach: "relayed", Scope: "global IPv4", Translated: true, Observed: "203.0.113.7:40001",
			Mapping: "per-destination", Filter: "closed",
			HomeRelays: []api.HomeRelayInfo{{Cell: "00000000000000b2", Hostname: "two", HeardSeconds: 1.25},
				{Cell: "00000000000000c3", HeardSeconds: -1}},
			Candidates: []api.AddressInfo{{Address: "203.0.113.7:40001", Reach: "punched"}, {Address: "192.168.1.10:12421", Reach: "unknown"}},
		},
		Cells: []api.CellInfo{
			{ID: clitest.LocalCell, Hostname: "one", Self: true, State: "alive"},
			{ID: "00000000000000b2", Hostname: "two", State: "alive", Reach: "public", Path: "direct", Address: "198.51.100.2:12421",
				RTTMicrosecond: 20345, ReplicaPath: api.ReplicasDirect, HeardSeconds: 0.5},
			{ID: "00000000000000c3", State: "alive", Reach: "punched", Path: "punched", PathSeconds: 3661, PathAttempts: 1,
				Address: "198.51.100.3:999", HeardSeconds: 0.5},
			{ID: "00000000000000c4", State: "alive", Reach: "punched", Path: "punched", PathSeconds: 61, PathAttempts: 1,
				Address: "198.51.100.8:999", HeardSeconds: 0.5},
			{ID: "00000000000000d4", Hostname: "ev\x1b[2Jil", State: "suspect", Reach: "relayed", Path: "relayed",
				Relay: "00000000000000b2", PathAttempts: 3, Address: "198.51.100.4:1"},
			{ID: "00000000000000e5", Hostname: "old", State: "gone", Path: "none"},
			{ID: "00000000000000f6", Hostname: "lost", State: "dead", Path: "none", Address: "198.51.100.6:1"},
		},
	}
}

func TestNetcheckOutput(t *testing.T) {
	d := clitest.New(t)
	d.Status = behindNAT()
	r := d.Run("", "network", "check")

	want := `reach     relayed (global IPv4): peers use a relay unless their own NAT has endpoint-independent mapping
nat       NAT with endpoint-dependent mapping, blocks unsolicited traffic
seen as   203.0.113.7:40001
address   192.168.1.10:12421
relay     00000000000000b2 two, seen 1.2s ago
relay     00000000000000c3 -, never seen

FROM  TO                RTT      ADDRESS             MESH             TUNNEL  REPLICAS
one   two               20.35ms  198.51.100.2:12421  direct           -       direct
one   00000000000000c3  -        198.51.100.3:999    punched          -       -
one   00000000000000c4  -        198.51.100.8:999    punched          -       -
one   ev?[2Jil          -        198.51.100.4:1      relayed via two  -       -
one   lost              -        198.51.100.6:1      none             -       -
not asked for their own paths, because they are down or in no context: two, 00000000000000c3, 00000000000000c4, ev?[2Jil, lost

tunnel    none: this host has no cluster network, which needs bpfd
`
	if r.Exit != 0 || squeeze(r.Output) != squeeze(want) || strings.Contains(r.Output, "\x1b") {
		t.Errorf("exit %d:\n%s\nwant:\n%s", r.Exit, r.Output, want)
	}
}

// squeeze collapses column padding.
func squeeze(text string) string {
	var lines []string
	for line := range strings.Lines(text) {
		lines = append(lines, strings.Join(strings.Fields(line), " "))
	}
	return strings.Join(lines, "\n")
}

func TestNetcheckDescribesEachNATType(t *testing.T) {
	for _, test := range []struct {
		network api.NetworkInfo
		want    []string
	}{
		{api.NetworkInfo{Reach: "public", Scope: "private IPv4", Mapping: "none", Filter: "open"},
			[]string{"reach     public (private IPv4): this host accepts unsolicited traffic", "no NAT, allows unsolicited traffic"}},
		{api.NetworkInfo{Reach: "punched", Scope: "global IPv6", Mapping: "none", Filter: "closed"},
			[]string{"punched (global IPv6): peers reach this host by hole punching", "no NAT, blocks unsolicited traffic"}},
		{api.NetworkInfo{Reach: "punched", Mapping: "one-port", Filter: "closed"},
			[]string{"NAT with endpoint-independent mapping, blocks unsolicited traffic"}},
		{api.NetworkInfo{Reach: "relayed", Mapping: "per-destination", Filter: "unknown"},
			[]string{"endpoint-dependent mapping, filtering not known yet", "relay     none: no public host is available"}},
		{api.NetworkInfo{Reach: "unknown", Translated: true, Mapping: "unknown", Filter: "unknown"},
			[]string{"behind NAT, and treated as punched", "NAT of an unknown kind"}},
		{api.NetworkInfo{Reach: "unknown", Scope: "private IPv4", Mapping: "unknown", Filter: "unknown"},
			[]string{"not known yet: detection requires other hosts", "nat       not known yet\n", "no other hosts yet"}},
	} {
		d := clitest.New(t)
		d.Status = &api.Status{Cell: api.CellSelf{ID: clitest.LocalCell, State: "active"}, Network: test.network}
		r := d.Run("", "network", "check")
		for _, want := range test.want {
			if r.Exit != 0 || !strings.Contains(r.Output, want) {
				t.Errorf("%+v: exit %d, lacks %q:\n%s", test.network, r.Exit, want, r.Output)
			}
		}
	}
}

// The JSON output omits the local cell and departed cells from the peers.
func TestNetcheckDocument(t *testing.T) {
	d := clitest.New(t)
	d.Status = behindNAT()
	r := d.Run("", "network", "check", "-o", "json")
	var got cluster.NetcheckDocument
	if err := json.Unmarshal([]byte(r.Output), &got); err != nil || r.Exit != 0 {
		t.Fatalf("exit %d, %v", r.Exit, err)
	}
	if !reflect.DeepEqual(got.Network, d.Status.Network) || len(got.Peers) != 5 ||
		!reflect.DeepEqual(got.Peers[:4], d.Status.Cells[1:5]) {
		t.Errorf("%+v", got)
	}

	d.Status.Cells = d.Status.Cells[:1]
	if r := d.Run("", "network", "check", "-o", "json"); !strings.Contains(r.Output, `"peers": []`) {
		t.Errorf("alone: %s", r.Output)
	}
}

func TestCellsShowPaths(t *testing.T) {
	d := clitest.New(t)
	d.Status = behindNAT()
	r := d.Run("", "cells")
	for _, want := range []string{"REACH PATH RTT", "public direct 20.35ms", "punched punched - 0.5s ago",
		"suspect (no new work)|suspect", "relayed relayed via 00000000", "dead - none"} {
		found := false
		for one := range strings.SplitSeq(want, "|") {
			found = found || strings.Contains(squeeze(r.Output), one)
		}
		if !found {
			t.Errorf("lacks %q:\n%s", want, r.Output)
		}
	}
}

func TestNetcheckWrongFlags(t *testing.T) {
	d := clitest.New(t)
	for _, arguments := range [][]string{{"network", "check", "-o", "yaml"}, {"network", "check", "peer"}, {"network", "check", "--driver", "maybe"},
		{"cells", "-o", "xml"}, {"--driver", "maybe"}} {
		if r := d.Run("", arguments...); r.Exit != exit.Usage || r.Errors == "" {
			t.Errorf("%v: exit %d, %q", arguments, r.Exit, r.Errors)
		}
	}
}
