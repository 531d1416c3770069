package schema

import (
	"math"
	"net/netip"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
)

// CellCapacity is the value of health.<id>.capacity: the resources available to workloads. It depends on configuration,
// not on load.
type CellCapacity struct {
	CPUMillicores  uint32
	MemoryMiB      uint32
	DiskMiB        uint32
	InstancesMax   uint32
	LimitsEnforced bool // false if the host lacks the cgroup controllers
	// Cordoned is set if the cell accepts no new replicas.
	Cordoned bool
	// Shares lists the mount points of the shares that the host has mounted, each followed by a newline.
	Shares string
	// Devices lists the paths of the devices that the host has and its policy grants, separated by spaces.
	Devices string
	// Addresses lists the host's IP addresses, separated by spaces. MoreAddresses is set if the list is incomplete.
	Addresses     string
	MoreAddresses bool
}

// OffersShare reports whether the host has mounted a share that its policy names.
func (c *CellCapacity) OffersShare(path string) bool {
	return strings.Contains("\n"+c.Shares, "\n"+path+"\n")
}

// OffersDevice reports whether the host has a device and its policy grants it.
func (c *CellCapacity) OffersDevice(path string) bool { return hasWord(c.Devices, path) }

// OffersAddress reports whether the host may have an address. Every host has the loopback addresses.
func (c *CellCapacity) OffersAddress(address netip.Addr) bool {
	return address.IsLoopback() || c.MoreAddresses || hasWord(c.Addresses, address.String())
}

func hasWord(list, word string) bool {
	for listed := range strings.FieldsSeq(list) {
		if listed == word {
			return true
		}
	}
	return false
}

func appendWord(list, word string) string { return strings.TrimSpace(list + " " + word) }

const (
	tagCPU           = 1
	tagMemory        = 2
	tagDisk          = 3
	tagInstances     = 4
	tagBits          = 5
	tagDevice        = 7
	tagHostAddress   = 8
	tagShare         = 9
	bitEnforced      = 1 << 0
	bitCordoned      = 1 << 1
	bitMoreAddresses = 1 << 2

	capacitySingle tags = 1<<tagCPU | 1<<tagMemory | 1<<tagDisk | 1<<tagInstances | 1<<tagBits
)

// AppendCellCapacity encodes c. It omits directories, devices and addresses that are invalid or exceed the size of a
// value. If it omits an address for lack of space, it sets MoreAddresses.
func AppendCellCapacity(dst []byte, c CellCapacity) []byte {
	const headSize = 2
	const fixedSize = 1 + 5*(headSize+4) // the version and five numbers
	listsMax := wire.LargeValueMax - wire.ValueMax
	var lists []byte

	add := func(tag byte, field []byte) (fits bool) {
		fits = len(field) <= math.MaxUint8 && len(lists)+headSize+len(field) <= listsMax
		if fits {
			lists = appendTLV(lists, tag, field)
		}
		return fits
	}

	for path := range strings.FieldsSeq(c.Devices) {
		if workload.ValidDevicePath(path) {
			add(tagDevice, []byte(path))
		}
	}

	// Addresses change often, so they alone never make the value too large for one datagram.
	listsMax = len(lists) + wire.ValueMax - fixedSize
	for text := range strings.FieldsSeq(c.Addresses) {
		if address, err := netip.ParseAddr(text); err == nil && !add(tagHostAddress, address.AsSlice()) {
			c.MoreAddresses = true
		}
	}

	listsMax = wire.LargeValueMax - fixedSize
	for path := range strings.SplitSeq(c.Shares, "\n") {
		if workload.ValidShare(path) {
			add(tagShare, []byte(path))
		}
	}

	var bits uint32
	if c.LimitsEnforced {
		bits |= bitEnforced
	}
	if c.Cordoned {
		bits |= bitCordoned
	}
	if c.MoreAddresses {
		bits |= bitMoreAddresses
	}

	dst = append(dst, valueVersion)
	dst = appendTLV32(dst, tagCPU, c.CPUMillicores)
	dst = appendTLV32(dst, tagMemory, c.MemoryMiB)
	dst = appendTLV32(dst, tagDisk, c.DiskMiB)
	dst = appendTLV32(dst, tagInstances, c.InstancesMax)
	dst = appendTLV32(dst, tagBits, bits)
	return append(dst, lists...)
}

// ParseCellCapacity is the inverse of AppendCellCapacity.
func ParseCellCapacity(value []byte) (CellCapacity, error) {
	var c CellCapacity
	err := eachTLV(value, capacitySingle, func(tag byte, field []byte) (err error) {
		var bits uint32
		switch tag {
		case tagCPU:
			c.CPUMillicores, err = uint32Of(field)
		case tagMemory:
			c.MemoryMiB, err = uint32Of(field)
		case tagDisk:
			c.DiskMiB, err = uint32Of(field)
		case tagInstances:
			c.InstancesMax, err = uint32Of(field)
		case tagBits:
			bits, err = uint32Of(field)
			c.LimitsEnforced, c.Cordoned = bits&bitEnforced != 0, bits&bitCordoned != 0
			c.MoreAddresses = bits&bitMoreAddresses != 0
		case tagDevice:
			if !workload.ValidDevicePath(string(field)) {
				return errTLV
			}
			c.Devices = appendWord(c.Devices, string(field))
		case tagShare:
			if !workload.ValidShare(string(field)) {
				return errTLV
			}
			c.Shares += string(field) + "\n"
		case tagHostAddress:
			address, ok := netip.AddrFromSlice(field)
			if !ok {
				return errTLV
			}
			c.Addresses = appendWord(c.Addresses, address.String())
		}

		return err
	})
	if err != nil {
		return CellCapacity{}, err
	}

	return c, nil
}

// CellDenial is the value of deny.<cell>.<workload>: the host refuses to run a spec. Placement skips the cell while the
// digest matches.
type CellDenial struct {
	KeyHash uint64
	Digest  uint64 // workload.InstanceDigest of the refused specification
	Reason  string
	// Failure is 0 for a refusal. Otherwise the instance was admitted but kept failing, the cell remains a last resort,
	// and the number orders this failure after all others known at the time.
	Failure uint32
	// Earlier lists other revisions that the host has refused, newest first. An update involves several at once.
	Earlier []uint64
	// LacksFiles is set if the cell refuses only until the secrets and files of the revision arrive.
	LacksFiles bool
}

// DenialsEarlierMax limits CellDenial.Earlier.
const DenialsEarlierMax = 3

const (
	tagKeyHash    = 1
	tagDigest     = 2
	tagReason     = 3
	tagFailure    = 4
	tagEarlier    = 5
	tagLacksFiles = 6 // has no value

	denialSingle tags = 1<<tagFailure | 1<<tagKeyHash | 1<<tagDigest | 1<<tagReason
)

// AppendCellDenial encodes d; the reason is cut to 200 bytes and made printable.
func AppendCellDenial(dst []byte, d CellDenial) []byte {
	dst = append(dst, valueVersion)
	dst = appendTLV64(dst, tagKeyHash, d.KeyHash)
	dst = appendTLV64(dst, tagDigest, d.Digest)
	dst = appendTLV(dst, tagReason, Printable(d.Reason, 200))
	if d.Failure != 0 {
		dst = appendTLV32(dst, tagFailure, d.Failure)
	}
	if d.LacksFiles {
		dst = appendTLV(dst, tagLacksFiles, nil)
	}

	for _, digest := range d.Earlier[:min(len(d.Earlier), DenialsEarlierMax)] {
		dst = appendTLV64(dst, tagEarlier, digest)
	}

	return dst
}

// ParseCellDenial is the inverse of AppendCellDenial.
func ParseCellDenial(value []byte) (CellDenial, error) {
	var d CellDenial
	err := eachTLV(value, denialSingle, func(tag byte, field []byte) (err error) {
		switch tag {
		case tagKeyHash:
			d.KeyHash, err = uint64Of(field)
		case tagDigest:
			d.Digest, err = uint64Of(field)
		case tagFailure:
			d.Failure, err = uint32Of(field)
		case tagLacksFiles:
			d.LacksFiles = true
		case tagEarlier:
			if len(d.Earlier) == DenialsEarlierMax {
				return errTLV
			}
			var digest uint64
			digest, err = uint64Of(field)
			d.Earlier = append(d.Earlier, digest)
		case tagReason:
			d.Reason, err = textOf(field)
		}

		return err
	})
	if err != nil {
		return CellDenial{}, err
	}

	return d, nil
}
