package datapath

import (
	"bytes"
	"net/netip"
	"runtime"
	"slices"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

const redirected, transmitted = 7, 3 // TC_ACT_REDIRECT, XDP_TX

var (
	vip4, client4 = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("198.51.100.1")
	vip6, client6 = netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("2001:db8:1::1")
	remote        = Backend{ID: 0x0a400102, Tunnel: netip.MustParseAddr("10.0.0.2"), Route: route, Ready: true}
	route         = Route{Interface: 1, MTU: 1500, NextHopMAC: [6]byte{2, 5: 9}} // test packets arrive on the loopback interface
	self          = netip.MustParseAddr("10.0.0.1")
	local         = Backend{ID: 0x0a400202, Ready: true}
)

type harness struct {
	testing.TB
	*Datapath
}

func load(t testing.TB, backends ...Backend) harness {
	testenv.Needs(t, testenv.BPF)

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
			Cell: local.ID &^ 0xff, Local: self,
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
	return verdict == redirected || verdict == transmitted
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
	for _, program := range []string{"from_client", "xdp_from_client"} {
		t.Run(program, func(t *testing.T) { testPacketForms(t, program) })
	}
}

func testPacketForms(t *testing.T, program string) {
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
		if got := h.tunnels(program, ethernet(test.packet)); got != test.want {
			t.Errorf("%s: tunneled %v, want %v", test.name, got, test.want)
		}
	}

	for _, frame := range [][]byte{ethernet(ip(client4, vip4, 6, request)), ethernet(ip(client6, vip6, 6, request))} {
		for size := 14; size < len(frame)-6; size++ {
			if h.tunnels(program, frame[:size]) {
				t.Errorf("tunneled a frame truncated to %d bytes", size)
			}
		}
		if h.tunnels("to_client", frame) || h.tunnels(program, slices.Insert(frame, 12, 0x81, 0, 0, 5)) {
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

func TestUnknownConnectionsGoToTheNextCell(t *testing.T) {
	draining := Backend{ID: remote.ID, Tunnel: remote.Tunnel}
	h := load(t)
	for i, program := range []string{"from_client", "from_tunnel"} {
		send := func(port int, flags byte) bool {
			return h.tunnels(program, ethernet(ip(client4, vip4, 6, tcp(10*i+port, 80, flags))))
		}
		if h.set(draining, local); send(1, syn) || send(1, ack) || !send(2, ack) {
			t.Errorf("%s must pass on exactly the connection whose handshake it did not see", program)
		}
		if h.set(Backend{ID: remote.ID, Tunnel: remote.Tunnel, Dead: true}, local); send(2, ack) {
			t.Errorf("%s passed a connection to a dead cell", program)
		}
	}
}

func TestForwardingNeedsNoXDP(t *testing.T) {
	testenv.Needs(t, testenv.BPF)
	spec, err := ebpf.LoadCollectionSpecFromReader(bytes.NewReader(object))
	if err != nil {
		t.Fatal(err)
	}

	const unknownHelper = asm.BuiltinFunc(9999)
	spec.Programs[xdpProgram].Instructions = asm.Instructions{unknownHelper.Call(), asm.Return()}
	d, err := loadSpec(spec)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()

	h := harness{t, d}
	h.set(remote)
	if !h.tunnels("from_client", ethernet(ip(client4, vip4, 6, tcp(999, 80, ack), nil))) {
		t.Error("the packet did not enter the tunnel")
	}
	if d.AttachXDP(nil) != nil || d.AttachXDP([]string{"lo"}) == nil {
		t.Error("want an error exactly if an interface asks for XDP")
	}
}

func TestAnOldKernelNeedsARouteWithTheCellsAddress(t *testing.T) {
	h := load(t)
	t.Log("this kernel sets the source address:", h.setsSource)

	loopback := []netip.Addr{netip.MustParseAddr("127.0.0.1")}
	if err := h.CheckSource(self, loopback); (err == nil) != h.setsSource {
		t.Errorf("a route with another source: %v", err)
	}
	if err := h.CheckSource(loopback[0], loopback); err != nil {
		t.Error(err)
	}
}

func TestXDPEncapsulatesAndCounts(t *testing.T) {
	h, frame := load(t, remote), ethernet(ip(client4, vip4, 6, tcp(999, 80, ack), make([]byte, 1410)))
	_, out, err := h.Programs["xdp_from_client"].Test(frame)
	if err != nil || len(out) != 1514 {
		t.Fatalf("got %d bytes and %v, want a full frame", len(out), err)
	}

	sum := 0
	for word := range slices.Chunk(out[14:34], 2) {
		sum += int(word[0])<<8 | int(word[1])
	}

	want := slices.Concat(route.NextHopMAC[:], route.OwnMAC[:], []byte{8, 0, 0x45, 0, 1500 >> 8, 1500 & 0xff}, out[18:20],
		[]byte{0, 0, 64, 17}, out[24:26], self.AsSlice(), remote.Tunnel.AsSlice(), out[34:36],
		[]byte{Port >> 8, Port & 0xff, 1480 >> 8, 1480 & 0xff, 0, 0, 8, 14: 2, 0xc2, 19: 1}, frame[6:])
	if !slices.Equal(out, want) || sum%0xffff != 0 {
		t.Errorf("got % x\nwant % x with a valid checksum", out[:70], want[:70])
	}

	large := append(slices.Clone(frame), 0)
	if h.tunnels("xdp_from_client", large) || !h.tunnels("from_client", large) {
		t.Error("a packet that needs fragmentation must be left to TC")
	}
	if h.tunnels("xdp_from_client", with(frame, 5, 1)) {
		t.Error("tunneled a frame for another host")
	}

	var total Count
	for range 2 {
		h.Collect(func(_ netip.AddrPort, _ uint8, _ uint32, c Count) { total = total.Plus(c) })
		h.set(remote, local)
	}

	if want := (Count{Packets: 2, Bytes: 1450 + 1451, XDP: 1}); total != want {
		t.Errorf("counted %+v, want %+v", total, want)
	}
}

func TestMaglevIsEvenAndMovesFewSlots(t *testing.T) {
	var backends []Backend
	for i := range uint32(10) {
		backends = append(backends, Backend{ID: remote.ID + i<<8, Ready: true})
	}

	before, after, shares, moved := maglev(backends), maglev(backends[1:]), map[uint32]int{}, 0
	for slot, cell := range before {
		if shares[cell]++; cell != remote.ID&^0xff && after[slot] != cell {
			moved++
		}
	}

	for cell, share := range shares {
		if share != slots/10 && share != slots/10+1 {
			t.Errorf("cell %x has %d slots", cell, share)
		}
	}

	if moved > slots/50 {
		t.Errorf("removing a backend moved %d slots of the others", moved)
	}
}

// XDP has no benchmark, because the kernel would repeat the run on the encapsulated packet.
func BenchmarkPacket(b *testing.B) {
	for name, to := range map[string]netip.Addr{"known_flow": vip4, "not_a_vip": vip4.Next()} {
		b.Run(name, func(b *testing.B) {
			frame := ethernet(ip(client4, to, 6, tcp(999, 80, ack)))
			if _, _, err := load(b, remote).Programs["from_client"].Benchmark(frame, b.N, b.ResetTimer); err != nil {
				b.Fatal(err)
			}
		})
	}
}
