package tunnel

import (
	"slices"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

func TestOneSideRetriesTheFirstHandshakeEarly(t *testing.T) {
	const low, high = 0x0a400100, 0x0a400200
	start := time.Now()
	for _, test := range []struct {
		own, peer uint32
		handshake time.Time
		want      []int // seconds at which the entry is recreated
	}{{low, high, time.Time{}, []int{1, 2, 4}}, {high, low, time.Time{}, nil}, {low, high, start, nil}} {
		c := Config{Range: clusternet.Default, Network: &bpfpb.Network{
			Subnet: test.own, Peers: []*bpfpb.Peer{{Subnet: test.peer, PublicKey: make([]byte, 32)}},
		}}
		added, _ := c.diff(nil, nil)
		present := []wgtypes.Peer{{AllowedIPs: added[0].AllowedIPs, LastHandshakeTime: test.handshake}}
		r := retries{}
		r.start(added, start)
		var got []int

		for second := range 30 {
			if changes, _ := c.diff(present, r.due(present, start.Add(time.Duration(second)*time.Second))); len(changes) == 2 {
				got = append(got, second)
			}
		}

		if !slices.Equal(got, test.want) {
			t.Errorf("%+v: retried at %v", test, got)
		}
	}
}
