package visitor

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

const closedPort = "127.0.0.1:1"

func TestFailuresAndWaitsAreCounted(t *testing.T) {
	const delay = 50 * time.Millisecond
	var requests atomic.Int32
	site := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) == 2 {
			time.Sleep(delay)
			w.WriteHeader(http.StatusBadGateway)
		}
	}))
	defer site.Close()

	v := Start(t.Context(), "https://"+closedPort, []string{closedPort, site.Listener.Addr().String()})
	testenv.Eventually(t, "a visit", func() bool { return requests.Load() >= 2 })
	if got := v.Stop(); got.Failed != 1 || got.Longest < delay || !got.IsDirect {
		t.Errorf("got %+v", got)
	}
}

func TestAnUnreachableSiteIsNotMeasured(t *testing.T) {
	if got := Start(t.Context(), "http://"+closedPort, nil).Stop(); got.Requests != 0 || got.Err == nil {
		t.Errorf("got %+v", got)
	}
}
