// Package resolver serves DNS to local containers, on bridge sockets opened by runnerd. Package names answers for
// workloads, and other queries go to the host's resolvers. Nothing is cached.
//
// It is not an open resolver: it answers only container addresses, and only on the bridge.
//
// It allows ForwardsMax concurrent forwarded queries and StreamsMax TCP connections. Each address may have
// StreamsPerSource connections and send QueriesPerSecond. Excess datagrams are dropped and excess connections closed.
package resolver

import (
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/internal/ratelimit"
	"colloid.net/meshd/network/dns"
	"golang.org/x/net/dns/dnsmessage"
)

// Bounds.
const (
	ForwardsMax      = 128
	StreamsMax       = 64
	StreamsPerSource = 8
	QueriesPerSecond = 200
	sourcesMax       = 2048
	streamIdle       = 5 * time.Second
	forwardTimeout   = 2 * time.Second
	clientTimeout    = 3 * time.Second
	upstreamsMax     = 3
)

// Options configures a Server.
type Options struct {
	Ranges []netip.Prefix
	// Table returns the current table. It may block briefly and must be safe for concurrent use.
	Table func() *dns.Table
	// Upstreams returns the upstream resolvers. If nil, /etc/resolv.conf is used.
	Upstreams func() []netip.AddrPort
}

// Server is a DNS server for containers.
type Server struct {
	options  Options
	turn     atomic.Uint32
	forwards chan struct{}

	mutex   sync.Mutex
	closed  bool
	open    map[io.Closer]struct{}
	streams map[netip.Addr]int
	total   int
	budgets map[netip.Addr]*ratelimit.Bucket
}

// New creates a server without sockets.
func New(options Options) *Server {
	if options.Upstreams == nil {
		options.Upstreams = (&upstreams{path: "/etc/resolv.conf"}).list
	}
	return &Server{options: options, forwards: make(chan struct{}, ForwardsMax), open: map[io.Closer]struct{}{},
		streams: map[netip.Addr]int{}, budgets: map[netip.Addr]*ratelimit.Bucket{}}
}

// Serve starts serving on a UDP socket or, if stream is set, a TCP listener. It takes ownership of file.
func (s *Server) Serve(file *os.File, stream bool) error {
	defer file.Close()
	if stream {
		listener, err := net.FileListener(file)
		if err != nil {
			return err
		}
		if s.keep(listener) {
			go s.accept(listener)
		}
		return nil
	}
	conn, err := net.FilePacketConn(file)
	if err != nil {
		return err
	}
	socket, ok := conn.(*net.UDPConn)
	if !ok {
		conn.Close()
		return os.ErrInvalid
	}
	if s.keep(socket) {
		go s.datagrams(socket)
	}
	return nil
}

// Close closes all sockets and connections.
func (s *Server) Close() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.closed = true
	for c := range s.open {
		c.Close()
	}
}

func (s *Server) keep(c io.Closer) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.closed {
		c.Close()
		return false
	}
	s.open[c] = struct{}{}
	return true
}

func (s *Server) forgetCloser(c io.Closer) {
	c.Close()
	s.mutex.Lock()
	defer s.mutex.Unlock()
	delete(s.open, c)
}

// serves reports whether queries from a are allowed.
func (s *Server) serves(a netip.Addr) bool {
	for _, r := range s.options.Ranges {
		if r.Contains(a) {
			return true
		}
	}
	return false
}

// epoch is the origin of the rate limits' clock.
var epoch = time.Now()

func (s *Server) spend(a netip.Addr) bool {
	now := time.Now()
	s.mutex.Lock()
	defer s.mutex.Unlock()
	b := s.budgets[a]
	if b == nil {
		if len(s.budgets) >= sourcesMax {
			clear(s.budgets)
		}
		b = new(ratelimit.Bucket)
		s.budgets[a] = b
	}
	return b.Take(int64(now.Sub(epoch)), ratelimit.PerSecond(QueriesPerSecond, 2*QueriesPerSecond), 1)
}

func (s *Server) datagrams(conn *net.UDPConn) {
	defer s.forgetCloser(conn)
	buffer := make([]byte, dns.QuerySizeMax+1)
	response := make([]byte, 0, dns.SizeMax)
	for {
		n, from, err := conn.ReadFromUDPAddrPort(buffer)
		if err != nil {
			if s.isClosed() {
				return
			}
			time.Sleep(10 * time.Millisecond) // a delayed error for an earlier datagram
			continue
		}
		a := from.Addr().Unmap()
		if !s.serves(a) || !s.spend(a) {
			continue
		}
		answer, outcome := dns.Respond(s.options.Table().For(a), buffer[:n], false, s.turn.Add(1), response[:0])
		switch outcome {
		case dns.Answer:
			_, _ = conn.WriteToUDPAddrPort(answer, from)
		case dns.Forward, dns.Retry:
			query := append([]byte(nil), buffer[:n]...)
			s.forward(func() {
				answer, outcome := s.respond(a, query, false)
				if outcome == dns.Forward {
					answer = s.ask(query, false)
				}
				if answer != nil {
					_, _ = conn.WriteToUDPAddrPort(answer, from)
				}
			})
		}
	}
}

// respond waits for the table to list the client: a container's first query can overtake runnerd's report of its start.
func (s *Server) respond(client netip.Addr, query []byte, stream bool) ([]byte, dns.Outcome) {
	for deadline := time.Now().Add(clientTimeout); ; time.Sleep(20 * time.Millisecond) {
		answer, outcome := dns.Respond(s.options.Table().For(client), query, stream, s.turn.Add(1), nil)
		if outcome != dns.Retry || time.Now().After(deadline) {
			return answer, outcome
		}
	}
}

func (s *Server) isClosed() bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.closed
}

// forward runs an upstream query, or drops it if too many are in flight.
func (s *Server) forward(call func()) {
	select {
	case s.forwards <- struct{}{}:
		go func() {
			defer func() { <-s.forwards }()
			call()
		}()
	default:
	}
}

func (s *Server) accept(listener net.Listener) {
	defer s.forgetCloser(listener)
	for {
		conn, err := listener.Accept()
		if err != nil {
			if s.isClosed() {
				return
			}
			time.Sleep(10 * time.Millisecond)
			continue
		}
		from, err := netip.ParseAddrPort(conn.RemoteAddr().String())
		a := from.Addr().Unmap()
		if err != nil || !s.serves(a) || !s.enter(a) {
			conn.Close()
			continue
		}
		if s.keep(conn) {
			go func() {
				defer s.leave(a)
				defer s.forgetCloser(conn)
				s.stream(conn, a)
			}()
		} else {
			s.leave(a)
		}
	}
}

func (s *Server) enter(a netip.Addr) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.total >= StreamsMax || s.streams[a] >= StreamsPerSource {
		return false
	}
	s.total++
	s.streams[a]++
	return true
}

func (s *Server) leave(a netip.Addr) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.total--
	if s.streams[a]--; s.streams[a] == 0 {
		delete(s.streams, a)
	}
}

// stream answers the queries of one connection, one after the other.
func (s *Server) stream(conn net.Conn, from netip.Addr) {
	query := make([]byte, dns.QuerySizeMax)
	for {
		_ = conn.SetDeadline(time.Now().Add(streamIdle))
		n, err := readFrame(conn, query)
		if err != nil || !s.spend(from) {
			return
		}
		answer, outcome := s.respond(from, query[:n], true)
		if outcome == dns.Forward {
			select {
			case s.forwards <- struct{}{}:
				_ = conn.SetDeadline(time.Now().Add(upstreamsMax*forwardTimeout + time.Second))
				answer = s.ask(query[:n], true)
				<-s.forwards
			default:
				answer, _ = dns.Fail(query[:n], dnsmessage.RCodeServerFailure, false, nil)
			}
		}
		if answer == nil || writeFrame(conn, answer) != nil {
			return
		}
	}
}

// readFrame reads a length-prefixed message. It fails if the message does not fit.
func readFrame(r io.Reader, into []byte) (int, error) {
	var length [2]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return 0, err
	}
	n := int(binary.BigEndian.Uint16(length[:]))
	if n > len(into) {
		return 0, io.ErrShortBuffer
	}
	if _, err := io.ReadFull(r, into[:n]); err != nil {
		return 0, err
	}
	return n, nil
}

func writeFrame(w io.Writer, message []byte) error {
	_, err := w.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(message))), message...))
	return err
}
