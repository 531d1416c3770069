package proxy

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestAnOldAddressOnAnotherHostIsNotUsedAgain(t *testing.T) {
	t.Parallel()
	reserved := must(net.Listen("tcp", "127.0.82.1:0"))
	reserved.Close()
	lost, working := ready(reserved.Addr().String()), ready(answering(t, "works"))
	lost.Cell, working.Cell = "there", "there"

	e := startBriskEdge(t)
	e.set(site("a", lost), site("b", working))
	endpoint := (*(*e.table.Load())["a"].endpoints.Load())[0]
	await(t, "a failed probe", func() bool { return endpoint.rank.Load() == unreachable })

	e.DropUnreachable("here", time.Hour)
	if endpoint.rank.Load() != unreachable {
		t.Fatal("the endpoint is dropped too early")
	}
	e.DropUnreachable("here", 0)

	other := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "guarded") }))
	other.Listener.Close()
	other.Listener = must(net.Listen("tcp", lost.Address))
	other.Start()
	defer other.Close()

	endpoint.probe()
	if got := e.exchange("GET a /"); !strings.Contains(got, "503") {
		t.Errorf("a visitor of the old route gets %q", got)
	}
	e.expect(t, "GET b /", "works / ")

	// Only meshd can say that the address belongs to the route again.
	e.set(site("a", lost))
	e.expect(t, "GET a /", "guarded")
}
