package tunnel

import (
	"strings"
	"testing"

	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

func FuzzWorkerReply(f *testing.F) {
	f.Add("private_key=00\npublic_key=00\nendpoint=[::1]:1\nallowed_ip=10.0.0.0/24\ntx_bytes=1\nerrno=0\n\n")
	f.Add("public_key=\nendpoint=x\nallowed_ip=::ffff:0:0/100\n\n")
	c := Config{Range: clusternet.Default, Network: &bpfpb.Network{
		Peers: []*bpfpb.Peer{{PublicKey: make([]byte, 32), Endpoint: "192.0.2.1:1"}},
	}}

	f.Fuzz(func(t *testing.T, reply string) {
		if device, err := parseReply(strings.NewReader(reply)); err == nil {
			if _, counters := c.diff(device.Peers, nil); len(counters) != len(c.Peers) {
				t.Errorf("the worker added peers: %v", counters)
			}
		}
	})
}
