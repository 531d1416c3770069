package proxy

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"colloid.net/addons/edged/server"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

type edge struct {
	*Proxy
	plain, secure string
}

func startEdge(t *testing.T, routes ...api.Route) edge {
	e := edge{Proxy: New()}
	e.SetRoutes(routes)
	source := httptest.NewTLSServer(nil)
	source.Close()

	options := server.Options{MaxConnections: 64, ClientTimeout: time.Minute}
	for _, address := range []*string{&e.plain, &e.secure} {
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		s := server.Start(listener, e, options)
		t.Cleanup(func() { <-s.Stop(0); e.SetRoutes(nil) })
		*address = listener.Addr().String()
		options.Passthrough = e.Proxy
		options.Certificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &source.TLS.Certificates[0], nil }
	}

	return e
}

func backend(t *testing.T, handler http.HandlerFunc) string {
	s := httptest.NewServer(handler)
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

func answering(t *testing.T, text string) string {
	return backend(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, text, " ", r.RequestURI, " ", string(must(io.ReadAll(r.Body))))
	})
}

// routeTo returns a route that prefers its first address, because the others are draining.
func routeTo(host, path string, addresses ...string) api.Route {
	route, state := api.Route{Host: host, Path: path, TLS: "none", TimeoutSeconds: 60, HoldSeconds: 60}, api.EndpointRouting
	for _, a := range addresses {
		route.Endpoints = append(route.Endpoints, api.RouteEndpoint{ID: a, Replica: a, Address: a, State: state})
		state = api.EndpointDraining
	}
	return route
}

// exchange sends a request such as "GET host /path" and returns the raw response.
func (e edge) exchange(request string) string {
	conn, words, body := must(net.Dial("tcp", e.plain)), strings.Fields(request), ""
	defer conn.Close()

	if words[0] == "POST" {
		body = "data"
	}

	conn.SetDeadline(time.Now().Add(90 * time.Second))
	fmt.Fprintf(conn, "%s %s HTTP/1.0\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s", words[0], words[2], words[1], len(body), body)
	response, _ := io.ReadAll(conn)
	return string(response)
}

func (e edge) expect(t *testing.T, request, want string) {
	t.Helper()
	if got := e.exchange(request); !strings.Contains(got, want) {
		t.Errorf("%s: got %q, want %q", request, got, want)
	}
}

func TestRouting(t *testing.T) {
	t.Parallel()
	unready := routeTo("unready", "", answering(t, "early"))
	unready.Endpoints[0].State = api.EndpointPending
	e := startEdge(t, routeTo("a.test", "", answering(t, "root")), routeTo("a.test", "/api", answering(t, "api")),
		routeTo("*.test", "", answering(t, "wild")), api.Route{Host: "secure", TLS: "acme"}, unready)
	e.HTTPSPort.Store(8443)

	for request, want := range map[string]string{
		"GET A.test.:80 /": "root /", "GET a.test /apiary": "root /", "GET a.test /api": "api /api",
		"GET a.test //api/a%2Fb?x=1;y": "api /api/a%2Fb?x=1;y", "GET b.test /api": "wild /", "GET c.b.test /": " 404 ",
		"GET test /": " 404 ", "GET [::1] /": " 404 ", "GET a.test /x/%2e%2e/api": " 400 ", "GET a.test /api/..;/x": " 400 ",
		"CONNECT a.test a.test:22": " 400 ", "OPTIONS a.test *": " 400 ", "GET unready /": " 503 ",
		"GET a.test /a|b%2Fc": "root /a%7Cb%2Fc",
		"POST secure:80 /a?b": "Location: https://secure:8443/a?b",
	} {
		e.expect(t, request, want)
	}
}

func TestClientsCannotForgeHeadersAndResponsesStream(t *testing.T) {
	e := startEdge(t, routeTo("127.0.0.1", "", backend(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, r.Header)
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})))

	for major := 1; major <= 2; major++ {
		transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: major == 2}
		request := must(http.NewRequest("GET", "https://"+e.secure, nil))
		for name := range strings.FieldsSeq("Forwarded X-Forwarded-For X-Forwarded-Proto X-Forwarded-Port X_Real_IP X.Real.IP") {
			request.Header.Set(name, "forged")
		}

		if major == 1 {
			request.Header.Set("Connection", "X-Forwarded-For, Upgrade")
			request.Header.Set("Upgrade", "h2c, forged")
		}

		response := must(transport.RoundTrip(request))
		got := must(bufio.NewReader(response.Body).ReadString('\n'))
		response.Body.Close()
		if strings.Contains(got, "forged") || !strings.Contains(got, "X-Forwarded-For:[127.0.0.1]") ||
			!strings.Contains(got, "X-Forwarded-Proto:[https]") || response.ProtoMajor != major {
			t.Errorf("HTTP/%d: the backend got %s over %s", major, got, response.Proto)
		}
	}
}

func TestWebSocketOutlivesItsRoute(t *testing.T) {
	e := startEdge(t, routeTo("127.0.0.1", "", backend(t, websocket.Handler(func(c *websocket.Conn) { io.Copy(c, c) }).ServeHTTP)))
	config := must(websocket.NewConfig("wss://"+e.secure, "https://origin"))
	config.TlsConfig = &tls.Config{InsecureSkipVerify: true}
	conn := must(websocket.DialConfig(config))
	defer conn.Close()

	e.SetRoutes(nil)
	sent := []byte(strings.Repeat("\n ambiguous", 1<<15))
	go conn.Write(sent)
	if got := make([]byte, len(sent)); must(io.ReadFull(conn, got)) > 0 && string(got) != string(sent) {
		t.Error("the echo differs")
	}
}

func TestGRPC(t *testing.T) {
	testenv.Full(t)
	listener, s := must(net.Listen("tcp", "127.0.0.1:0")), grpc.NewServer()
	healthpb.RegisterHealthServer(s, health.NewServer())
	go s.Serve(listener)
	defer s.Stop()

	e := startEdge(t, routeTo("127.0.0.1", "", listener.Addr().String()))
	for address, security := range map[string]credentials.TransportCredentials{
		e.plain: insecure.NewCredentials(), e.secure: credentials.NewTLS(&tls.Config{InsecureSkipVerify: true}),
	} {
		conn := must(grpc.NewClient(address, grpc.WithTransportCredentials(security)))
		client := healthpb.NewHealthClient(conn)
		must(must(client.Watch(t.Context(), &healthpb.HealthCheckRequest{})).Recv())
		for range 200 { // an error has its status in the header, which must end the stream
			must(client.Check(t.Context(), &healthpb.HealthCheckRequest{}))
			if _, err := client.Check(t.Context(), &healthpb.HealthCheckRequest{Service: "x"}); status.Code(err) != codes.NotFound {
				t.Fatal(err)
			}
		}

		conn.Close()
	}
}

func TestOnlySafeOrUnsentRequestsAreRetried(t *testing.T) {
	var crashes atomic.Int32
	good, crashing := answering(t, "good"), backend(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Connection", "close") // the transport itself would repeat a request on a reused connection
		if r.URL.Path == "/" {
			crashes.Add(1)
			panic(http.ErrAbortHandler)
		}
	})

	refusing := routeTo("refusing", "", "127.0.0.1:1", answering(t, "good"))
	refusing.Endpoints[1].State, refusing.Endpoints[1].Suspected = api.EndpointEjected, true
	e := startEdge(t, routeTo("crashing", "", crashing, good), refusing)
	e.expect(t, "GET crashing /harmless", " 200 ")
	e.expect(t, "GET crashing /", "good")
	e.expect(t, "POST crashing /", " 502 ")
	e.expect(t, "DELETE crashing /", " 502 ")
	e.expect(t, "POST refusing /", "good / data")
	if crashes.Load() != 3 {
		t.Errorf("the crashing backend got %d requests, want 3", crashes.Load())
	}
}

func TestHungEndpointIsEjectedButRemainsALastResort(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	hung := backend(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/fast" {
			<-r.Context().Done()
		}
	})

	both, only := routeTo("both", "", hung, answering(t, "good")), routeTo("only", "", hung)
	both.TimeoutSeconds, only.TimeoutSeconds = 3, 3
	e := startEdge(t, both, only)
	e.expect(t, "GET both /", " 504 ")
	if report, _ := e.Report("both"); report.States[hung] != api.EndpointEjected {
		t.Errorf("got %+v", report)
	}

	e.expect(t, "GET only /fast", " 200 ")
}

// H18.
func TestSlowRequestRunsOnce(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	var runs atomic.Int32
	slow := func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/" {
			runs.Add(1)
			<-r.Context().Done()
		}
	}

	route := routeTo("slow", "", backend(t, slow), backend(t, slow), backend(t, slow))
	route.TimeoutSeconds = 2
	e := startEdge(t, route)
	e.expect(t, "GET slow /", " 504 ")
	if notices := e.Notices.List(); runs.Load() != 1 || len(notices) != 1 {
		t.Errorf("the request ran %d times, with the notices %v", runs.Load(), notices)
	}
}

func TestHungWorkloadLeavesRoomForOthers(t *testing.T) {
	arrived := make(chan bool)
	hung := routeTo("hung", "", backend(t, func(_ http.ResponseWriter, r *http.Request) {
		arrived <- true
		<-r.Context().Done()
	}))

	hung.Workload = "stuck"
	e := startEdge(t, hung, routeTo("other", "", answering(t, "good")))
	e.WorkloadShare.Store(1)
	conn := must(net.Dial("tcp", e.plain))
	defer conn.Close()

	io.WriteString(conn, "GET / HTTP/1.1\r\nHost: hung\r\n\r\n")
	<-arrived
	e.expect(t, "GET hung /", " 503 ")
	e.expect(t, "GET other /", "good")
	if notices := fmt.Sprint(e.Notices.List()); !strings.Contains(notices, "stuck reached its share") {
		t.Errorf("got the notices %s", notices)
	}
}

func TestEarlyResponseToAnUploadArrives(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	e := startEdge(t, routeTo("127.0.0.1", "", backend(t, func(w http.ResponseWriter, _ *http.Request) {
		conn, _, _ := w.(http.Hijacker).Hijack()
		io.WriteString(conn, "HTTP/1.0 413 Too Large\r\nContent-Length: 2\r\n\r\nno")
		conn.Close()
	})))

	client := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true}}
	for range 10 {
		response := must(client.Post("https://"+e.secure, "", strings.NewReader(strings.Repeat("a", 5<<20))))
		if body, err := io.ReadAll(response.Body); string(body) != "no" {
			t.Fatalf("got %s, %q, %v", response.Status, body, err)
		}
	}
}
