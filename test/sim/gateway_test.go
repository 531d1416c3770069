package sim

import (
	"net/netip"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
)

func applyVIP(t *testing.T, n *Node, key, address string, target uint16) (response cell.Response) {
	t.Helper()
	raw, err := workload.Encode(&workload.Spec{
		Runtime: workload.RuntimeProcess, Replicas: 1, Image: "/bin/a",
		Ports: []workload.Port{{Host: target, Container: target}},
		VIPs:  []workload.VIP{{Address: netip.MustParseAddr(address).As16(), Port: 80, Target: target}},
	})
	if err != nil {
		t.Fatal(err)
	}

	n.Set(key, raw, api.ExpectAny, func(r cell.Response) { response = r })
	run(t, n.world, 5*time.Second)
	return response
}

func formGateways(t *testing.T, seed uint64, cells int) *World {
	w := form(t, Options{Seed: seed, Cells: cells, Pools: []string{"192.0.2.0/28"}})
	run(t, w, 20*time.Second)
	return w
}

// soleOwner returns the only running node that holds the VIP, or nil.
func soleOwner(w *World) (owner *Node) {
	for _, n := range w.Nodes() {
		if n.Up() && n.gateway.held {
			if owner != nil {
				return nil
			}
			owner = n
		}
	}

	return owner
}

// Covers: AVAIL-6, CONV-3, F113, F114, F115, F122.
func TestVIPHasOneOwnerAfterEveryFault(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for cells := 2; cells <= 5; cells++ {
		w := formGateways(t, uint64(cells), cells)
		applyVIP(t, w.Node(0), "spread.web", "192.0.2.1", 8080)
		for round := range 18 {
			until(t, w, 10*time.Second, "one owner", func() bool { return soleOwner(w) != nil })
			old := soleOwner(w)
			if round%3 == 0 {
				for range 2 * cells {
					w.Cut(w.Node(w.Random().IntN(cells)), w.Node(w.Random().IntN(cells)))
				}
				run(t, w, time.Duration(w.Random().IntN(20000))*time.Millisecond)
				w.Heal()
				run(t, w, 30*time.Second)
				continue
			}

			if old.gateway.noCarrier = round%3 == 1; !old.gateway.noCarrier {
				old.PowerOff()
			}

			until(t, w, time.Second, "a takeover", func() bool { return soleOwner(w) != nil && soleOwner(w) != old })
			run(t, w, 20*time.Second)
			successor := soleOwner(w)
			if old.gateway.noCarrier = false; !old.Up() {
				old.Boot()
			}
			if _, moved := w.Until(30*time.Second, func() bool { return soleOwner(w) != successor }); moved {
				t.Fatalf("%d cells, round %d: the VIP moved when its old owner returned", cells, round)
			}
		}
	}
}

// Covers: F101.
func TestFirstClaimOfAVIPWins(t *testing.T) {
	t.Parallel()
	w := formGateways(t, 1, 3)
	w.Node(2).gateway.noCarrier = true
	w.Isolate(w.Node(2))
	applyVIP(t, w.Node(0), "spread.web", "192.0.2.1", 8080)

	for _, address := range []string{"192.0.2.1", "192.0.2.99"} {
		if r := applyVIP(t, w.Node(1), "spread.other", address, 8081); r.Status != api.Error {
			t.Errorf("a workload with the VIP %s was accepted", address)
		}
	}

	applyVIP(t, w.Node(2), "spread.app", "192.0.2.1", 8082)
	w.Unite()
	run(t, w, time.Minute)
	for _, n := range w.Nodes() {
		var status api.Status
		n.assembly.VIPs.Status(&status)
		if ports := status.VIPs[0].Ports; len(ports) != 1 || ports[0].Workload != "web" || len(status.Alarms) != 1 {
			t.Errorf("node %d has %+v and the alarms %v, want web and one alarm", n.Index, ports, status.Alarms)
		}
	}
}

// Covers: F123.
func TestAddressCheckAsksEveryGateway(t *testing.T) {
	t.Parallel()
	w := formGateways(t, 1, 3)
	check := func(from int, want api.ReplyStatus) {
		t.Helper()
		var response *cell.Response
		request := cell.Request{Code: api.CodeVIPs, Payload: []byte("192.0.2.1 192.0.2.2 nonsense")}
		w.Node(from).Command(request, func(r cell.Response) { response = &r })
		if until(t, w, 3*time.Second, "a reply", func() bool { return response != nil }); response.Status != want {
			t.Errorf("got %+v, want status %d", response, want)
		}
	}

	for from := range 3 {
		w.Node(2).gateway.taken = "192.0.2.2"
		check(from, api.Error)
		w.Node(2).gateway.taken = ""
		check(from, api.OK)
	}

	w.Node(2).PowerOff()
	check(0, api.OK)
}

func TestLoneSurvivorOfPowerLossServesItsVIP(t *testing.T) {
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 3, Pools: []string{"192.0.2.0/28"}, NetworkRange: "10.64.0.0/10"})
	run(t, w, 20*time.Second)
	applyVIP(t, w.Node(0), "spread.web", "192.0.2.1", 8080)
	run(t, w, time.Minute)
	var survivor *Node

	for _, n := range w.Nodes() {
		if !n.gateway.held && len(n.host.instances) == 0 {
			survivor = n
		}
		n.PowerOff()
	}

	survivor.Boot()
	run(t, w, 20*time.Second)
	status := statusOf(t, survivor)
	network := status.ClusterNetwork

	backends := network.Services[0].Backends
	if soleOwner(w) != survivor || len(backends) != 1 ||
		!netip.MustParsePrefix(network.Subnets[0]).Contains(netip.MustParseAddr(backends[0])) {
		t.Errorf("the survivor does not serve the VIP from its own instance: %+v, %+v", status.VIPs, network)
	}
}
