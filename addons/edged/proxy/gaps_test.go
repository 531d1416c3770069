package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

var (
	databaseAway = api.RouteGaps{Open: time.Hour, Required: time.Hour, Unsettled: time.Hour, Excused: time.Hour}
	workerAway   = api.RouteGaps{Open: time.Hour, Unsettled: time.Hour, Excused: time.Hour}
	justReturned = api.RouteGaps{Unsettled: time.Hour, Excused: time.Hour}
)

// shop is an application behind an edge. All its pages but /static need a database.
type shop struct {
	edge
	route    api.Route
	failures atomic.Int32 // the number of requests that will still fail
	requests atomic.Int32
}

func startShop(t *testing.T, failures int32) *shop {
	s := &shop{edge: startEdge(t)}
	s.timing.repeat = time.Millisecond
	s.failures.Store(failures)

	s.route = site("a", ready(backend(t, func(w http.ResponseWriter, r *http.Request) {
		number := s.requests.Add(1)
		switch {
		case r.URL.Path == "/static" || s.failures.Add(-1) < 0:
			fmt.Fprint(w, "welcome")
		case r.URL.Path == "/exit":
			panic(http.ErrAbortHandler)
		case r.URL.Path == "/long":
			http.Error(w, strings.Repeat("x", 2*keptBodyMax)+"end of the page", http.StatusInternalServerError)
		default:
			http.Error(w, fmt.Sprint("database error ", number), http.StatusInternalServerError)
		}
	})))
	return s
}

func (s *shop) enter(gaps api.RouteGaps) {
	s.route.Gaps = gaps
	s.set(s.route)
}

func TestPagesWaitForTheirDatabase(t *testing.T) {
	t.Parallel()
	s := startShop(t, 100)
	s.enter(databaseAway)
	defer s.begin(t, "GET a /", "welcome")()
	defer s.begin(t, "POST a /", "welcome")()

	s.awaitHeld(t, "a", 2)
	time.Sleep(10 * reviewInterval) // lets the lobby release a request too early
	if n := s.requests.Load(); n != 1 {
		t.Errorf("the application got %d requests during the gap, want only the GET", n)
	}

	s.failures.Store(0)
	s.enter(justReturned)
}

func TestRepeatsAfterAGap(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		gaps          api.RouteGaps
		failures      int32
		request, want string
	}{
		"listens before it works":  {justReturned, repeatsMax, "GET a /", "welcome"},
		"hangs up before it works": {api.RouteGaps{Unsettled: time.Hour}, sendsMax, "GET a /exit", "welcome"},
		"stays broken":             {justReturned, 100, "GET a /", "database error 6"},
		"POST":                     {justReturned, 1, "POST a /", "database error 1"},
		"DELETE without a body":    {justReturned, 1, "DELETE a /", "database error 1"},
		"no gap":                   {api.RouteGaps{}, 1, "GET a /", "database error 1"},
	} {
		t.Run(name, func(t *testing.T) {
			s := startShop(t, test.failures)
			s.enter(test.gaps)
			s.expect(t, test.request, test.want)
		})
	}
}

// Holding all requests would take a site down with its least important service, and would keep a service from starting
// that calls the site's public URL.
func TestAGapDelaysNoRequestThatWorksWithoutTheService(t *testing.T) {
	t.Parallel()
	s := startShop(t, 100)
	s.enter(databaseAway)
	s.expect(t, "GET a /static", "welcome")

	s.enter(workerAway)
	s.expect(t, "POST a /static", "welcome")
}

func TestAGapRefusesNothingWhenTheHoldEnds(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := startShop(t, 100)
	s.route.HoldSeconds = 1
	s.enter(databaseAway)

	defer s.begin(t, "POST a /static", "welcome")()
	defer s.begin(t, "GET a /long", "end of the page")()
	s.expect(t, "GET a /", "database error")
}

func TestAGapRefusesNothingWhenTheLobbyIsFull(t *testing.T) {
	t.Parallel()
	s := startShop(t, 100)
	s.HeldMax.Store(1)
	s.enter(databaseAway)
	defer s.begin(t, "POST a /static", "welcome")()
	s.awaitHeld(t, "a", 1)

	s.expect(t, "GET a /", "database error 1")
	s.expect(t, "POST a /static", "welcome")
	s.enter(justReturned)
}

func TestOnlyTheGapOfAnotherServiceExcusesACrash(t *testing.T) {
	t.Parallel()
	ownGap := api.RouteGaps{Open: time.Hour, Unsettled: time.Hour}
	for gaps, want := range map[api.RouteGaps]string{databaseAway: "welcome", ownGap: " 502 "} {
		s := startShop(t, 1)
		s.timing.brief = 100 * time.Millisecond
		s.enter(gaps)
		wait := s.begin(t, "GET a /exit", want)
		s.awaitHeld(t, "a", 1)

		s.route.Endpoints[0].Restarts++
		s.enter(gaps)
		gaps.Open = 0
		s.enter(gaps)
		wait()
	}
}

func TestTheStopOfADatabaseWaitsForAPostInFlight(t *testing.T) {
	t.Parallel()
	began, finish := make(chan struct{}), make(chan struct{})
	route := site("a", ready(backend(t, func(http.ResponseWriter, *http.Request) {
		close(began)
		<-finish
	})))

	e := startEdge(t, route)
	e.timing.withdrawalUnsafe = time.Hour
	wait := e.begin(t, "POST a /", " 200 ")
	<-began

	route.Gaps, route.Stops = databaseAway, []string{"db"}
	isConfirmed := func() bool {
		e.set(route)
		e.Withdraw()
		report, _ := e.Report("a")
		return report.States["db"] == api.EndpointWithdrawn
	}
	if isConfirmed() {
		t.Error("the stop is confirmed while the request is in flight")
	}

	close(finish)
	wait()
	if !isConfirmed() || e.Withdraw() {
		t.Error("the stop is still waiting after the request has ended")
	}
}

func FuzzKeptBodyIsUnchanged(f *testing.F) {
	f.Add("error", uint16(0))
	f.Add("error", uint16(keptBodyMax))
	f.Fuzz(func(t *testing.T, text string, padding uint16) {
		want := strings.Repeat(" ", int(padding)) + text
		got, err := io.ReadAll(keepBody(io.NopCloser(strings.NewReader(want))))
		if string(got) != want || err != nil {
			t.Errorf("got %d of %d bytes: %v", len(got), len(want), err)
		}
	})
}
