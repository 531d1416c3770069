// Package datapath holds the BPF programs behind path=tunnel and path=dsr. It needs CAP_BPF and CAP_NET_ADMIN.
//
// The gateway only chooses a cell and sends the client's packet there in VXLAN. That cell's nftables rules choose the
// instance and keep the connection's state. All gateways hash alike, so connections survive a change of gateway.
//
// The programs are TC filters, which keep running with their maps when bpfd exits.
package datapath

import (
	"bytes"
	"cmp"
	_ "embed"
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf"

	"colloid.net/ipc/clusternet"
)

//go:generate sh -c "clang -target bpfel -O2 -g -Wall -Werror -fdebug-compilation-dir=. -I/usr/include/`uname -m`-linux-gnu -c bpf/vip.c -o vip.bpf"
//go:generate llvm-strip -g vip.bpf

//go:embed vip.bpf
var object []byte

const slots = 4096

type endpoint struct {
	Address  [16]byte
	Port     [2]byte
	Protocol uint16
}

type serviceValue struct {
	Device, Local, Gateway uint32
	Cells                  [slots]uint32
}

type backendKey struct {
	Service endpoint
	Cell    uint32 // the cell's subnet, which identifies it
}

// Service is one port of a VIP. Tunnel addresses are IPv4.
type Service struct {
	Address  netip.AddrPort
	Protocol uint8
	Local    netip.Addr // this cell's tunnel address
	Gateway  netip.Addr // carries the replies, if valid
	Backends []Backend
}

// Backend is an instance.
type Backend struct {
	ID     uint32     // its address in the cluster network
	Tunnel netip.Addr // of its cell; if invalid, its packets are left to the local stack
	Ready  bool       // gets new flows
}

// Datapath is a loaded set of programs and maps.
type Datapath struct {
	*ebpf.Collection
	services map[endpoint]bool // keys in the maps
	backends map[backendKey]bool
}

// Load loads the programs without attaching them.
func Load() (*Datapath, error) {
	spec, err := ebpf.LoadCollectionSpecFromReader(bytes.NewReader(object))
	if err != nil {
		return nil, err
	}
	collection, err := ebpf.NewCollection(spec)
	if err != nil {
		return nil, fmt.Errorf("load BPF programs: %w", err)
	}
	return &Datapath{collection, map[endpoint]bool{}, map[backendKey]bool{}}, nil
}

// table assigns the slots by rendezvous hashing. Unlike with Maglev, removing a backend moves none of the others'
// slots, which matters because a new gateway has no flow table and the old one's backends usually died with it.
func table(backends []Backend) (cells [slots]uint32) {
	for slot := range cells {
		var best uint64
		for _, b := range backends {
			weight := uint64(b.ID)<<32 | uint64(slot)
			weight = (weight ^ weight>>30) * 0xbf58476d1ce4e5b9 // SplitMix64
			weight = (weight ^ weight>>27) * 0x94d049bb133111eb
			if b.Ready && weight >= best {
				best, cells[slot] = weight, clusternet.SubnetOf(b.ID)
			}
		}
	}
	return cells
}

// Update replaces the services. device is the index that EnsureDevice returned.
func (d *Datapath) Update(device int, list []Service) (err error) {
	services, backends := map[endpoint]bool{}, map[backendKey]bool{}
	for _, s := range list {
		key := endpoint{Address: s.Address.Addr().As16(), Protocol: uint16(s.Protocol)}
		binary.BigEndian.PutUint16(key.Port[:], s.Address.Port())
		for _, b := range s.Backends { // add backends before the table that refers to them
			backend := backendKey{key, clusternet.SubnetOf(b.ID)}
			err = cmp.Or(err, d.Maps["backends"].Put(backend, clusternet.Number(b.Tunnel)))
			backends[backend] = true
		}
		if services[key] = true; !d.services[key] {
			err = cmp.Or(err, d.Maps["packets"].Put(key, make([]uint64, ebpf.MustPossibleCPU())))
		}
		value := &serviceValue{uint32(device), clusternet.Number(s.Local), clusternet.Number(s.Gateway), table(s.Backends)}
		err = cmp.Or(err, d.Maps["services"].Put(key, value))
	}
	for key := range d.services {
		if !services[key] {
			err = cmp.Or(err, d.Maps["services"].Delete(key), d.Maps["packets"].Delete(key))
		}
	}
	for key := range d.backends {
		if !backends[key] {
			err = cmp.Or(err, d.Maps["backends"].Delete(key))
		}
	}
	d.services, d.backends = services, backends
	return err
}

// Packets returns the number of client packets sent to other cells, by VIP.
func (d *Datapath) Packets() map[netip.Addr]uint64 {
	total := map[netip.Addr]uint64{}
	for key := range d.services {
		var counts []uint64
		_ = d.Maps["packets"].Lookup(key, &counts)
		for _, n := range counts {
			total[netip.AddrFrom16(key.Address).Unmap()] += n
		}
	}
	return total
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
