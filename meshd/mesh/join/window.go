package join

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"
)

// NetworksMax limits the networks of a window, so that it fits in one replicated value.
const NetworksMax = 24

// clockSkewMax is how far a member's clock may be behind a window's start. A member whose clock is further behind
// treats the window as closed, rather than keeping it open for too long.
const clockSkewMax = 5 * time.Minute

// Window admits joiners without a token or approval.
type Window struct {
	From       []netip.Prefix // source networks; empty means any address
	Start, End int64          // Unix seconds; an End of 0 means no time limit
}

// NewWindow returns a window that opens now and lasts for d, or indefinitely if d is 0.
func NewWindow(now time.Time, d time.Duration, from []netip.Prefix) Window {
	if d == 0 {
		return Window{From: from}
	}
	return Window{From: from, Start: now.Unix(), End: now.Add(d).Unix()}
}

// Open reports whether the window is open at the given time.
func (w Window) Open(now time.Time) bool {
	if w.End == 0 {
		return true
	}
	started := now.Add(clockSkewMax).Unix() >= w.Start
	return started && now.Unix() < w.End
}

// Covers reports whether source is in one of the window's networks.
func (w Window) Covers(source netip.Addr) bool {
	source = source.Unmap().WithZone("")
	return len(w.From) == 0 || slices.ContainsFunc(w.From, func(p netip.Prefix) bool { return p.Contains(source) })
}

// AppendWindow encodes w: start 8 | end 8 | for each network: address length 1, address, prefix length 1.
func AppendWindow(dst []byte, w Window) []byte {
	dst = binary.BigEndian.AppendUint64(dst, uint64(w.Start))
	dst = binary.BigEndian.AppendUint64(dst, uint64(w.End))
	for _, network := range w.From {
		address := network.Addr().AsSlice()
		dst = append(append(append(dst, byte(len(address))), address...), byte(network.Bits()))
	}
	return dst
}

// ParseWindow is the inverse of AppendWindow.
func ParseWindow(raw []byte) (Window, error) {
	if len(raw) < 16 {
		return Window{}, ErrMalformed
	}

	w := Window{Start: int64(binary.BigEndian.Uint64(raw)), End: int64(binary.BigEndian.Uint64(raw[8:]))}
	for raw = raw[16:]; len(raw) > 0; {
		size := int(raw[0])
		if len(raw) < size+2 || len(w.From) == NetworksMax {
			return Window{}, ErrMalformed
		}

		address, _ := netip.AddrFromSlice(raw[1 : 1+size])
		network := netip.PrefixFrom(address, int(raw[1+size]))
		if !network.IsValid() {
			return Window{}, ErrMalformed
		}

		w.From, raw = append(w.From, network), raw[size+2:]
	}

	return w, nil
}
