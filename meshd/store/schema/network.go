package schema

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"

	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/mesh/wire"
)

// Key prefixes of the cluster network.
const (
	PrefixNetwork = "net."
	PrefixService = "svc." // svc.<workload> holds the four bytes of the service address
)

// NetworkKey names a cell's CellNetwork record.
func NetworkKey(cell wire.CellID) string { return PrefixNetwork + cell.String() + ".tunnel" }

// SwitchedKey names a cell's list of the services whose new connections it sends only to the desired revision, although another
// revision still runs. The value is a sequence of tags, each a keyed hash of a service's name and that revision's digest.
func SwitchedKey(cell wire.CellID) string { return PrefixNetwork + cell.String() + switchedSuffix }

const switchedSuffix = ".switched"

// SwitchedTagSize is the size of a tag in the value of a SwitchedKey.
const SwitchedTagSize = 8

// NetworkRoutesMax bounds CellNetwork.Routes.
const NetworkRoutesMax = 32

// NetworkAddressesMax bounds CellNetwork.Addresses.
const NetworkAddressesMax = 10

// NetworkDetoursMax bounds CellNetwork.Detours.
const NetworkDetoursMax = 3

// CellNetwork is a cell's claim on a container subnet, with the parameters of its tunnel.
type CellNetwork struct {
	Subnet    uint32
	PublicKey [32]byte
	Range     clusternet.Range
	MTU       uint16 // underlay MTU
	InUse     bool   // containers have addresses in Subnet
	IPv6      bool
	Routes    []netip.Prefix // parts of the IPv4 range that the host uses for something else
	Addresses []netip.Addr   // of the host, which other cells keep their containers from
	Detours   []uint32       // subnets of the cells that must relay for this one, although they are no home relays
}

const (
	tagClaim  = 1 // subnet 4, public key 32, MTU 2, flags 1
	tagRange4 = 2 // text
	tagRange6 = 3 // text
	tagRoute  = 4 // repeated: address 4, length 1
	tagHost   = 5 // repeated: 4 or 16 bytes
	tagDetour = 6 // repeated: subnet 4
	claimSize = 39
)

// AppendCellNetwork encodes n, without the routes, addresses and detours beyond their limits.
func AppendCellNetwork(dst []byte, n CellNetwork) []byte {
	var flags byte
	for bit, set := range [...]bool{n.InUse, n.IPv6} {
		if set {
			flags |= 1 << bit
		}
	}

	claim := append(binary.BigEndian.AppendUint32(nil, n.Subnet), n.PublicKey[:]...)
	dst = appendTLV(append(dst, valueVersion), tagClaim, append(binary.BigEndian.AppendUint16(claim, n.MTU), flags))
	dst = appendTLV(dst, tagRange4, n.Range.IPv4.AppendTo(nil))
	dst = appendTLV(dst, tagRange6, n.Range.IPv6.AppendTo(nil))

	for _, route := range n.Routes[:min(len(n.Routes), NetworkRoutesMax)] {
		dst = appendTLV(dst, tagRoute, append(route.Addr().AsSlice(), byte(route.Bits())))
	}

	for _, address := range n.Addresses[:min(len(n.Addresses), NetworkAddressesMax)] {
		dst = appendTLV(dst, tagHost, address.AsSlice())
	}

	for _, subnet := range n.Detours[:min(len(n.Detours), NetworkDetoursMax)] {
		dst = appendTLV(dst, tagDetour, binary.BigEndian.AppendUint32(nil, subnet))
	}

	return dst
}

// ParseCellNetwork decodes a CellNetwork. The range is valid and contains the subnet.
func ParseCellNetwork(value []byte) (CellNetwork, error) {
	var n CellNetwork
	var ranges [2]string
	err := eachTLV(value, 1<<tagClaim|1<<tagRange4|1<<tagRange6, func(tag byte, field []byte) error {
		isRoute := len(field) == 5 && field[4] <= 32 // an IPv4 address and a prefix length
		address, isAddress := netip.AddrFromSlice(field)
		switch {
		case tag == tagClaim && len(field) == claimSize:
			n.Subnet, n.PublicKey = binary.BigEndian.Uint32(field), [32]byte(field[4:])
			n.MTU = binary.BigEndian.Uint16(field[36:])
			n.InUse, n.IPv6 = field[38]&1 != 0, field[38]&2 != 0
		case tag == tagRange4, tag == tagRange6:
			ranges[tag-tagRange4] = string(field)
		case tag == tagRoute && isRoute && len(n.Routes) < NetworkRoutesMax:
			n.Routes = append(n.Routes, netip.PrefixFrom(netip.AddrFrom4([4]byte(field)), int(field[4])))
		case tag == tagHost && isAddress && len(n.Addresses) < NetworkAddressesMax:
			n.Addresses = append(n.Addresses, address)
		case tag == tagDetour && len(field) == 4 && len(n.Detours) < NetworkDetoursMax:
			n.Detours = append(n.Detours, binary.BigEndian.Uint32(field))
		case tag == tagClaim, tag == tagRoute, tag == tagHost, tag == tagDetour: // malformed, or one too many
			return errTLV
		}

		return nil
	})
	if err != nil {
		return CellNetwork{}, err
	}

	n.Range, err = clusternet.NewRange(ranges[0], ranges[1])
	if err != nil || !n.Range.IsSubnet(n.Subnet) {
		return CellNetwork{}, errTLV
	}

	return n, nil
}

func describeNetwork(key string, value []byte) string {
	if strings.HasSuffix(key, switchedSuffix) {
		return fmt.Sprintf("services that have switched to a new version: %d", len(value)/SwitchedTagSize)
	}

	n, err := ParseCellNetwork(value)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("subnet %s, range %s, MTU %d", clusternet.Prefix(n.Subnet), n.Range, n.MTU)
}

func describeService(_ string, value []byte) string {
	address, _ := netip.AddrFromSlice(value)
	return address.String()
}
