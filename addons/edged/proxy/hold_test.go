package proxy

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/websocket"

	"colloid.net/addons/edged/server"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

// closedPort refuses connections.
const closedPort = "127.0.0.1:1"

// site returns the route of a workload with one replica, for which the cluster expects an instance.
func site(name string, instances ...api.RouteEndpoint) api.Route {
	return api.Route{Host: name, Workload: name, TLS: "none", TimeoutSeconds: 60, HoldSeconds: 120, Expected: true, Endpoints: instances}
}

func ready(address string) api.RouteEndpoint {
	return api.RouteEndpoint{ID: address, Replica: "0", Address: address, State: api.EndpointRouting}
}

// startBriskEdge starts an edge without routes, whose short waits are very short.
func startBriskEdge(t *testing.T) edge {
	e := startEdge(t)
	e.timing.brief, e.timing.news = 100*time.Millisecond, 200*time.Millisecond
	return e
}

func (e edge) set(routes ...api.Route) { e.SetRoutes(routes) }

func await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !holds(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting for", what)
		}
	}
}

func (e edge) awaitHeld(t *testing.T, name string, count int) {
	t.Helper()
	await(t, fmt.Sprint(count, " held requests for ", name), func() bool {
		report, _ := e.Report(name)
		return report.Held == count
	})
}

// begin is like expect, but returns at once. Its result waits for the response.
func (e edge) begin(t *testing.T, request, want string) (wait func()) {
	var done sync.WaitGroup
	done.Go(func() { e.expect(t, request, want) })
	return done.Wait
}

func TestRequestsWaitForAnExpectedInstance(t *testing.T) {
	t.Parallel()
	stopping := ready(answering(t, "old"))
	stopping.State, stopping.Stopping = api.EndpointDraining, true
	lost := ready(closedPort)
	lost.State, lost.Suspected = api.EndpointEjected, true

	for name, route := range map[string]api.Route{
		"no instance": site("a"), "stopping": site("a", stopping), "lost cell": site("a", lost),
		"ready before it listens": site("a", ready(closedPort)),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := startBriskEdge(t)
			e.set(route)
			defer e.begin(t, "GET a /", "new / ")()
			defer e.begin(t, "POST a /", "new / data")()

			e.awaitHeld(t, "a", 2)
			time.Sleep(2 * (e.timing.news + e.timing.brief))
			e.set(site("a", ready(answering(t, "new"))))
		})
	}
}

func TestWebSocketHandshakeWaits(t *testing.T) {
	t.Parallel()
	e := startEdge(t, site("127.0.0.1"))
	dialed := make(chan error)
	go func() {
		conn, err := websocket.Dial("ws://"+e.plain, "", "http://origin")
		if err == nil {
			conn.Close()
		}
		dialed <- err
	}()

	e.awaitHeld(t, "127.0.0.1", 1)
	e.set(site("127.0.0.1", ready(backend(t, websocket.Handler(func(*websocket.Conn) {}).ServeHTTP))))
	if err := <-dialed; err != nil {
		t.Error(err)
	}
}

// Each of these would wait for the two minutes of hold=, and so exceed the deadline of expect.
func TestHoldingDoesNotLengthenAnOutage(t *testing.T) {
	t.Parallel()
	for name, befall := range map[string]func(*testing.T, edge){
		"not expected": func(_ *testing.T, e edge) {
			route := site("a")
			route.Expected = false
			e.set(route)
		},
		"deleted": func(_ *testing.T, e edge) { e.set() },
		"long without an instance": func(_ *testing.T, e edge) {
			(*e.table.Load())["a"].served.Store(new(time.Now().Add(-e.timing.vacancy)))
		},
		"others reach it": func(_ *testing.T, e edge) { e.set(site("a", ready(""))) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := startBriskEdge(t)
			e.set(site("a"))
			defer e.begin(t, "GET a /", "Retry-After: 5")()

			e.awaitHeld(t, "a", 1)
			befall(t, e)
		})
	}
}

func TestHoldEnds(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	route := site("a")
	route.HoldSeconds = 1
	startEdge(t, route).expect(t, "GET a /", " 503 ")
}

func TestInstanceOnASuspectedCellIsUsedIfItAcceptsConnections(t *testing.T) {
	t.Parallel()
	instance := ready(answering(t, "alive"))
	instance.State, instance.Suspected = api.EndpointEjected, true
	startEdge(t, site("a", instance)).expect(t, "POST a /", "alive")
}

func TestBrokenRequestIsSentAgainOnlyIfItIsInnocent(t *testing.T) {
	t.Parallel()
	stopped := func(i *api.RouteEndpoint) { i.State, i.Stopping = api.EndpointDraining, true }
	for name, test := range map[string]struct {
		method string
		befall func(*api.RouteEndpoint)
		want   string
	}{
		"stopped":                       {"GET", stopped, "successor"},
		"cell lost":                     {"GET", func(i *api.RouteEndpoint) { i.State, i.Suspected = api.EndpointEjected, true }, "successor"},
		"crashed":                       {"GET", func(i *api.RouteEndpoint) { i.State, i.Restarts = api.EndpointPending, 1 }, " 502 "},
		"crashed, and lost its address": {"GET", func(i *api.RouteEndpoint) { i.State, i.Restarts, i.Address = api.EndpointPending, 1, "" }, " 502 "},
		"stopped POST":                  {"POST", stopped, " 502 "},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			listener := must(net.Listen("tcp", testenv.UnusedAddress(t).String()))
			exited := make(chan bool)
			var dying http.Server
			dying.Handler = http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/last" {
					dying.Close()
					close(exited)
				}
			})
			go dying.Serve(listener)

			instance := ready(listener.Addr().String())
			e := startEdge(t)
			e.timing.brief = 500 * time.Millisecond
			e.set(site("a", instance))
			e.expect(t, "GET a /", " 200 ") // leaves a connection to reuse
			defer e.begin(t, test.method+" a /last", test.want)()

			<-exited
			test.befall(&instance)
			e.set(site("a", instance))
			e.set(site("a", ready(answering(t, "successor"))))
		})
	}
}

func TestPostAfterAPowerCutWaitsForTheSuccessor(t *testing.T) {
	t.Parallel()
	listener := must(net.Listen("tcp", testenv.UnusedAddress(t).String()))
	server := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/after" {
			panic(http.ErrAbortHandler) // a dead host never answers
		}
	})}
	go server.Serve(listener)
	defer server.Close()

	e := startEdge(t, site("a", ready(listener.Addr().String())))
	e.expect(t, "GET a /", " 200 ")
	e.expect(t, "POST a /", " 200 ")

	// The connections stay open, but no new one succeeds.
	listener.Close()
	time.Sleep(300 * time.Millisecond)
	defer e.begin(t, "POST a /after", "successor")()

	e.awaitHeld(t, "a", 1)
	e.set(site("a", ready(answering(t, "successor"))))
}

func TestAbandonedPostIsNeverDelivered(t *testing.T) {
	t.Parallel()
	// The larger body does not fit in the edge's receive buffer, so the client's close waits behind it.
	for _, size := range []int{4, 512 << 10} {
		var delivered atomic.Int32
		app := backend(t, func(_ http.ResponseWriter, r *http.Request) {
			if _, err := io.ReadAll(r.Body); err == nil && r.Method == http.MethodPost {
				delivered.Add(1)
			}
		})

		e := startEdge(t, site("a"))
		log := make(chan Access, 1)
		e.AccessLog.Store(&log)
		conn := must(net.Dial("tcp", e.plain))
		conn.(*net.TCPConn).SetWriteBuffer(2 * size)
		body := strings.Repeat("a", size)
		fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", size, body[:4])

		conn.SetDeadline(time.Now().Add(100 * time.Millisecond)) // the host may limit the buffer
		io.WriteString(conn, body[4:])
		e.awaitHeld(t, "a", 1)
		conn.Close()

		e.set(site("a", ready(app)))
		access := <-log
		time.Sleep(200 * time.Millisecond) // the edge may have given up while the application was still reading
		if delivered.Load() > 0 {
			t.Errorf("a body of %d bytes was delivered: %+v", size, access)
		}
	}
}

func TestFloodDuringAFailover(t *testing.T) {
	testenv.Full(t)
	const requests, connectionsMax, limit = 10_000, 4096, 2048
	e := edge{Proxy: New()}
	e.HeldMax.Store(limit)
	e.WorkloadShare.Store(connectionsMax * 3 / 4)
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	s := server.Start(listener, e, server.Options{MaxConnections: connectionsMax, ClientTimeout: time.Minute})
	defer func() { <-s.Stop(0); e.set() }()

	e.plain = listener.Addr().String()
	other := site("other", ready(answering(t, "other")))
	e.set(site("flooded"), site("quiet"), other)

	var served, refused atomic.Int32
	var clients sync.WaitGroup
	for i := range int32(requests) {
		if i%256 == 0 { // a larger burst could exceed the limit on connections
			await(t, "the edge to catch up", func() bool { return refused.Load() >= i-limit })
		}
		clients.Go(func() {
			switch response := e.exchange("GET flooded /"); {
			case strings.Contains(response, " 200 "):
				served.Add(1)
			case strings.Contains(response, " 503 ") && strings.Contains(response, "Retry-After"):
				refused.Add(1)
			}
		})
	}

	await(t, "the refusals", func() bool { return refused.Load() == requests-limit })
	e.expect(t, "GET other /", "other")
	quiet := e.begin(t, "GET quiet /", "quiet")
	e.awaitHeld(t, "quiet", 1)

	var open, most atomic.Int32
	app := backend(t, func(http.ResponseWriter, *http.Request) {
		most.Store(max(most.Load(), open.Add(1)))
		time.Sleep(30 * time.Millisecond)
		open.Add(-1)
	})

	e.set(site("flooded", ready(app)), site("quiet", ready(answering(t, "quiet"))), other)
	quiet()
	clients.Wait()
	if served.Load() != limit-1 || most.Load() > limit/8 {
		t.Errorf("%d requests were served, up to %d at a time", served.Load(), most.Load())
	}
}

func TestOneClientCannotFillTheLobby(t *testing.T) {
	t.Parallel()
	e := startEdge(t, site("a"))
	e.HeldMax.Store(2)
	var greedy sync.WaitGroup
	defer greedy.Wait()
	for range 2 {
		greedy.Go(func() { e.exchange("GET a /") })
	}
	e.awaitHeld(t, "a", 2)

	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	conn := must(dialer.Dial("tcp", e.plain))
	defer conn.Close()
	io.WriteString(conn, "GET / HTTP/1.0\r\nHost: a\r\n\r\n")
	await(t, "the limit", func() bool { return len(e.Notices.List()) > 0 })

	e.set(site("a", ready(answering(t, "good"))))
	if response := string(must(io.ReadAll(conn))); !strings.Contains(response, "good") {
		t.Errorf("the second client got %q", response)
	}
}

func (e edge) stateOf(name, id string) string {
	report, _ := e.Report(name)
	return report.States[id]
}

func TestSlowResponseIsNotAHungInstance(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	e := startEdge(t)
	e.timing.eject, e.timing.answer = 1500*time.Millisecond, time.Second

	probed, finish := make(chan bool, 100), make(chan bool)
	slow := backend(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodHead {
			probed <- true
			return
		}
		<-finish
		io.WriteString(w, "export")
	})
	hung := backend(t, func(http.ResponseWriter, *http.Request) { <-finish })

	e.set(site("slow", ready(slow)), site("hung", ready(hung)))
	defer e.begin(t, "GET slow /", "export")()
	defer e.begin(t, "GET hung /", " 200 ")()
	defer close(finish)

	await(t, "the ejection", func() bool { return e.stateOf("hung", hung) == api.EndpointEjected })
	<-probed
	await(t, "the slow endpoint to be routing", func() bool { return e.stateOf("slow", slow) == api.EndpointRouting })
}

// countConnections accepts connections and greets them as an SSH server does.
func countConnections(t *testing.T) (address string, count *atomic.Int32) {
	listener, count := must(net.Listen("tcp", "127.0.0.1:0")), new(atomic.Int32)
	t.Cleanup(func() { listener.Close() })
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			count.Add(1)
			io.WriteString(conn, "SSH-2.0-test\r\n")
			conn.Close()
		}
	}()

	return listener.Addr().String(), count
}

func TestIdleEndpointIsLeftAlone(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	address, connections := countConnections(t)
	e := startEdge(t)
	for range 3 {
		e.set(site("a", ready(address)))
		time.Sleep(probeInterval)
	}

	if connections.Load() != 1 || e.stateOf("a", address) != api.EndpointRouting {
		t.Errorf("the endpoint is %s after %d connections, want 1", e.stateOf("a", address), connections.Load())
	}
}

func TestPortThatDoesNotSpeakHTTPIsEjected(t *testing.T) {
	t.Parallel()
	address, connections := countConnections(t)
	e := startBriskEdge(t)
	e.set(site("a", ready(address)))
	e.expect(t, "GET a /", " 502 ")

	await(t, "a probe", func() bool { return connections.Load() >= 4 })
	if state := e.stateOf("a", address); state != api.EndpointEjected {
		t.Errorf("the endpoint is %s", state)
	}
}

func TestAStopIsConfirmedOnceTheOpenResponsesHaveEnded(t *testing.T) {
	t.Parallel()
	began, finish := make(chan struct{}), make(chan struct{})
	instance := ready(backend(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			w.(http.Flusher).Flush()
			close(began)
			<-finish
		}
		fmt.Fprint(w, "whole page")
	}))

	e := startEdge(t, site("a", instance))
	e.timing.withdrawal = time.Hour
	wait := e.begin(t, "GET a /slow", "whole page")
	<-began

	instance.State, instance.Stopping = api.EndpointDraining, true
	e.set(site("a", instance))
	var isFinished atomic.Bool
	time.AfterFunc(100*time.Millisecond, func() {
		isFinished.Store(true)
		close(finish)
	})
	if !e.Withdraw() || !isFinished.Load() {
		t.Error("the edge has not waited for the response")
	}

	wait()
	if report, _ := e.Report("a"); report.States[instance.ID] != api.EndpointWithdrawn || e.Withdraw() {
		t.Errorf("got %v, want one confirmation", report.States)
	}
}

func TestAStopWaitsLongerForARequestThatCannotBeSentAgain(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		request string
		limit   time.Duration
		want    string
	}{
		"a write":               {"POST a /", time.Hour, api.EndpointDraining},
		"a write that is stuck": {"POST a /", 0, api.EndpointWithdrawn},
		"a read":                {"GET a /", time.Hour, api.EndpointWithdrawn},
	} {
		t.Run(name, func(t *testing.T) {
			began, finish := make(chan struct{}), make(chan struct{})
			instance := ready(backend(t, func(w http.ResponseWriter, _ *http.Request) {
				close(began)
				<-finish
				fmt.Fprint(w, "done")
			}))

			e := startEdge(t, site("a", instance))
			e.timing.withdrawal, e.timing.withdrawalUnsafe = 0, c.limit
			wait := e.begin(t, c.request, "done")
			<-began

			instance.State, instance.Stopping = api.EndpointDraining, true
			expectAfterARound := func(want string) {
				t.Helper()
				e.set(site("a", instance))
				e.Withdraw()
				if report, _ := e.Report("a"); report.States[instance.ID] != want {
					t.Errorf("got %v, want %s", report.States, want)
				}
			}

			expectAfterARound(c.want)
			e.set(site("a", instance))
			if goesOn := e.Withdraw(); goesOn != (c.want == api.EndpointDraining) {
				t.Errorf("the edge reports again without a change: %v", goesOn)
			}

			close(finish)
			wait()
			expectAfterARound(api.EndpointWithdrawn)
		})
	}
}
