// Package resolver serves DNS to local containers, on bridge sockets opened by runnerd. Package dns answers for
// workloads. Other queries go to the host's name servers, or to those of the client's workload, and are cached.
//
// It is not an open resolver: it answers only container addresses, and only on the bridge. runnerd's firewall rules
// limit the rate of each container's queries.
package resolver

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"colloid.net/internal/hostnet/resolvconf"
	"colloid.net/internal/notice"
	"colloid.net/meshd/network/dns"
)

// Limits; docs/reference/limits.md lists them. One workload may use a quarter of each pool.
const (
	waitingMax     = 4096 // queries that wait for an upstream server or for the table
	streamsMax     = 1024 // TCP connections
	streamIdle     = 10 * time.Second
	forwardTimeout = 5 * time.Second // the C library's default
	failoverDelay  = time.Second
	clientTimeout  = 3 * time.Second
)

// Options configures a Server. Its functions may block briefly and must be safe for concurrent use.
type Options struct {
	Ranges []netip.Prefix
	// Table returns the current table.
	Table func() *dns.Table
	// Client returns the settings of the container with an address, if it is known yet. If nil, all have the defaults.
	Client func(netip.Addr) (client dns.Forwarding, known bool)
	// Upstreams returns the default upstream servers. If nil, /etc/resolv.conf is used.
	Upstreams func() []netip.AddrPort
	// Notices, if not nil, receives the limits that were hit.
	Notices *notice.Board
}

// Server is a DNS server for containers.
type Server struct {
	options          Options
	turn             atomic.Uint32
	waiting, streams pool
	cache            cache
	health           health

	mutex  sync.Mutex
	closed bool
	open   map[io.Closer]struct{}
}

// New creates a server without sockets.
func New(options Options) *Server {
	if options.Upstreams == nil {
		options.Upstreams = (&upstreams{path: resolvconf.Path}).list
	}
	if options.Client == nil {
		options.Client = func(netip.Addr) (dns.Forwarding, bool) { return dns.Forwarding{}, true }
	}

	options.Notices = cmp.Or(options.Notices, new(notice.Board))
	return &Server{
		options: options, open: map[io.Closer]struct{}{},
		waiting: pool{what: "unanswered DNS queries", size: waitingMax, used: map[string]int{}},
		streams: pool{what: "TCP connections to the resolver", size: streamsMax, used: map[string]int{}},
	}
}

// pool counts the use of a resource by workload.
type pool struct {
	what string
	size int

	mutex sync.Mutex
	total int
	used  map[string]int
}

func (p *pool) share() int { return p.size / 4 }

// acquire takes a unit of a pool for a client, and returns the function that releases it. If it cannot, it posts a
// notice and returns nil.
func (s *Server) acquire(p *pool, address netip.Addr) (release func()) {
	const hint = "Further queries are refused. " +
		"Check the host's name servers, and check that the workload does not send queries in a loop."
	client, _ := s.options.Client(address)
	name := cmp.Or(client.Workload, address.String())
	p.mutex.Lock()
	defer p.mutex.Unlock()

	if p.used[name] >= p.share() {
		s.options.Notices.Post(fmt.Sprintf("%s reached its limit of %d %s", name, p.share(), p.what), hint)
		return nil
	}
	if p.total >= p.size {
		s.options.Notices.Post(fmt.Sprintf("this host's containers reached their limit of %d %s", p.size, p.what), hint)
		return nil
	}

	p.total++
	p.used[name]++
	return func() {
		p.mutex.Lock()
		defer p.mutex.Unlock()
		p.total--
		p.used[name]--
		if p.used[name] == 0 {
			delete(p.used, name)
		}
	}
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
		if !s.serves(a) {
			continue
		}

		if answer, isDone := s.answerNow(a, buffer[:n], false, response[:0]); isDone {
			if answer != nil {
				_, _ = conn.WriteToUDPAddrPort(answer, from)
			}
		} else if release := s.acquire(&s.waiting, a); release != nil {
			query := bytes.Clone(buffer[:n])
			go func() {
				defer release()
				_, _ = conn.WriteToUDPAddrPort(s.answerLater(a, query, false), from)
			}()
		}
	}
}

// answerNow answers a query from the table or the cache. If isDone is true, a nil answer means that none is to be sent.
func (s *Server) answerNow(address netip.Addr, query []byte, stream bool, buffer []byte) (answer []byte, isDone bool) {
	answer, outcome := dns.Respond(s.options.Table().For(address), query, stream, s.turn.Add(1), buffer)
	if outcome != dns.Forward {
		return answer, outcome != dns.Retry
	}

	client, _ := s.options.Client(address)
	r := s.newRequest(address, client, query, stream)
	if response := s.cache.get(r); response != nil {
		return r.reply(response), true
	}

	return nil, false
}

// answerLater answers a query for which answerNow was not done. It first waits until the client is known, because a
// container's first query can overtake runnerd's report of its start.
func (s *Server) answerLater(address netip.Addr, query []byte, stream bool) []byte {
	for deadline := time.Now().Add(clientTimeout); ; time.Sleep(20 * time.Millisecond) {
		client, isKnown := s.options.Client(address)
		answer, outcome := dns.Respond(s.options.Table().For(address), query, stream, s.turn.Add(1), nil)
		if isUnknown := outcome == dns.Retry || !isKnown; isUnknown && time.Now().Before(deadline) {
			continue
		}
		if outcome != dns.Forward {
			return answer
		}
		if !isKnown { // it may be internal, or have its own servers
			answer, _ = dns.Fail(query, dnsmessage.RCodeServerFailure, false, nil)
			return answer
		}

		if client.IsInternal {
			answer, _ = dns.Fail(query, dnsmessage.RCodeNameError, false, nil)
			return answer
		}

		return s.forward(s.newRequest(address, client, query, stream))
	}
}

func (s *Server) isClosed() bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.closed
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
		var release func()
		if err == nil && s.serves(a) {
			release = s.acquire(&s.streams, a)
		}
		if release == nil {
			conn.Close()
			continue
		}

		if s.keep(conn) {
			go func() {
				defer release()
				defer s.forgetCloser(conn)
				s.stream(conn, a)
			}()
		} else {
			release()
		}
	}
}

// stream answers the queries of one connection, one after the other.
func (s *Server) stream(conn net.Conn, from netip.Addr) {
	query := make([]byte, dns.QuerySizeMax)
	for {
		_ = conn.SetDeadline(time.Now().Add(streamIdle))
		n, err := readFrame(conn, query)
		if err != nil {
			return
		}

		answer, isDone := s.answerNow(from, query[:n], true, nil)
		if !isDone {
			answer, _ = dns.Fail(query[:n], dnsmessage.RCodeServerFailure, false, nil)
			if release := s.acquire(&s.waiting, from); release != nil {
				answer = s.answerLater(from, query[:n], true)
				release()
			}
		}

		_ = conn.SetDeadline(time.Now().Add(streamIdle))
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
