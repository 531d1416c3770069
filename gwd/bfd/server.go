package bfd

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
)

const (
	port          = 3784
	sourcePortMin = 49152
	ttl           = 255 // proves that no router forwarded the packet
)

// Server runs sessions. The zero value is ready to use, and opens the BFD port with the first session.
type Server struct {
	listener *net.UDPConn
	sessions sync.Map // chan packet by netip.Addr
}

// Watch runs a session until ctx is cancelled. It calls changed, on another goroutine, when the session goes up or
// down; failed is false if the peer disabled it on purpose. Watch is not safe for concurrent use.
func (s *Server) Watch(ctx context.Context, peer netip.Addr, interval time.Duration, changed func(up, failed bool)) error {
	if err := s.listen(); err != nil {
		return fmt.Errorf("open the BFD port: %w", err)
	}

	sender, err := openSender()
	if err != nil {
		return fmt.Errorf("open a BFD socket: %w", err)
	}

	packets := make(chan packet, 8)
	s.sessions.Store(peer, packets)
	send := func(b []byte) {
		if b != nil {
			_, _ = sender.WriteToUDPAddrPort(b, netip.AddrPortFrom(peer, port))
		}
	}

	go func() {
		defer sender.Close()
		defer s.sessions.CompareAndDelete(peer, packets)

		for m, wasUp := newMachine(interval), false; ctx.Err() == nil; {
			b, wait := m.tick(time.Now())
			send(b)
			if wasUp != (m.local.state == up) {
				changed(!wasUp, m.failed)
				wasUp, m.failed = !wasUp, false
			}

			select {
			case p := <-packets:
				send(m.receive(time.Now(), p))
			case <-time.After(wait):
			case <-ctx.Done():
			}
		}
	}()

	return nil
}

func openSender() (conn *net.UDPConn, err error) {
	for range 20 {
		conn, err = net.ListenUDP("udp", &net.UDPAddr{Port: sourcePortMin + rand.N(1<<16-sourcePortMin)})
		if err == nil {
			_, _ = ipv4.NewPacketConn(conn).SetTTL(ttl), ipv6.NewPacketConn(conn).SetHopLimit(ttl) // IPv6 may be disabled
			break
		}
	}
	return conn, err
}

func (s *Server) listen() (err error) {
	if s.listener != nil {
		return nil
	}
	s.listener, err = net.ListenUDP("udp", &net.UDPAddr{Port: port})
	if err != nil {
		return err
	}

	_ = ipv4.NewPacketConn(s.listener).SetControlMessage(ipv4.FlagTTL, true)
	_ = ipv6.NewPacketConn(s.listener).SetControlMessage(ipv6.FlagHopLimit, true)
	go func() {
		buffer, control := make([]byte, 256), make([]byte, 128)
		for {
			n, controlSize, _, from, err := s.listener.ReadMsgUDPAddrPort(buffer, control)
			var four ipv4.ControlMessage
			var six ipv6.ControlMessage
			if err != nil || errors.Join(four.Parse(control[:controlSize]), six.Parse(control[:controlSize])) != nil {
				continue
			}

			session, known := s.sessions.Load(from.Addr().Unmap())
			if p, ok := parsePacket(buffer[:n]); ok && known && max(four.TTL, six.HopLimit) == ttl {
				select {
				case session.(chan packet) <- p:
				default:
				}
			}
		}
	}()

	return nil
}
