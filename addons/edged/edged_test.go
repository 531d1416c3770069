package edged

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/policyfile"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

// Under a broken policy, the open wildcard would otherwise get the requests of a new route with a guard.
func TestHostBelowAWildcardIsNotNew(t *testing.T) {
	routes := []api.Route{{Host: "*.a.test"}, {Host: "b.test"}}
	for host, want := range map[string]bool{"admin.a.test": true, "b.test": true, "a.test": false, "admin.b.test": false} {
		if servesHost(routes, host) != want {
			t.Errorf("%s: want %v", host, want)
		}
	}
}

func listenAt(t *testing.T, address string) net.Listener {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	return listener
}

func TestAnEdgeWithoutMeshdSendsVisitorsAwayWhileItCanServeNoRoute(t *testing.T) {
	public, instance := testenv.UnusedAddress(t).String(), testenv.UnusedAddress(t).String()
	options := policyfile.Options{Path: filepath.Join(t.TempDir(), "edged.policy"), Directory: t.TempDir()}
	if err := os.WriteFile(options.Path, []byte("listen http "+public+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	d := newDaemon(options)
	d.started, d.cell, d.synced = true, "here", time.Now()
	d.proxy.SetRoutes([]api.Route{{
		Host: "a.test", TLS: "none", TimeoutSeconds: 60,
		Endpoints: []api.RouteEndpoint{{Cell: "here", Address: instance, State: api.EndpointRouting}},
	}})
	t.Cleanup(func() {
		for _, s := range d.servers {
			<-s.Stop(0)
		}
		d.proxy.SetRoutes(nil)
	})

	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	expectHealth := func(want string) {
		t.Helper()
		testenv.Eventually(t, "the health to be "+want, func() bool {
			d.disconnected(errors.New("meshd is down"))
			response, err := client.Get("http://" + public + healthPath)
			if err != nil {
				return want == "refused" && errors.Is(err, syscall.ECONNREFUSED)
			}
			response.Body.Close()
			return fmt.Sprint(response.StatusCode) == want
		})
	}

	expectHealth("503")
	d.synced = d.synced.Add(-staleAfter)
	expectHealth("refused")
	listenAt(t, instance)
	expectHealth("200")
}
