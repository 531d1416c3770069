package datapath

import (
	"net/netip"
	"os"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

const redirected = 7 // TC_ACT_REDIRECT

var (
	vip4, client4 = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("198.51.100.1")
	vip6, client6 = netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("2001:db8:1::1")
	remote        = Backend{ID: 0x0a400102, Tunnel: netip.MustParseAddr("10.0.0.2"), Ready: true}
	local         = Backend{ID: 0x0a400202, Ready: true}
)

type harness struct {
	testing.TB
	*Datapath
}

func load(t testing.TB, backends ...Backend) harness {
	if os.Geteuid() != 0 {
		t.Skip("loading BPF programs needs root")
	}
	// The verifier is stricter with bpfd's capabilities than with root's. The thread ends with the test.
	runtime.LockOSThread()
	const low, high = 1 << unix.CAP_NET_ADMIN, 1 << (unix.CAP_BPF - 32)
	sets := [2]unix.CapUserData{{Effective: low, Permitted: low}, {Effective: high, Permitted: high}}
	if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0]); err != nil {
		t.Fatal(err)
	}
	d, err := Load()
	if err != nil {
		t.Fatalf("%+v", err)
	}
	t.Cleanup(d.Close)
	h := harness{t, d}
	h.set(backends...)
	return h
}

func (h harness) set(backends ...Backend) {
	var list []Service
	for _, vip := range []netip.Addr{vip4, vip6} {
		list = append(list, Service{
			Address: netip.AddrPortFrom(vip, 80), Protocol: unix.IPPROTO_TCP, Gateway: remote.Tunnel, Backends: backends,
		})
	}
	if err := h.Update(99, list); err != nil {
		h.Fatal(err)
	}
}

func (h harness) tunnels(program string, frame []byte) bool {
	verdict, _, err := h.Programs[program].Test(frame)
	if err != nil && len(frame) >= 54 { // newer kernels refuse to run a frame without a whole IP header
		h.Fatal(err)
	}
	return verdict == redirected
}

func ip(from, to netip.Addr, protocol byte, payload ...[]byte) []byte {
	header := []byte{0x45, 9: protocol, 11: 0}
	if to.Is6() {
		header = []byte{0x60, 6: protocol, 64}
	}
	return slices.Concat(header, from.AsSlice(), to.AsSlice(), slices.Concat(payload...))
}

func ethernet(packet []byte) []byte {
	if packet[0]>>4 == 6 {
		return append([]byte{12: 0x86, 0xdd}, packet...)
	}
	return append([]byte{12: 8, 0}, packet...)
}

const syn, ack = 0x02, 0x10

func tcp(from, to int, flags byte) []byte {
	return []byte{byte(from >> 8), byte(from), byte(to >> 8), byte(to), 13: flags, 19: 0}
}

func with(packet []byte, offset int, value byte) []byte {
	packet[offset] = value
	return packet
}

// Covers: F105, F106.
func TestPacketForms(t *testing.T) {
	h, request, reply, data := load(t, remote), tcp(999, 80, ack), tcp(80, 999, ack), make([]byte, 24)
	for _, test := range []struct {
		name   string
		packet []byte
		want   bool
	}{
		{"IPv4", ip(client4, vip4, 6, request), true},
		{"IPv6", ip(client6, vip6, 6, request), true},
		{"other port", ip(client4, vip4, 6, reply), false},
		{"other protocol", ip(client4, vip4, 17, request), false},
		{"other address", ip(client4, vip4.Next(), 6, request), false},
		{"options", with(ip(client4, vip4, 6, data[:8], request), 0, 0x47), true},
		{"short header length", with(ip(client4, vip4, 6, request), 0, 0x44), false},
		{"extension headers", ip(client6, vip6, 0, []byte{60, 7: 0}, []byte{6, 1, 15: 0}, request), true},
		{"unknown fragment", with(ip(client4, vip4, 6, request), 7, 3), false},
		{"first fragment", with(ip(client4, vip4, 6, request), 6, 0x20), true},
		{"later fragment", with(ip(client4, vip4, 6, data), 7, 3), true},
		{"first IPv6 fragment", ip(client6, vip6, 44, []byte{6, 3: 1, 7: 9}, request), true},
		{"later IPv6 fragment", ip(client6, vip6, 44, []byte{6, 3: 24, 7: 9}, data), true},
		{"unknown IPv6 fragment", ip(client6, vip6, 44, []byte{6, 3: 24, 7: 8}, request), false},
		{"fragmentation needed", ip(client4.Next(), vip4, 1, []byte{3, 4, 7: 0}, ip(vip4, client4, 6, reply[:8])), true},
		{"packet too big", ip(client6.Next(), vip6, 58, []byte{2, 7: 0}, ip(vip6, client6, 6, reply)), true},
		{"ping", ip(client4, vip4, 1, []byte{8, 7: 0}, ip(vip4, client4, 6, reply)), false},
	} {
		if got := h.tunnels("from_client", ethernet(test.packet)); got != test.want {
			t.Errorf("%s: tunneled %v, want %v", test.name, got, test.want)
		}
	}
	for _, frame := range [][]byte{ethernet(ip(client4, vip4, 6, request)), ethernet(ip(client6, vip6, 6, request))} {
		for size := 14; size < len(frame)-6; size++ {
			if h.tunnels("from_client", frame[:size]) {
				t.Errorf("tunneled a frame truncated to %d bytes", size)
			}
		}
		if h.tunnels("to_client", frame) || h.tunnels("from_client", slices.Insert(frame, 12, 0x81, 0, 0, 5)) {
			t.Error("tunneled an outgoing request or another VLAN's frame")
		}
	}
	if !h.tunnels("to_client", ethernet(ip(vip4, client4, 6, reply))) {
		t.Error("a reply bypassed the gateway")
	}
}

// Covers: F102, F103, F109.
func TestFlowsStayUntilTheirBackendExits(t *testing.T) {
	h := load(t, remote)
	send := func(port int, flags byte) bool {
		return h.tunnels("from_client", ethernet(ip(client4, vip4, 6, tcp(port, 80, flags))))
	}
	send(1, syn)
	draining := Backend{ID: remote.ID, Tunnel: remote.Tunnel}
	if h.set(local, draining); !send(1, ack) || send(2, syn) {
		t.Error("a draining backend must keep its handshake and get no new one")
	}
	saved := h.Flows()
	if len(saved) != flowSize+cellSize {
		t.Errorf("the flow table has %d bytes, want only the established flow", len(saved))
	}
	h = load(t, local, draining)
	if h.AddFlows(saved); !send(1, ack) {
		t.Error("a restart lost the flow")
	}
	if h.set(local); send(1, ack) {
		t.Error("the flow outlived its backend")
	}
	h.set(local, remote)
	share := 0
	for port := range 1000 {
		if send(port, syn) {
			share++
		}
	}
	if share < 430 || share > 570 {
		t.Errorf("one of two backends got %d of 1000 flows", share)
	}
}

func BenchmarkKnownFlow(b *testing.B) {
	frame := ethernet(ip(client4, vip4, 6, tcp(999, 80, ack)))
	if _, _, err := load(b, remote).Programs["from_client"].Benchmark(frame, b.N, b.ResetTimer); err != nil {
		b.Fatal(err)
	}
}
