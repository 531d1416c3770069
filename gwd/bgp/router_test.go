package bgp

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"colloid.net/gwd/policy"
)

// Message types of RFC 4271.
const (
	typeOpen      = 1
	typeUpdate    = 2
	typeKeepalive = 4
)

func send(t *testing.T, conn net.Conn, kind byte, body ...byte) {
	t.Helper()
	header := binary.BigEndian.AppendUint16(bytes.Repeat([]byte{0xff}, 16), uint16(19+len(body)))
	if _, err := conn.Write(append(append(header, kind), body...)); err != nil {
		t.Fatal(err)
	}
}

func read(conn net.Conn) (body []byte, err error) {
	var header [19]byte
	if _, err := io.ReadFull(conn, header[:]); err != nil {
		return nil, err
	}
	body = make([]byte, binary.BigEndian.Uint16(header[16:])-19)
	_, err = io.ReadFull(conn, body)
	return body, err
}

// learnRoute accepts a session as the router of AS 65001, and returns it once the address has been announced.
func learnRoute(t *testing.T, listener *net.TCPListener, address netip.Addr) net.Conn {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	listener.SetDeadline(deadline)
	for {
		conn, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		conn.SetDeadline(deadline)
		send(t, conn, typeOpen, 4, 0xfd, 0xe9, 0, 90, 192, 0, 2, 1, 0) // without capabilities
		send(t, conn, typeKeepalive)

		for body, err := read(conn); err == nil; body, err = read(conn) {
			if bytes.HasSuffix(body, append([]byte{32}, address.AsSlice()...)) {
				return conn
			}
		}
	}
}

func TestMalformedUpdateOnlyResetsTheSession(t *testing.T) {
	listener, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	vip := netip.MustParseAddr("203.0.113.7")
	speaker := &Speaker{port: uint32(listener.Addr().(*net.TCPAddr).Port)}
	speaker.Set(policy.BGP{
		ASN: 65000, RouterID: netip.MustParseAddr("192.0.2.2"),
		Neighbors: []policy.Neighbor{{Address: netip.MustParseAddr("127.0.0.1"), ASN: 65001}},
	}, Routes{vip: 0})
	defer speaker.Set(policy.BGP{}, nil)

	conn := learnRoute(t, listener, vip)
	const optional, mpReachNLRI = 0x80, 14
	send(t, conn, typeUpdate, 0, 0, 0, 6, optional, mpReachNLRI, 3, 0, 1, 1) // ends before the next hop's length
	if _, err := io.Copy(io.Discard, conn); err != nil {
		t.Fatalf("the session was not closed: %v", err)
	}

	learnRoute(t, listener, vip)
}
