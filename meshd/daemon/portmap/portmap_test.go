package portmap

import (
	"encoding/binary"
	"encoding/hex"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"colloid.net/internal/testenv"
)

// The default router is asked for a port only if it is on a private network.
func TestDefaultGatewayMustBePrivate(t *testing.T) {
	const head = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\n"
	for text, want := range map[string]string{
		"eth0\t00000000\t0100A8C0\t0003\t0\t0\t0\t00000000\n":                                                    "192.168.0.1",
		"eth0\t0000A8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\neth0\t00000000\t010A000A\t0003\t0\t0\t0\t00000000\n": "10.0.10.1",
		"eth0\t00000000\t017100CB\t0003\t0\t0\t0\t00000000\n":                                                    "", // 203.0.113.1
		"eth0\t00000000\tzzzz\t0003\t0\t0\t0\t00000000\n":                                                        "",
		"eth0\t00000000\t01\n": "",
		"":                     "",
	} {
		gateway, err := defaultGateway(strings.NewReader(head + text))
		if want == "" && err == nil || want != "" && gateway.String() != want {
			t.Errorf("%q: %v, %v, want %s", text, gateway, err, want)
		}
	}
}

// inFreshNetwork runs f in a new network namespace that has only loopback.
func inFreshNetwork(t *testing.T, f func()) {
	t.Helper()
	testenv.Needs(t, testenv.NetworkNamespaces)

	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine, and the namespace with the thread
		handle, err := netns.New()
		if err == nil {
			defer handle.Close()
			var link netlink.Link
			if link, err = netlink.LinkByName("lo"); err == nil {
				err = netlink.LinkSetUp(link)
			}
		}

		if err == nil {
			f()
		}

		done <- err
	}()
	if err := <-done; err != nil {
		t.Skip("no network namespace: " + err.Error())
	}
}

// servePMP runs a fake NAT-PMP gateway (RFC 6886) that maps the given port.
func servePMP(socket net.PacketConn, outside netip.Addr, opened uint16, result uint16) {
	buffer := make([]byte, 64)
	for {
		n, from, err := socket.ReadFrom(buffer)
		if err != nil {
			return
		}

		answer := []byte{0, 128 + buffer[1]}
		answer = binary.BigEndian.AppendUint16(answer, result)
		answer = binary.BigEndian.AppendUint32(answer, 1)
		switch {
		case n == 2:
			answer = append(answer, outside.AsSlice()...)
		case n == 12:
			answer = append(answer, buffer[4:6]...)
			answer = binary.BigEndian.AppendUint16(answer, opened)
			answer = append(answer, buffer[8:12]...)
		}

		_, _ = socket.WriteTo(answer, from)
	}
}

// NAT-PMP maps a port, and returns an error if the gateway refuses or does not respond.
func TestNATPMPOpensAPort(t *testing.T) {
	inFreshNetwork(t, func() {
		gateway := netip.MustParseAddr("127.0.0.1")
		if _, err := openPMP(gateway, 12421); err == nil {
			t.Error("got a mapping without a gateway")
		}

		socket, err := net.ListenPacket("udp4", "127.0.0.1:5351")
		if err != nil {
			t.Error(err)
			return
		}

		go servePMP(socket, netip.MustParseAddr("203.0.113.9"), 40001, 0)
		found, err := openPMP(gateway, 12421)
		if err != nil || found.address != netip.MustParseAddrPort("203.0.113.9:40001") || found.lifetime != mapLifetime {
			t.Errorf("%+v, %v", found, err)
		}

		socket.Close()
		refusing, err := net.ListenPacket("udp4", "127.0.0.1:5351")
		if err != nil {
			t.Error(err)
			return
		}
		defer refusing.Close()

		go servePMP(refusing, netip.MustParseAddr("203.0.113.9"), 40001, 2)
		if found, err := openPMP(gateway, 12421); err == nil {
			t.Errorf("a refusal counts as %+v", found)
		}
	})
}

// FuzzDefaultGateway checks that the result is a private address from the routing table.
func FuzzDefaultGateway(f *testing.F) {
	head := "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\n"
	f.Add(head + "eth0\t00000000\t0101A8C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n")
	f.Add(head + "eth0\t00000000\t08080808\t0003\t0\t0\t0\t00000000\t0\t0\t0\n")
	f.Add(head + "eth0\t00000000\t0101A8\t0003\t0\t0\t0\t00000000\t0\t0\t0\n")

	f.Fuzz(func(t *testing.T, table string) {
		gateway, err := defaultGateway(strings.NewReader(table))
		if (err == nil) != gateway.IsValid() || err == nil && !gateway.IsPrivate() {
			t.Fatalf("%q gives %v, %v", table, gateway, err)
		}

		if err == nil {
			a := gateway.As4()
			raw := []byte{a[3], a[2], a[1], a[0]}
			if !strings.Contains(strings.ToLower(table), hex.EncodeToString(raw)) {
				t.Fatalf("%v is not in %q", gateway, table)
			}
		}
	})
}
