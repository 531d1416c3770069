package wire

import (
	"encoding/binary"
	"net/netip"
)

// Options loosen the checks of contacts.
type Options struct {
	// Loopback accepts loopback contacts. It is for single-machine clusters only: elsewhere it would let a peer direct
	// traffic at local services.
	Loopback bool
}

// AddressSize is the size of an observed address: address 16, port 2.
const AddressSize = 18

var limitedBroadcast = netip.AddrFrom4([4]byte{255, 255, 255, 255})

// usable reports whether a can be the address of one host.
func usable(a netip.Addr) bool {
	group := a.IsMulticast() || a == limitedBroadcast
	return a.IsValid() && !a.IsUnspecified() && !group
}

// Check returns an error for a reserved ID, port 0, unknown reachability, or an unspecified, multicast, broadcast or
// (without Options.Loopback) loopback address.
func (c Contact) Check(o Options) error {
	address := c.Address.Addr().Unmap()
	switch {
	case !c.ID.Valid():
		return ErrCell
	case !usable(address) || c.Address.Port() == 0:
		return ErrAddress
	case address.IsLoopback() && !o.Loopback:
		return ErrAddress
	case c.Reach > ReachRelayed:
		return ErrReach
	}

	return nil
}

// ParseContact decodes a 28-byte contact.
func ParseContact(raw []byte, o Options) (Contact, error) {
	if len(raw) != ContactSize {
		return Contact{}, ErrLength
	}
	c := contactAt(raw)
	if err := c.Check(o); err != nil {
		return Contact{}, err
	}
	return c, nil
}

func contactAt(raw []byte) Contact {
	return Contact{
		ID:      CellID(binary.BigEndian.Uint64(raw)),
		Address: addressAt(raw[8:]),
		Reach:   Reach(raw[26]),
		Flags:   raw[27],
	}
}

func addressAt(raw []byte) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom16([16]byte(raw)).Unmap(), binary.BigEndian.Uint16(raw[16:]))
}

// AppendContact appends the 28-byte encoding of c, without any IPv6 zone. It panics if c fails Check.
func AppendContact(dst []byte, c Contact) []byte {
	if err := c.Check(Options{Loopback: true}); err != nil {
		panic("wire: invalid contact of cell " + c.ID.String() + " at " + c.Address.String() + ": " + err.Error())
	}
	dst = binary.BigEndian.AppendUint64(dst, uint64(c.ID))
	dst = appendAddress(dst, c.Address)
	return append(dst, byte(c.Reach), c.Flags)
}

func appendAddress(dst []byte, a netip.AddrPort) []byte {
	raw := a.Addr().As16()
	dst = append(dst, raw[:]...)
	return binary.BigEndian.AppendUint16(dst, a.Port())
}

// parseObserved decodes an observed address. All zeros mean unknown and yield the zero AddrPort.
func parseObserved(raw []byte) (netip.AddrPort, error) {
	observed := addressAt(raw)
	if usable(observed.Addr()) && observed.Port() != 0 {
		return observed, nil
	}
	if [AddressSize]byte(raw) == [AddressSize]byte{} {
		return netip.AddrPort{}, nil
	}
	return netip.AddrPort{}, ErrAddress
}

// appendObserved appends an observed address; an address that parseObserved would reject becomes "unknown".
func appendObserved(dst []byte, observed netip.AddrPort) []byte {
	if !usable(observed.Addr().Unmap()) || observed.Port() == 0 {
		var unknown [AddressSize]byte
		return append(dst, unknown[:]...)
	}
	return appendAddress(dst, observed)
}
