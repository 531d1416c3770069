package resolver

import (
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"colloid.net/internal/testenv"
	"colloid.net/meshd/network/dns"
)

// upstream is a fake upstream resolver that sends invalid responses and then answers with 192.0.2.1.
func upstream(t *testing.T, answer func(raw []byte) [][]byte) netip.AddrPort {
	t.Helper()
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 2), Port: int(testenv.UnusedAddress(t).Port())})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })

	go func() {
		buffer := make([]byte, 2000)
		for {
			n, from, err := conn.ReadFromUDPAddrPort(buffer)
			if err != nil {
				return
			}
			for _, response := range answer(slices.Clone(buffer[:n])) {
				_, _ = conn.WriteToUDPAddrPort(response, from)
			}
		}
	}()

	listener, err := net.Listen("tcp", conn.LocalAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })

	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}

			buffer := make([]byte, 2000)
			if n, err := readFrame(conn, buffer); err == nil {
				_ = writeFrame(conn, good(buffer[:n]))
			}

			conn.Close()
		}
	}()

	return conn.LocalAddr().(*net.UDPAddr).AddrPort()
}

func good(raw []byte) []byte {
	var m dnsmessage.Message
	if m.Unpack(raw) != nil {
		return nil
	}

	m.Response, m.Additionals = true, nil
	m.Answers = []dnsmessage.Resource{{
		Header: dnsmessage.ResourceHeader{Name: m.Questions[0].Name, Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET},
		Body:   &dnsmessage.AResource{A: [4]byte{192, 0, 2, 1}},
	}}

	text, _ := m.Pack()
	return text
}

// serve starts a server on loopback and returns its address.
func serve(t *testing.T, options Options) netip.AddrPort {
	t.Helper()
	s := New(options)
	t.Cleanup(s.Close)
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(testenv.UnusedAddress(t)))
	if err != nil {
		t.Fatal(err)
	}

	listener, err := net.Listen("tcp", conn.LocalAddr().String())
	if err != nil {
		t.Fatal(err)
	}

	datagrams, err := conn.File()
	if err != nil {
		t.Fatal(err)
	}

	stream, err := listener.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}

	at := conn.LocalAddr().(*net.UDPAddr).AddrPort()
	conn.Close()
	listener.Close()
	for stream, file := range map[bool]*os.File{false: datagrams, true: stream} {
		if err := s.Serve(file, stream); err != nil {
			t.Fatal(err)
		}
	}

	return at
}

func question(t *testing.T, name string) []byte {
	t.Helper()
	m := dnsmessage.Message{ID: 4711, RecursionDesired: true, Questions: []dnsmessage.Question{
		{Name: dnsmessage.MustNewName(name), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET}}}
	raw, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func ask(t *testing.T, at netip.AddrPort, network, name string) (dnsmessage.Message, error) {
	t.Helper()
	return askWithin(t, time.Second, at, network, name)
}

func askWithin(t *testing.T, timeout time.Duration, at netip.AddrPort, network, name string) (m dnsmessage.Message, err error) {
	t.Helper()
	conn, err := net.Dial(network, at.String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(timeout))
	buffer := make([]byte, 1<<16-1)
	var n int
	if network == "tcp" {
		if err := writeFrame(conn, question(t, name)); err != nil {
			return m, err
		}
		n, err = readFrame(conn, buffer)
	} else {
		_, _ = conn.Write(question(t, name))
		n, err = conn.Read(buffer)
	}

	if err == nil {
		err = m.Unpack(buffer[:n])
	}

	return m, err
}

func table() *dns.Table {
	return dns.NewTable(map[string][]dns.Target{
		"web": {{Label: "0", Addresses: []netip.Addr{netip.MustParseAddr("10.64.0.2")}, Near: true}}})
}

// Covers: F158.
func TestNamesAreAnsweredAndForwarded(t *testing.T) {
	far := upstream(t, func(raw []byte) [][]byte {
		other := good(raw)
		other[0]++ // wrong query ID
		elsewhere := good(raw)
		elsewhere[13]++ // wrong name
		return [][]byte{other, elsewhere, []byte("x"), good(raw)}
	})

	dead := netip.MustParseAddrPort("10.64.0.9:53") // a container address, which is never queried
	ranges := []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32"), netip.MustParsePrefix("10.64.0.0/24")}
	at := serve(t, Options{Ranges: ranges, Table: table,
		Upstreams: func() []netip.AddrPort { return []netip.AddrPort{dead} }})

	for _, network := range []string{"udp", "tcp"} {
		m, err := ask(t, at, network, "web.colloid.")
		if err != nil || len(m.Answers) != 1 || m.Answers[0].Body.(*dnsmessage.AResource).A != [4]byte{10, 64, 0, 2} {
			t.Errorf("%s: %v %v", network, m.GoString(), err)
		}
		if m, err := ask(t, at, network, "example.com."); err != nil || m.RCode != dnsmessage.RCodeServerFailure {
			t.Errorf("%s: %v %v", network, m.RCode, err)
		}
	}

	for _, network := range []string{"udp", "tcp"} {
		s := New(Options{Ranges: []netip.Prefix{netip.MustParsePrefix("10.64.0.0/24")}, Table: table,
			Upstreams: func() []netip.AddrPort { return []netip.AddrPort{dead, far} }})
		raw := s.answerLater(netip.MustParseAddr("10.64.0.2"), question(t, "example.com."), network == "tcp")
		var m dnsmessage.Message
		if err := m.Unpack(raw); err != nil || m.ID != 4711 || len(m.Answers) != 1 ||
			m.Answers[0].Body.(*dnsmessage.AResource).A != [4]byte{192, 0, 2, 1} {
			t.Errorf("%s: %v %v", network, m.GoString(), err)
		}
	}
}

// Only local containers get responses.
func TestNotAnOpenResolver(t *testing.T) {
	testenv.Full(t)
	at := serve(t, Options{Ranges: []netip.Prefix{netip.MustParsePrefix("10.64.0.0/24")}, Table: table,
		Upstreams: func() []netip.AddrPort { t.Error("an outside query was forwarded"); return nil }})
	for _, network := range []string{"udp", "tcp"} {
		for _, name := range []string{"web.colloid.", "example.com."} {
			if m, err := ask(t, at, network, name); err == nil {
				t.Errorf("%s %s: %v", network, name, m.GoString())
			}
		}
	}
}

func TestOneWorkloadCannotUseUpAPool(t *testing.T) {
	greedy, replica, other := netip.MustParseAddr("10.64.0.2"), netip.MustParseAddr("fd00::3"), netip.MustParseAddr("10.64.0.4")
	s := New(Options{Client: func(a netip.Addr) (dns.Forwarding, bool) {
		return dns.Forwarding{Workload: map[bool]string{false: "greedy", true: "other"}[a == other]}, true
	}})

	for _, p := range []*pool{&s.waiting, &s.streams} {
		release := s.acquire(p, greedy)
		for s.acquire(p, greedy) != nil {
		}

		if s.acquire(p, replica) != nil || s.acquire(p, other) == nil {
			t.Errorf("one workload took more than its share of the %s", p.what)
		}
		if release(); s.acquire(p, greedy) == nil {
			t.Errorf("a release freed none of the %s", p.what)
		}
	}

	if list := s.options.Notices.List(); len(list) != 2 || !strings.Contains(list[0].Text, "greedy reached its limit") {
		t.Errorf("got the notices %v", list)
	}
}

func TestOneClientCannotFillTheCache(t *testing.T) {
	var c cache
	store := func(client, name string) request {
		r := request{client: netip.MustParseAddr(client), query: question(t, name)}
		c.put(r, changed(r.query, func(m *dnsmessage.Message) { m.Answers[0].Header.TTL = 300 })[0])
		return r
	}

	modest := store("10.64.0.2", "example.com.")
	var greedy request
	for i := range 5000 {
		greedy = store("10.64.0.3", strconv.Itoa(i)+".example.com.")
	}

	if entries := len(c.clients[greedy.client].entries); c.get(modest) == nil || entries > cacheBytesPerClient/entryOverhead {
		t.Errorf("with %d entries of one client, the other has %v", entries, c.get(modest))
	}
}

func TestHintNamesALinkThatLeadsOutOfTheSandbox(t *testing.T) {
	link := filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.Symlink("/nonexistent/resolv.conf", link); err != nil {
		t.Fatal(err)
	}

	if hint := silenceHint(link); !strings.Contains(hint, "/nonexistent/resolv.conf") || !strings.Contains(hint, "BindReadOnlyPaths=") {
		t.Errorf("got the hint %q", hint)
	}
}
