package bpfd

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"colloid.net/internal/hostnet/sysctl"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

// TestKernelThroughput compares a service address and a VIP with plain kernel WireGuard between the same hosts. The VM
// runs it on one CPU that executes an instruction per nanosecond, so only the ratios say something about real machines.
func TestKernelThroughput(t *testing.T) {
	if os.Getenv("COLLOID_VM") == "" {
		testenv.SkipToVM(t, "the instruction clock of make bench-net")
	}

	const vip = "192.168.2.100"
	client, gateway, server := newHost(t, "10.64.1.0"), newHost(t, "10.64.2.0"), newHost(t, "10.64.3.0")
	wire(gateway, server, "cells", "192.168.1.", 1500)
	wire(gateway, client, "clients", "192.168.2.", 1500)
	client.route("0.0.0.0/0", "clients", net.IP{192, 168, 2, 1})
	server.serveZeros()

	// Plain WireGuard comes first, while the hosts have no firewall rules and no conntrack.
	plainWireGuard(gateway, server)
	gateway.must(func() error { return sysctl.Set("ipv4/ip_forward=1") })
	plain, plainRouted := gateway.throughput("172.16.0.2"), client.throughput("172.16.0.2")

	if err := os.WriteFile(gateway.process.Policy.Path, []byte("interface clients; pool "+vip+"/32"), 0o600); err != nil {
		t.Fatal(err)
	}

	gateway.restart()
	server.configure(server, gateway.at("192.168.1.1", 0, clusternet.MTUMax))
	gateway.configure(server, server.at("192.168.1.2", 0, clusternet.MTUMax))
	withVIP := gateway.network.desired
	withVIP.Vips = []*bpfpb.VIP{{Address: vip, Port: 7, Target: 7, Service: service, Active: true}}
	gateway.send(withVIP)
	client.route(vip+"/32", "clients", net.IP{192, 168, 2, 1})
	gateway.downloads(server)
	viaService, viaVIP := gateway.throughput(clusternet.Addr(service).String()), client.throughput(vip)
	fmt.Printf("BENCH kernel_wireguard_mbit_s %.0f\nBENCH kernel_service_mbit_s %.0f\nBENCH kernel_service_ratio %.2f\n",
		plain, viaService, viaService/plain)
	fmt.Printf("BENCH kernel_wireguard_routed_mbit_s %.0f\nBENCH kernel_vip_mbit_s %.0f\nBENCH kernel_vip_ratio %.2f\n",
		plainRouted, viaVIP, viaVIP/plainRouted)
}

func (h *testHost) route(prefix, name string, via net.IP) {
	h.must(func() error {
		link, err := netlink.LinkByName(name)
		if err != nil {
			return err
		}
		_, destination, _ := net.ParseCIDR(prefix)
		return netlink.RouteReplace(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: destination, Gw: via})
	})
}

// plainWireGuard gives two hosts, which are wired as 192.168.1.N, a tunnel with the addresses 172.16.0.N.
func plainWireGuard(hosts ...*testHost) {
	keys, port := []wgtypes.Key{{1: 1}, {1: 2}}, 51820
	_, everything, _ := net.ParseCIDR("0.0.0.0/0")
	for i, h := range hosts {
		h.must(func() error {
			control, err := wgctrl.New()
			if err != nil {
				return err
			}
			defer control.Close()

			peer := wgtypes.PeerConfig{
				PublicKey: keys[1-i].PublicKey(), AllowedIPs: []net.IPNet{*everything},
				Endpoint: &net.UDPAddr{IP: net.IP{192, 168, 1, byte(2 - i)}, Port: port},
			}

			address, _ := netlink.ParseAddr(fmt.Sprintf("172.16.0.%d/24", i+1))
			return errors.Join(netlink.LinkAdd(&netlink.Wireguard{Name: "wg0", TxQLen: -1}),
				control.ConfigureDevice("wg0", wgtypes.Config{PrivateKey: &keys[i], ListenPort: &port, Peers: []wgtypes.PeerConfig{peer}}),
				netlink.AddrAdd(named("wg0"), address), netlink.LinkSetUp(named("wg0")))
		})
	}

	hosts[1].route("192.168.2.0/24", "wg0", nil)
}

func (h *testHost) serveZeros() {
	var listener net.Listener
	h.must(func() (err error) { listener, err = net.Listen("tcp", ":7"); return err })
	h.t.Cleanup(func() { listener.Close() })

	go func() {
		zeros := make([]byte, 128<<10)
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			for err == nil {
				_, err = conn.Write(zeros)
			}
			conn.Close()
		}
	}()
}

// throughput returns the median of three downloads, in Mbit/s.
func (h *testHost) throughput(address string) float64 {
	const warmUp, measured = 2 << 20, 12 << 20
	var rates []float64
	for range 3 {
		h.must(func() error {
			conn, err := net.DialTimeout("tcp", netip.AddrPortFrom(netip.MustParseAddr(address), 7).String(), 30*time.Second)
			if err != nil {
				return err
			}
			defer conn.Close()

			conn.SetDeadline(time.Now().Add(time.Minute))
			buffer := make([]byte, measured)
			_, err = io.ReadFull(conn, buffer[:warmUp])
			clear(buffer) // so that the measurement has no page faults
			start := time.Now()
			_, measuredErr := io.ReadFull(conn, buffer)
			rates = append(rates, measured*8/1e6/time.Since(start).Seconds())
			return errors.Join(err, measuredErr)
		})
	}

	slices.Sort(rates)
	return rates[1]
}
