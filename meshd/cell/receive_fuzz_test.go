package cell

import (
	"encoding/binary"
	"net/netip"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// counted records the number and size of sent datagrams.
type counted struct {
	nowhere
	sent, largest int
}

func (c *counted) Send(_ netip.AddrPort, datagram []byte) {
	c.sent++
	c.largest = max(c.largest, len(datagram))
}

// FuzzReceive sends a cell arbitrary authenticated messages. It must not crash, amplify, send oversized datagrams or
// stop serving other peers.
func FuzzReceive(f *testing.F) {
	message := func(kind wire.Type, payload []byte) []byte {
		return append(append([]byte{byte(kind), 0}, binary.BigEndian.AppendUint16(nil, uint16(len(payload)))...), payload...)
	}
	contact := wire.Contact{ID: 30, Address: netip.MustParseAddrPort("10.0.0.30:12421")}
	f.Add(message(wire.TypePing, wire.AppendPing(nil, netip.MustParseAddrPort("10.0.0.9:1"))))
	f.Add(append(message(wire.TypePingReq, wire.AppendPingReq(nil, contact)), message(wire.TypeLeave, nil)...))
	f.Add(message(wire.TypeFindNode, make([]byte, 8)))
	f.Add(message(wire.TypePunchSyn, wire.AppendPunchSyn(nil, 4)))
	f.Add(append(message(wire.TypeAEBegin, make([]byte, 60)), message(wire.TypeAEMerkleReq, make([]byte, 40))...))
	f.Add(append(message(wire.TypeStreamOpen, make([]byte, 80)), message(wire.TypeStreamData, make([]byte, 50))...))
	f.Add(append(message(wire.TypeRelayOffer, make([]byte, 40)), message(wire.TypeGatewayClaim, make([]byte, 40))...))
	f.Add(append(message(wire.TypeBriefing, make([]byte, 90)), message(wire.TypeBriefingAck, append(make([]byte, 9), 1, 0, 0, 0, 0, 0, 0, 0, 20))...))
	f.Add(message(wire.RelayFirst, wire.AppendHeader(nil, wire.Header{Type: wire.TypeIdentify, Sender: 21})))
	f.Add(append(message(wire.TypeInitiation, make([]byte, 176)), message(wire.TypeNoSession, nil)...))

	f.Fuzz(func(t *testing.T, script []byte) {
		network := &counted{}
		c := lonely(t, func(config *Config) { config.Network = network })
		now := clock.Instant(time.Hour)
		liar, honest := newVoice(t, c, 20), newVoice(t, c, 21)
		liar.introduce(now)
		honest.introduce(now)

		for messages := 0; len(script) >= 4 && messages < 50; messages++ {
			kind, flags, size := script[0], script[1], int(binary.BigEndian.Uint16(script[2:]))
			script = script[4:]
			payload := script[:min(size, len(script), wire.SealedPayloadMax)]
			script = script[len(payload):]
			if flags&1 != 0 {
				now = now.Add(time.Duration(flags) * 10 * time.Millisecond)
				c.Tick(now)
			}

			before := network.sent
			header := wire.Header{
				Sender: liar.id, Nonce: uint32(flags >> 1),
			}
			header.Type = wire.Type(kind) // including unknown types
			c.Receive(now, liar.address, liar.datagram(header, payload))
			if answers := network.sent - before; answers > answersMax {
				t.Fatalf("%d datagrams follow one of type %d, %v", answers, kind, header)
			}
		}

		for range 20 {
			now = now.Add(100 * time.Millisecond)
			c.Tick(now)
		}

		if network.largest > wire.DatagramMax {
			t.Fatalf("a datagram of %d bytes", network.largest)
		}

		load := schema.LoadKey(honest.id, schema.LoadCPU)
		honest.delta(now, []byte(load), schema.AppendLoad(nil, 7))
		if value, found := c.newest([]byte(load)); !found || string(value) != string(schema.AppendLoad(nil, 7)) {
			t.Fatalf("an honest peer's write is no longer accepted: %x, %t", value, found)
		}

		answered := false
		c.Command(now, Request{Code: api.CodeStatus}, func(r Response) { answered = r.Status == api.OK })
		if !answered {
			t.Fatal("the command socket is not served any more")
		}
	})
}

// answersMax is a generous limit on the datagrams that one message may trigger.
const answersMax = 64

// datagram returns a message in the form that its type needs: plain, sealed, or as the content of a relay's envelope.
func (v *voice) datagram(header wire.Header, payload []byte) []byte {
	switch {
	case header.Type == wire.RelayFirst || header.Type == wire.RelayLast:
		target := v.to.Self()
		if header.Nonce%2 == 1 {
			target = v.id + 1
		}
		return v.sealer.Envelope(header.Type, target, payload)
	case header.Type.Plain():
		header.PayloadLength = uint16(len(payload))
		return append(wire.AppendHeader(nil, header), payload...)
	}

	return v.sealer.Seal(header, payload)
}
