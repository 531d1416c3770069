// Package datapath holds the BPF programs for VIPs. It needs CAP_BPF and CAP_NET_ADMIN.
//
// With path=tunnel and path=dsr, the gateway only chooses a cell and sends the client's packet there in VXLAN. That
// cell's nftables rules choose the instance and keep the connection's state. All gateways hash alike, and a cell passes
// the packets of an unknown TCP connection on to the next, so connections survive a change of gateway.
//
// The programs are TC filters, which keep running with their maps when bpfd exits. An optional XDP program uses the
// same maps, and is detached when bpfd exits.
package datapath

import (
	"bytes"
	"cmp"
	_ "embed"
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"

	"colloid.net/ipc/clusternet"
)

//go:generate sh -c "clang -target bpfel -O2 -g -Wall -Werror -fdebug-compilation-dir=. -I/usr/include/`uname -m`-linux-gnu -c bpf/vip.c -o vip.bpf"
//go:generate llvm-strip -g vip.bpf

//go:embed vip.bpf
var object []byte

type endpoint struct {
	Address  [16]byte
	Port     [2]byte
	Protocol uint16
}

func endpointOf(a netip.AddrPort, protocol uint8) endpoint {
	return endpoint{a.Addr().As16(), [2]byte{byte(a.Port() >> 8), byte(a.Port())}, uint16(protocol)}
}

type serviceValue struct {
	Device, Cell         uint32
	Local, Gateway, Next [16]byte
	Cells                [slots]uint32
	_                    [4096 - slots]uint32
}

type backendValue struct {
	Tunnel [16]byte
	Route  Route
}

type backendKey struct {
	Service endpoint
	Cell    uint32 // the cell's subnet, which identifies it
}

// Service is one port of a VIP. All its tunnel addresses are of one family.
type Service struct {
	Address  netip.AddrPort
	Protocol uint8
	Cell     uint32     // this cell's subnet
	Local    netip.Addr // this cell's tunnel address
	Gateway  netip.Addr // carries the replies, if valid
	Backends []Backend  // sorted by ID
}

// Backend is an instance.
type Backend struct {
	ID     uint32     // its address in the cluster network
	Tunnel netip.Addr // of its cell; if invalid, its packets are left to the local stack
	Route  Route      // to Tunnel; optional
	Ready  bool       // gets new flows
	Dead   bool       // its cell has been declared dead
}

// Count is an amount of traffic. Bytes includes IP headers, and XDP is the part of Packets that XDP forwarded.
type Count struct{ Packets, Bytes, XDP uint64 }

// Plus returns the sum of two counts.
func (c Count) Plus(d Count) Count {
	return Count{c.Packets + d.Packets, c.Bytes + d.Bytes, c.XDP + d.XDP}
}

// Datapath is a loaded set of programs and maps.
type Datapath struct {
	*ebpf.Collection
	services map[endpoint]bool    // keys in the map
	backends map[backendKey]Count // likewise, with the count at the last Collect
	xdp      map[int]link.Link    // by interface index
	noXDP    error                // why the kernel has refused the XDP program
	// setsSource is false on a kernel that lets the routes choose the source address of tunneled packets.
	setsSource bool
}

// Load loads the programs without attaching them.
func Load() (*Datapath, error) {
	spec, err := ebpf.LoadCollectionSpecFromReader(bytes.NewReader(object))
	if err != nil {
		return nil, err
	}

	return loadSpec(spec)
}

// loadSpec goes without the XDP program if it must. That needs helpers of Linux 5.18.
func loadSpec(spec *ebpf.CollectionSpec) (*Datapath, error) {
	collection, noXDP := ebpf.NewCollection(spec)
	if noXDP != nil {
		delete(spec.Programs, xdpProgram)

		var err error
		collection, err = ebpf.NewCollection(spec)
		if err != nil {
			return nil, fmt.Errorf("load BPF programs: %w", err)
		}
	}

	const frameSize = 64
	answer, _, err := collection.Programs["sets_source"].Test(make([]byte, frameSize))
	if err != nil {
		collection.Close()
		return nil, fmt.Errorf("probe the kernel's tunnel keys: %w", err)
	}

	return &Datapath{Collection: collection, xdp: map[int]link.Link{}, noXDP: noXDP, setsSource: answer == 1}, nil
}

// CheckSource returns an error if tunneled packets would reach one of the cells from another address than local. That
// cell would drop them.
func (d *Datapath) CheckSource(local netip.Addr, cells []netip.Addr) error {
	if d.setsSource {
		return nil
	}

	for _, cell := range cells {
		routes, _ := netlink.RouteGet(cell.AsSlice()) // without a route, no packet leaves at all
		if len(routes) > 0 && !routes[0].Src.Equal(local.AsSlice()) {
			return fmt.Errorf("the route to %v has the source %v instead of the host's address %v: change it, or use Linux 5.19 or later",
				cell, routes[0].Src, local)
		}
	}

	return nil
}

// Update replaces the services, each one atomically. device is the index that EnsureDevice returned.
func (d *Datapath) Update(device int, list []Service) (err error) {
	services, backends := map[endpoint]bool{}, map[backendKey]Count{}
	for _, s := range list {
		key := endpointOf(s.Address, s.Protocol)
		for _, b := range s.Backends { // add backends before the table that refers to them
			backend := backendKey{key, clusternet.SubnetOf(b.ID)}
			collected, known := d.backends[backend]
			backends[backend] = collected
			if !known {
				err = cmp.Or(err, d.Maps["counts"].Put(backend, make([]Count, ebpf.MustPossibleCPU())))
			}
			err = cmp.Or(err, d.Maps["backends"].Put(backend, &backendValue{b.Tunnel.As16(), b.Route}))
		}

		services[key], err = true, cmp.Or(err, d.Maps["services"].Put(key, &serviceValue{
			Device: uint32(device), Cell: s.Cell, Local: s.Local.As16(), Gateway: s.Gateway.As16(), Next: s.next().As16(),
			Cells: maglev(s.Backends),
		}))
	}

	for key := range d.services {
		if !services[key] {
			err = cmp.Or(err, d.Maps["services"].Delete(key))
		}
	}

	for key := range d.backends {
		if _, kept := backends[key]; !kept {
			err = cmp.Or(err, d.Maps["backends"].Delete(key), d.Maps["counts"].Delete(key))
		}
	}

	d.services, d.backends = services, backends
	return err
}

// Collect reports the client traffic that entered the tunnel since the last call, by port and by the backend's subnet.
func (d *Datapath) Collect(add func(address netip.AddrPort, protocol uint8, cell uint32, c Count)) {
	for key, last := range d.backends {
		var perCPU []Count
		if d.Maps["counts"].Lookup(key, &perCPU) != nil {
			continue
		}

		var now Count
		for _, c := range perCPU {
			now = now.Plus(c)
		}

		d.backends[key] = now
		s := key.Service
		add(netip.AddrPortFrom(netip.AddrFrom16(s.Address).Unmap(), binary.BigEndian.Uint16(s.Port[:])), uint8(s.Protocol),
			key.Cell, Count{now.Packets - last.Packets, now.Bytes - last.Bytes, now.XDP - last.XDP})
	}
}

// Close detaches the XDP program and closes the descriptors. The TC programs stay attached.
func (d *Datapath) Close() {
	_ = d.AttachXDP(nil)
	d.Collection.Close()
}

const flowSize, cellSize = 40, 4

// Flows exports the flow table. A restarted bpfd cannot reach the old maps without CAP_SYS_ADMIN or a BPF file system.
func (d *Datapath) Flows() (saved []byte) {
	keys, cells := make([][flowSize]byte, 4096), make([][cellSize]byte, 4096)
	var cursor ebpf.MapBatchCursor
	for {
		n, err := d.Maps["flows"].BatchLookup(&cursor, keys, cells, nil)
		for i := range n {
			saved = append(append(saved, keys[i][:]...), cells[i][:]...)
		}
		if err != nil {
			return saved
		}
	}
}

// AddFlows imports the result of Flows. Stale entries are harmless, because the programs check each flow's cell.
func (d *Datapath) AddFlows(saved []byte) {
	for ; len(saved) >= flowSize+cellSize; saved = saved[flowSize+cellSize:] {
		_ = d.Maps["flows"].Put(saved[:flowSize], saved[flowSize:][:cellSize])
	}
}
