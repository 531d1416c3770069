package pcp

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"
)

// Sizes and numbers of RFC 6887.
const (
	version    = 2
	opMap      = 1
	answerBit  = 0x80
	protocol   = 17 // UDP
	headerSize = 24
	mapSize    = 36
	// MessageSize is the size of a MAP request and of the answer to one that has no options.
	MessageSize = headerSize + mapSize
	// datagramMax is the largest message of the protocol.
	datagramMax = 1100
	// NonceSize is the size of a mapping's nonce.
	NonceSize = 12
)

// Nonce identifies the owner of a mapping.
type Nonce [NonceSize]byte

// Request is a MAP request. A zero Lifetime deletes the mapping.
type Request struct {
	Nonce     Nonce
	Client    netip.Addr     // this host's address as the gateway sees it
	Internal  uint16         // port of this host
	Suggested netip.AddrPort // suggested external address, or zero
	Lifetime  time.Duration  // in whole seconds
}

// Mapping is a port mapping granted by the gateway.
type Mapping struct {
	External netip.AddrPort
	Lifetime time.Duration
}

// Response errors. Gateways that support only NAT-PMP cause ErrVersion.
var (
	ErrVersion = errors.New("the gateway does not support PCP version 2")
	errForeign = errors.New("response does not match the request")
)

// resultNames are the results of RFC 6887 7.4, in its order; 0 is success.
var resultNames = [...]string{"success", "unsupported version", "not authorized", "malformed request",
	"unsupported operation", "unsupported option", "malformed option", "network failure", "no resources",
	"unsupported protocol", "quota exceeded", "cannot provide the external address", "address mismatch",
	"excessive remote peers"}

// Refusal is a PCP error result code.
type Refusal uint8

func (r Refusal) Error() string {
	if int(r) < len(resultNames) {
		return "the gateway refused: " + resultNames[r]
	}
	return fmt.Sprintf("the gateway refused with result %d", uint8(r))
}

// Append appends the request.
func (r Request) Append(dst []byte) []byte {
	dst = append(dst, version, opMap, 0, 0)
	dst = binary.BigEndian.AppendUint32(dst, uint32(r.Lifetime/time.Second))
	dst = appendAddress(dst, r.Client)
	dst = append(dst, r.Nonce[:]...)
	dst = append(dst, protocol, 0, 0, 0)
	dst = binary.BigEndian.AppendUint16(dst, r.Internal)
	dst = binary.BigEndian.AppendUint16(dst, r.Suggested.Port())

	wanted := r.Suggested.Addr()
	if !wanted.IsValid() { // the unspecified address of the client's family
		wanted = netip.IPv6Unspecified()
		if r.Client.Unmap().Is4() {
			wanted = netip.IPv4Unspecified()
		}
	}

	return appendAddress(dst, wanted)
}

// appendAddress appends a 16-byte address, IPv4-mapped if necessary.
func appendAddress(dst []byte, address netip.Addr) []byte {
	raw := address.As16()
	return append(dst, raw[:]...)
}

// Parse decodes the response to r. It returns errForeign for an unrelated datagram, in which case the caller should
// keep waiting.
func (r Request) Parse(datagram []byte) (Mapping, error) {
	if len(datagram) < 4 || len(datagram) > datagramMax || datagram[1]&answerBit == 0 {
		return Mapping{}, errForeign
	}
	if datagram[0] != version { // NAT-PMP answers in 8 bytes and its own version
		return Mapping{}, ErrVersion
	}
	if len(datagram) < headerSize || len(datagram)%4 != 0 || datagram[1] != answerBit|opMap {
		return Mapping{}, errForeign
	}

	result := Refusal(datagram[3])
	lifetime := time.Duration(binary.BigEndian.Uint32(datagram[4:])) * time.Second
	if result == 1 {
		return Mapping{}, ErrVersion
	}
	if len(datagram) < MessageSize || !r.repeated(datagram[headerSize:]) {
		return Mapping{}, errForeign
	}
	if result != 0 {
		return Mapping{}, result
	}

	if len(datagram) != MessageSize {
		return Mapping{}, errForeign // unrequested option
	}
	if r.Lifetime == 0 {
		return Mapping{}, nil
	}

	external := netip.AddrPortFrom(netip.AddrFrom16([16]byte(datagram[headerSize+20:])).Unmap(),
		binary.BigEndian.Uint16(datagram[headerSize+18:]))
	switch {
	case lifetime == 0:
		return Mapping{}, errors.New("the gateway granted a lifetime of zero")
	case external.Port() == 0 || !external.Addr().IsGlobalUnicast():
		return Mapping{}, fmt.Errorf("the gateway mapped the unusable address %v", external)
	}

	return Mapping{External: external, Lifetime: min(lifetime, r.Lifetime)}, nil
}

// repeated reports whether a response echoes the request's nonce, protocol and port.
func (r Request) repeated(body []byte) bool {
	return Nonce(body[:NonceSize]) == r.Nonce && body[NonceSize] == protocol &&
		binary.BigEndian.Uint16(body[16:]) == r.Internal
}
