package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
)

// openResponse returns an instance, and a connection on which that instance has begun a response. The response goes on with "end"
// once finish is called.
func (e edge) openResponse(t *testing.T, request, header string) (instance api.RouteEndpoint, body io.Reader, finish func()) {
	finished := make(chan struct{}, 1)
	instance = ready(backend(t, func(w http.ResponseWriter, _ *http.Request) {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer conn.Close()

		fmt.Fprintf(conn, "HTTP/1.1 %s\r\n\r\nbegin\n", header)
		select {
		case <-finished:
			fmt.Fprint(conn, "end\n")
		case <-t.Context().Done():
		}
	}))
	e.set(site("a", instance))

	conn := must(net.Dial("tcp", e.plain))
	t.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	fmt.Fprintf(conn, "%s\r\nHost: a\r\n\r\n", request)

	reader := bufio.NewReader(conn)
	for line := ""; line != "begin\n"; {
		line = must(reader.ReadString('\n'))
	}
	return instance, reader, func() { finished <- struct{}{} }
}

func TestOnlyStreamsAreClosedAndOnlyIfVisitorsWait(t *testing.T) {
	t.Parallel()
	const (
		get, post = "GET / HTTP/1.1\r\nConnection: close", "POST / HTTP/1.1\r\nConnection: close\r\nContent-Length: 0"
		events    = "200 OK\r\nContent-Type: Text/Event-Stream; charset=utf-8"
		upgrade   = "\r\nConnection: Upgrade\r\nUpgrade: "
	)

	for name, c := range map[string]struct {
		request, header string
		hasSuccessor    bool
		isClosed        bool
		whileDraining   string
	}{
		"events":                    {get, events, false, true, api.EndpointDraining},
		"events beside a successor": {get, events, true, false, api.EndpointDraining},
		"events that answer a POST": {post, events, false, false, api.EndpointFinishing},
		"a download":                {get, "200 OK", false, false, api.EndpointFinishing},
		"a WebSocket":               {"GET / HTTP/1.1" + upgrade + "websocket", "101 OK" + upgrade + "WebSocket", false, true, api.EndpointDraining},
		"another protocol":          {"GET / HTTP/1.1" + upgrade + "tcp", "101 OK" + upgrade + "tcp", false, false, api.EndpointDraining},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := startEdge(t)
			instance, body, finish := e.openResponse(t, c.request, c.header)
			var successors []api.RouteEndpoint
			if c.hasSuccessor {
				successors = append(successors, ready(answering(t, "new")))
			}

			instance.State = api.EndpointDraining
			e.set(site("a", append(successors, instance)...))
			if report, _ := e.Report("a"); report.States[instance.ID] != c.whileDraining {
				t.Errorf("got %v, want %s", report.States, c.whileDraining)
			}

			instance.Stopping = true
			e.set(site("a", append(successors, instance)...))
			if !c.isClosed {
				e.Withdraw()
				finish()
			}

			rest, err := io.ReadAll(body)
			if isTimeout(err) || strings.Contains(string(rest), "end") == c.isClosed {
				t.Errorf("the response ends with %q, %v", rest, err)
			}
		})
	}
}
