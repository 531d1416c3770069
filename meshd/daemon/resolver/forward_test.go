package resolver

import (
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"colloid.net/internal/testenv"
	"colloid.net/meshd/network/dns"
)

// forwardingTo starts a server for the clients at 127.0.0.1.
func forwardingTo(t *testing.T, upstreams ...netip.AddrPort) netip.AddrPort {
	return serve(t, Options{
		Ranges: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}, Table: table,
		Upstreams: func() []netip.AddrPort { return upstreams },
	})
}

// changed returns the good response to a query, with a change.
func changed(query []byte, change func(*dnsmessage.Message)) [][]byte {
	var m dnsmessage.Message
	_ = m.Unpack(good(query))
	change(&m)
	response, _ := m.Pack()
	return [][]byte{response}
}

func working(query []byte) [][]byte { return [][]byte{good(query)} }

func failing(code dnsmessage.RCode) func([]byte) [][]byte {
	return func(query []byte) [][]byte {
		return changed(query, func(m *dnsmessage.Message) { m.RCode, m.Answers = code, nil })
	}
}

func mustResolve(t *testing.T, at netip.AddrPort, name string) dnsmessage.Message {
	t.Helper()
	m, err := askWithin(t, 10*time.Second, at, "udp", name)
	if err != nil || len(m.Answers) != 1 {
		t.Fatalf("%s: %v, %v", name, m.RCode, err)
	}
	return m
}

// H7.
func TestConsecutiveQueriesAreAllAnswered(t *testing.T) {
	at := forwardingTo(t)
	for range 2000 {
		mustResolve(t, at, "web.")
	}
}

// H8.
func TestFailingUpstreamIsSkipped(t *testing.T) {
	for _, code := range []dnsmessage.RCode{dnsmessage.RCodeRefused, dnsmessage.RCodeServerFailure} {
		mustResolve(t, forwardingTo(t, upstream(t, failing(code)), upstream(t, working)), "example.com.")
	}
	at := forwardingTo(t, upstream(t, failing(dnsmessage.RCodeNameError)), upstream(t, working))
	if m, err := askWithin(t, 10*time.Second, at, "udp", "example.com."); m.RCode != dnsmessage.RCodeNameError {
		t.Errorf("got %v, %v, want the first server's answer", m.RCode, err)
	}
}

// H8.
func TestDeadUpstreamDelaysOnlyTheFirstQuery(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	var alive atomic.Bool
	first := upstream(t, func(query []byte) [][]byte {
		if !alive.Load() {
			return nil
		}
		return failing(dnsmessage.RCodeNameError)(query)
	})

	at := forwardingTo(t, first, upstream(t, working))
	fastest := time.Hour
	for range 4 {
		start := time.Now()
		mustResolve(t, at, "example.com.")
		fastest = min(fastest, time.Since(start))
	}

	if fastest >= time.Second {
		t.Errorf("every query took at least %v", fastest)
	}

	alive.Store(true)
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		if m, _ := ask(t, at, "udp", "example.com."); m.RCode == dnsmessage.RCodeNameError {
			return
		}
	}

	t.Error("the first server was not used again")
}

func TestAnswersAreCachedUntilTheyExpire(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	var queries atomic.Int32
	at := forwardingTo(t, upstream(t, func(query []byte) [][]byte {
		queries.Add(1)
		return changed(query, func(m *dnsmessage.Message) {
			m.Answers[0].Header.TTL = 300
			if m.Questions[0].Name.String() == "brief.example." {
				m.Answers[0].Header.TTL = 1
			}
		})
	}))

	mustResolve(t, at, "brief.example.")
	mustResolve(t, at, "lasting.example.")
	time.Sleep(1100 * time.Millisecond)
	m := mustResolve(t, at, "LASTING.example.")
	if queries.Load() != 2 || m.Answers[0].Header.TTL >= 300 || m.Questions[0].Name.String() != "LASTING.example." {
		t.Errorf("after %d queries: %s", queries.Load(), m.GoString())
	}
	if mustResolve(t, at, "brief.example."); queries.Load() != 3 {
		t.Error("an expired answer was used")
	}
}

func TestFirstQueryWaitsForTheClientsSettings(t *testing.T) {
	var calls atomic.Int32
	s := New(Options{
		Table: table,
		Client: func(netip.Addr) (dns.Forwarding, bool) {
			return dns.Forwarding{IsInternal: calls.Add(1) > 2}, calls.Load() > 2
		},
		Upstreams: func() []netip.AddrPort { t.Error("an internal container's query was forwarded"); return nil },
	})
	if answer := s.answerLater(netip.MustParseAddr("10.64.0.2"), question(t, "example.com."), false); rcodeOf(answer) != dnsmessage.RCodeNameError {
		t.Errorf("got %v", rcodeOf(answer))
	}
}
