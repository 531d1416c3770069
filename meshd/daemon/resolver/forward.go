package resolver

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"colloid.net/internal/hostnet/resolvconf"
	"colloid.net/meshd/network/dns"
)

// datagramMax limits UDP responses from upstream servers.
const datagramMax = 4096

// request is a query that is to be forwarded.
type request struct {
	client    netip.Addr
	original  []byte
	query     []byte // see dns.Normalize
	upstreams []netip.AddrPort
	stream    bool
}

func (s *Server) newRequest(address netip.Addr, client dns.Forwarding, query []byte, stream bool) request {
	r := request{client: address, original: query, query: dns.Normalize(query), stream: stream}
	for _, server := range client.Servers {
		if server.IsLoopback() {
			server = address // the container means its own loopback interface, and must not reach the host's
		}
		r.upstreams = append(r.upstreams, netip.AddrPortFrom(server, 53))
	}

	if r.upstreams == nil {
		r.upstreams = s.options.Upstreams()
	}

	return r
}

// reply adapts a response to the client's query.
func (r request) reply(response []byte) []byte {
	if !r.stream && len(response) > dns.Size(r.original) {
		truncated, _ := dns.Fail(r.original, dnsmessage.RCodeSuccess, true, nil)
		return truncated
	}

	reply := bytes.Clone(response)
	copy(reply[:2], r.original)

	// Some clients check the case of the name, which may differ in a cached response.
	name := r.query[headerSize:skipName(r.query, headerSize)]
	if end := headerSize + len(name); end <= len(reply) && bytes.EqualFold(reply[headerSize:end], name) {
		copy(reply[headerSize:], name)
	}

	return reply
}

// forward returns the reply to a request. It is a server failure if no upstream server responds.
func (s *Server) forward(r request) []byte {
	response := s.ask(r)
	if response == nil {
		failure, _ := dns.Fail(r.original, dnsmessage.RCodeServerFailure, false, nil)
		return failure
	}
	s.cache.put(r, response)
	return r.reply(response)
}

// isFinal reports whether the C library would accept a response instead of asking the next server.
func isFinal(response []byte) bool {
	if response == nil {
		return false
	}
	code := rcodeOf(response)
	return code != dnsmessage.RCodeServerFailure && code != dnsmessage.RCodeRefused && code != dnsmessage.RCodeNotImplemented
}

// ask returns the first final response of the upstream servers, or else the last response, or nil.
//
// The order matters, because the first server may know private names. The next server is therefore asked only when the
// previous one has failed, or has been silent for failoverDelay. A server that was silent before is asked too, so that
// its return is noticed, but is not waited for.
func (s *Server) ask(r request) (last []byte) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	responses := make(chan []byte, len(r.upstreams))
	pending := 0

	// await collects responses until one is final, none is pending, or the timer fires.
	await := func(timer <-chan time.Time) (done bool) {
		for ; pending > 0; pending-- {
			select {
			case response := <-responses:
				if response != nil {
					last = response
				}
				if isFinal(response) {
					return true
				}
			case <-timer:
				return false
			}
		}

		return false
	}

	for i, upstream := range r.upstreams {
		asked, wasSilent := time.Now(), s.health.isSilent(upstream)
		lifetime := ctx
		if wasSilent && s.health.startProbe(upstream) {
			lifetime = context.Background() // a faster server must not cut the probe short
		}

		pending++
		go func() { responses <- s.exchange(lifetime, upstream, r) }()
		if wasSilent || i == len(r.upstreams)-1 {
			continue
		}
		if await(time.After(failoverDelay)) {
			return last
		}

		// A server that answers other queries is only slow with this name.
		if pending > 0 && !s.health.noteSilence(upstream, asked) && await(nil) {
			return last
		}
	}

	if !await(nil) && last == nil && len(r.upstreams) > 0 {
		s.options.Notices.Post(fmt.Sprintf("a container's DNS query got no response from %v within %v", r.upstreams, forwardTimeout),
			silenceHint(resolvconf.Path))
	}

	return last
}

// silenceHint returns the remedy for name servers that do not respond. A link that works on the host may lead out of meshd's sandbox.
func silenceHint(path string) string {
	target, notLink := os.Readlink(path)
	if _, err := os.Stat(path); err != nil && notLink == nil {
		return fmt.Sprintf("The link %s leads to %s, which meshd cannot see. If that file exists, add its directory to BindReadOnlyPaths= "+
			"with `systemctl edit colloid-meshd`.", path, target)
	}
	return "Check the name servers in " + path + ", or the workload's dns setting."
}

// exchange sends a query and waits for the matching response. To resist spoofing, it uses a new connected socket with a
// random port, and a random query ID.
func (s *Server) exchange(ctx context.Context, upstream netip.AddrPort, r request) []byte {
	if upstream.Addr() != r.client && s.isInCluster(upstream) {
		s.options.Notices.Post(fmt.Sprintf("the name server %v is not asked, because it is in the cluster network", upstream.Addr()),
			"Publish port 53 of that name server, and use the address of its host.")
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, forwardTimeout)
	defer cancel()

	network, size := "udp", datagramMax
	if r.stream {
		network, size = "tcp", 1<<16-1
	}

	conn, err := new(net.Dialer).DialContext(ctx, network, upstream.String())
	if err != nil {
		return nil
	}
	defer conn.Close()

	context.AfterFunc(ctx, func() { conn.Close() })
	query, number := bytes.Clone(r.query), newNumber()
	query[0], query[1] = byte(number>>8), byte(number)
	read := conn.Read
	if r.stream {
		read = func(buffer []byte) (int, error) { return readFrame(conn, buffer) }
		err = writeFrame(conn, query)
	} else {
		_, err = conn.Write(query)
	}

	for buffer := make([]byte, size); err == nil; {
		var n int
		n, err = read(buffer)
		if err == nil && dns.Matches(query, buffer[:n]) {
			s.health.noteResponse(upstream)
			return buffer[:n]
		}
	}

	return nil
}

// isInCluster reports whether the route to a server has this server's own address as its source. A query would then
// lead back here, or bypass the isolation between networks, from which hosts are exempt.
func (s *Server) isInCluster(upstream netip.AddrPort) bool {
	if s.serves(upstream.Addr()) {
		return true
	}

	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(upstream)) // sends nothing
	if err != nil {
		return false
	}
	defer conn.Close()

	source := conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
	return !source.IsLoopback() && s.serves(source)
}

// health tracks which upstream servers respond. The zero value is ready to use.
type health struct {
	mutex   sync.Mutex
	servers map[netip.AddrPort]*serverHealth
}

type serverHealth struct {
	responded, probed time.Time
	isSilent          bool
}

// update calls a function with the state of a server, and returns its result.
func (h *health) update(upstream netip.AddrPort, change func(*serverHealth) bool) bool {
	const serversMax = 1024 // workloads can name any number of them over time
	h.mutex.Lock()
	defer h.mutex.Unlock()

	if h.servers == nil || len(h.servers) > serversMax {
		h.servers = map[netip.AddrPort]*serverHealth{}
	}
	if h.servers[upstream] == nil {
		h.servers[upstream] = new(serverHealth)
	}

	return change(h.servers[upstream])
}

func (h *health) isSilent(upstream netip.AddrPort) bool {
	return h.update(upstream, func(s *serverHealth) bool { return s.isSilent })
}

// startProbe returns true once for each failoverDelay.
func (h *health) startProbe(upstream netip.AddrPort) bool {
	return h.update(upstream, func(s *serverHealth) bool {
		if time.Since(s.probed) < failoverDelay {
			return false
		}
		s.probed = time.Now()
		return true
	})
}

// noteSilence marks a server as silent unless it has responded since the given time, and reports whether it did so.
func (h *health) noteSilence(upstream netip.AddrPort, since time.Time) bool {
	return h.update(upstream, func(s *serverHealth) bool {
		s.isSilent = s.responded.Before(since)
		return s.isSilent
	})
}

func (h *health) noteResponse(upstream netip.AddrPort) {
	h.update(upstream, func(s *serverHealth) bool {
		*s = serverHealth{responded: time.Now()}
		return true
	})
}

// upstreams caches the name servers of the host's resolv.conf.
type upstreams struct {
	path  string
	mutex sync.Mutex
	read  time.Time
	now   []netip.AddrPort
}

// upstreamsKept is how long the file is cached.
const upstreamsKept = 2 * time.Second

func (u *upstreams) list() []netip.AddrPort {
	u.mutex.Lock()
	defer u.mutex.Unlock()

	if time.Since(u.read) < upstreamsKept {
		return u.now
	}

	servers := resolvconf.Load(u.path).Servers
	if len(servers) == 0 {
		servers = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1})} // the C library's default
	}

	u.read, u.now = time.Now(), nil
	for _, server := range servers {
		u.now = append(u.now, netip.AddrPortFrom(server, 53))
	}

	return u.now
}
