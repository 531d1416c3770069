package wire

import (
	"encoding/binary"
	"net/netip"
)

// GatewayClaimSize is the encoded size of a GatewayClaim.
const GatewayClaimSize = 22

// GatewayClaim is a gateway's heartbeat for one VIP. The payload of GW_CLAIM is a sequence of them.
type GatewayClaim struct {
	VIP      netip.Addr // IPv4 is kept unmapped
	Priority uint16     // higher is stronger
	Term     uint32     // grows with each takeover
}

// AppendGatewayClaim appends one claim. It panics on an address that cannot be a VIP.
func AppendGatewayClaim(dst []byte, g GatewayClaim) []byte {
	if !usable(g.VIP.Unmap()) {
		panic("wire: invalid gateway claim for " + g.VIP.String())
	}
	raw := g.VIP.As16()
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint16(append(dst, raw[:]...), g.Priority), g.Term)
}

// ParseGatewayClaim decodes one claim.
func ParseGatewayClaim(payload []byte) (GatewayClaim, error) {
	if len(payload) != GatewayClaimSize {
		return GatewayClaim{}, ErrLength
	}

	g := GatewayClaim{
		netip.AddrFrom16([16]byte(payload)).Unmap(), binary.BigEndian.Uint16(payload[16:]),
		binary.BigEndian.Uint32(payload[18:]),
	}
	if !usable(g.VIP) {
		return GatewayClaim{}, ErrAddress
	}

	return g, nil
}
