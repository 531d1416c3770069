package e2e

import (
	"archive/tar"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/addons/edged/proxy"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
)

// journalImage has the program misbehave. Its argument is the time that it needs to start.
func journalImage(t *testing.T, program string) v1.Image {
	binary, err := os.ReadFile(program)
	if err != nil {
		t.Fatal(err)
	}

	layer := imagetest.TarWith(t, map[string]string{"app": string(binary)}, tar.Header{Name: "app", Mode: 0o755})
	return imagetest.Image(t, runtime.GOARCH, v1.Config{Entrypoint: []string{"/app", "journal"}}, layer)
}

// journalSite is a cluster of edges that runs one container with a synchronous volume.
type journalSite struct {
	networked
	watchdog     *time.Timer
	acknowledged []string
}

func startJournalSite(t *testing.T) *journalSite { return startJournalHosts(t, 3) }

func startJournalHosts(t *testing.T, hosts int, helpers ...string) *journalSite {
	options := cluster.Options{Cells: hosts, Named: true, Helpers: append(helpers, "edged")}
	options.AllowSyncVolumes()
	options.HelperPolicies["edged"] = "listen http :80\n"

	s := &journalSite{networked: startNetworked(t, options, nil)}
	s.watchdog = watch(t, s.Cluster)
	s.registry.Push(t, "journal:1", journalImage(t, s.Program("misbehave")))
	s.check(cluster.WaitSyncCells(t.Context(), s.Cells))
	return s
}

// definition returns a version of the workload. Nothing listens on its first port.
func (s *journalSite) definition(version int, start time.Duration) string {
	return fmt.Sprintf(`stateful journal {
		image %s; args %v; env VERSION %d; port 22; replication sync; failover_after 3s; volume data /data size=64mb
		ingress journal.test port=8080 tls=none hold=3m }`, s.in("journal:1"), start, version)
}

func (s *journalSite) release(version int, start time.Duration) {
	s.t.Helper()
	s.run(s.Running()[0], 0, "apply", "--wait", "-f", s.file(s.definition(version, start)))
}

// roles waits until the volume has all its replicas, and returns its owner and another cell.
func (s *journalSite) roles() (owner, edge *cluster.Cell) {
	s.t.Helper()
	s.watchdog.Reset(syncWatchdogPeriod)
	owner, err := cluster.WaitVolume(s.t.Context(), s.Running(), "journal-0", "ok")
	s.check(err)

	edge = s.Except(owner)[0]
	s.eventually("the page", func() error {
		_, err := fetchPage(s.edgeClient(edge.Address.String(), nil), "http://journal.test/version")
		return err
	})
	return owner, edge
}

// awaitSuccessor waits until the application serves on a cell other than its former one.
func (s *journalSite) awaitSuccessor(former *cluster.Cell) {
	s.t.Helper()
	owner, err := cluster.WaitVolume(s.t.Context(), s.Except(former), "journal-0", "ok", "degraded")
	s.check(err)
	s.await(owner, "a ready instance", func(status *api.Status) bool {
		w, _ := workloadOf(status, "stateful.journal")
		return w.Ready == 1
	})
}

// visits is what a reader and a writer have experienced.
type visits struct {
	failedReads, failedWrites []error
	longestWait               time.Duration
}

// visit reads and writes through an edge while an event happens.
func (s *journalSite) visit(edge *cluster.Cell, event func()) (v visits) {
	client := s.edgeClient(edge.Address.String(), nil)
	client.Timeout = 4 * time.Minute

	var isOver atomic.Bool
	var visitors sync.WaitGroup
	stop := func() {
		isOver.Store(true)
		visitors.Wait()
	}
	defer stop() // the event may end the test

	visitors.Go(func() {
		for ; !isOver.Load(); time.Sleep(10 * time.Millisecond) {
			sent := time.Now()
			if _, err := fetchPage(client, "http://journal.test/version"); err != nil {
				v.failedReads = append(v.failedReads, err)
			}
			v.longestWait = max(v.longestWait, time.Since(sent))
		}
	})
	visitors.Go(func() {
		for ; !isOver.Load(); time.Sleep(10 * time.Millisecond) {
			if err := s.write(client); err != nil {
				v.failedWrites = append(v.failedWrites, err)
			}
		}
	})

	event()
	stop()
	return v
}

func (s *journalSite) write(client *http.Client) error {
	entry := fmt.Sprintln(time.Now().UnixNano())
	response, err := client.Post("http://journal.test/", "text/plain", strings.NewReader(entry))
	if err != nil {
		return err
	}

	response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("POST: %s", response.Status)
	}

	s.acknowledged = append(s.acknowledged, entry)
	return nil
}

// during checks that visitors notice nothing of an event but a delay.
func (s *journalSite) during(name string, writesInFlight int, event func(owner, edge *cluster.Cell)) {
	owner, edge := s.roles()
	v := s.visit(edge, func() { event(owner, edge) })
	s.t.Logf("%s: the longest wait was %.1f s", name, v.longestWait.Seconds())
	if len(v.failedReads) > 0 || len(v.failedWrites) > writesInFlight {
		s.t.Fatalf("%s: failed reads %v, failed writes %v", name, v.failedReads, v.failedWrites)
	}

	journal, err := fetchPage(s.edgeClient(edge.Address.String(), nil), "http://journal.test/")
	s.check(err)
	for _, entry := range s.acknowledged {
		if n := strings.Count(journal, entry); n != 1 {
			s.t.Fatalf("%s: the acknowledged entry %s was written %d times", name, entry, n)
		}
	}
}

func (s *journalSite) drain(owner, edge *cluster.Cell) {
	s.run(edge, 0, "cells", "drain", owner.Name)
	s.awaitSuccessor(owner)
	s.run(edge, 0, "cells", "uncordon", owner.Name)
}

func (s *journalSite) reboot(owner, _ *cluster.Cell) {
	s.shutDownHost(owner)
	s.awaitSuccessor(owner)
	s.check(owner.PowerOn(s.t.Context()))
	s.check(owner.WaitActive(s.t.Context(), waitTimeout))
}

func TestVisitorsWaitForASlowContainer(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	const start = 4 * time.Second // longer than an edge waits for an instance that it does not expect
	s := startJournalSite(t)
	s.release(1, start)

	s.during("update while meshd restarts", 0, func(_, edge *cluster.Cell) {
		s.deploy(s.definition(2, start))
		s.await(edge, "the stop of the old instance", func(status *api.Status) bool {
			w, _ := workloadOf(status, "stateful.journal")
			return w.Serving == 0
		})

		_, err := edge.KillProgram("meshd")
		s.check(err)
		s.await(edge, "the new instance", func(status *api.Status) bool {
			w, _ := workloadOf(status, "stateful.journal")
			return w.State == api.WorkloadOK
		})
	})
	s.during("drain", 0, s.drain)
	s.during("shutdown", 0, s.reboot)

	var lost *cluster.Cell
	s.during("power cut", 1, func(owner, edge *cluster.Cell) {
		lost = owner
		s.check(owner.PowerOff())
		s.shows(edge, "status", "waiting for an instance", 1)
		s.awaitSuccessor(owner)
	})

	// The last edge cannot know whether the others still serve, so it must let its clients try them.
	owner, err := cluster.WaitVolume(t.Context(), s.Except(lost), "journal-0", "degraded")
	s.check(err)
	s.check(owner.PowerOff())
	began := time.Now()
	_, err = fetchPage(s.edgeClient(s.Except(lost, owner)[0].Address.String(), nil), "http://journal.test/")
	t.Logf("the cut-off edge failed after %.1f s", time.Since(began).Seconds())
	if !strings.Contains(fmt.Sprint(err), "503") {
		t.Errorf("the cut-off edge: got %v, want 503", err)
	}
}

func TestReadinessAndHealthFollowTheRoutes(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	options := cluster.Options{Cells: 1, Helpers: []string{"edged"}, HelperPolicies: map[string]string{"edged": "listen http :80\n"}}
	n := startNetworked(t, options, nil)
	cell := n.Cells[0]
	routeTo := func(port int) {
		n.deploy(n.idle("spread git", 0, "port 22", fmt.Sprintf("ingress git.test port=%d tls=none", port),
			`command sh -c "httpd -p 22; httpd -p 127.0.0.1:2000; exec httpd -f -p 3000"`))
	}

	routeTo(2000)
	n.shows(cell, "explain git", "port 2000: it is open only on 127.0.0.1", 2)

	routeTo(3000)
	n.shows(cell, "network ingress", "1 routing\n", 1)
	process := func() int {
		status, err := cell.Status(t.Context())
		n.check(err)
		return status.Workloads[0].Instances[0].PID
	}
	before := process()

	routeTo(4000)
	n.shows(cell, "status", "route-failed", 1)
	n.shows(cell, "status git", "route-failed", 1)
	if process() != before {
		t.Error("a wrong route has restarted the instance")
	}
}

func TestBrowserRecoversFromTheErrorPage(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	testenv.Admit(t, testenv.Heavy)
	b := startBrowser(t)
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprint(w, "<p>Welcome back")
	}))
	defer app.Close()

	routes := proxy.New()
	defer routes.SetRoutes(nil)
	edge := httptest.NewServer(routes)
	defer edge.Close()

	host, _, _ := net.SplitHostPort(edge.Listener.Addr().String())
	route := api.Route{Host: host, TLS: "none", TimeoutSeconds: 60, HoldSeconds: 1}
	routes.SetRoutes([]api.Route{route})
	b.do(chromedp.Navigate(edge.URL))
	b.shows("body", "Temporarily unavailable", "reloads by itself")

	route.Endpoints = []api.RouteEndpoint{{Address: app.Listener.Addr().String(), State: api.EndpointRouting}}
	routes.SetRoutes([]api.Route{route})
	b.shows("body", "Welcome back")
}
