package sim

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
)

// Addresses in PINGs and unsolicited PONGs do not affect classification.
// Covers: F23.
func TestForgedPingsChangeNoClass(t *testing.T) {
	t.Parallel()
	for kind, want := range map[NATKind]wire.Reach{Public: wire.ReachPublic, PortRestricted: wire.ReachPunched} {
		w := formBehind(t, 1, []NATKind{Public, Public, Public, kind}, NetworkOptions{})
		run(t, w, time.Minute)
		victim := w.Node(3)
		before := victim.cell.Finding()
		if before.Reach != want {
			t.Fatalf("%v: %v before, want %v", kind, before.Reach, want)
		}

		random := rand.New(rand.NewPCG(23, 23))

		// Speak as a member whose traffic the NAT admits.
		liar := w.Node(1)
		liar.Pause()
		forged := speaker(liar.disk.identity, victim)
		unsealed := metricOf(t, victim, "colloid_datagrams_unsealed_total")

		for nonce := range uint32(600) {
			lie := netip.AddrPortFrom(netip.AddrFrom4([4]byte{203, 0, byte(random.Uint32()), byte(random.Uint32())}), 4444)
			header := wire.Header{Type: wire.TypePing, Sender: liar.ID(), Nonce: nonce, PayloadLength: wire.PingSize}
			if nonce%2 == 1 {
				header.Type = wire.TypePong
			}
			w.network.schedule(liar.Index, liar.Address, victim, forged.Seal(header, wire.AppendPing(nil, lie)))
			run(t, w, 50*time.Millisecond)
		}

		if now := metricOf(t, victim, "colloid_datagrams_unsealed_total"); now != unsealed {
			t.Fatalf("%v of the forged datagrams failed authentication", now-unsealed)
		}
		if after := victim.cell.Finding(); fmt.Sprint(after) != fmt.Sprint(before) {
			t.Errorf("%v: %+v became %+v", kind, before, after)
		}
	}
}

// metricOf returns one of a cell's metrics.
func metricOf(t *testing.T, n *Node, name string) float64 {
	t.Helper()
	var status api.Status
	n.Command(cell.Request{Code: api.CodeStatus, Payload: []byte{1}}, func(r cell.Response) {
		if err := json.Unmarshal(r.Payload, &status); err != nil {
			t.Fatal(err)
		}
	})

	for _, m := range status.Metrics {
		if m.Name == name {
			return m.Value
		}
	}

	t.Fatalf("no metric %s in %+v", name, status.Metrics)
	return 0
}
