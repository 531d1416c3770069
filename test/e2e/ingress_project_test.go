package e2e

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// shopRelease describes a project whose front end keeps its data in a journal. Like many Compose files, it has neither
// a health check nor depends_on.
type shopRelease struct {
	version  int           // of the database
	start    time.Duration // that the database needs
	database string        // the name under which the front end looks for it
	web      string        // more statements for the front end
}

func (s *journalSite) shopFile(r shopRelease) string {
	return s.file(fmt.Sprintf(`stateful journal {
			project shop; image %[1]s; args %[2]v; env VERSION %[3]d; port 8080; update min_ready=1s
			replication sync; failover_after 3s; volume data /data size=64mb
		}
		spread web {
			project shop; image %[1]s; command /app front %[4]s; update min_ready=1s deadline=20s
			ingress journal.test port=8080 tls=none hold=3m; %[5]s
		}`, s.in("journal:1"), r.start, r.version, r.database, r.web))
}

func TestVisitorsWaitForTheDatabase(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	s := startJournalSite(t)
	r := shopRelease{start: 4 * time.Second, database: "journal"}
	update := func(_, edge *cluster.Cell) {
		r.version++
		s.run(edge, 0, "apply", "--wait", "-f", s.shopFile(r))
	}
	update(nil, s.Cells[0])

	s.during("update", 0, update)
	s.during("drain", 0, s.drain)
	s.during("shutdown", 0, s.reboot)

	r.web = "env FRAGILE 1"
	s.run(s.Cells[0], 0, "apply", "--wait", "-f", s.shopFile(r))
	r.start = 20 * time.Second
	s.during("update under a front end that exits", 0, update)
	s.shows(s.Cells[0], "events shop", "cannot run", 0)

	s.during("power cut", 1, func(owner, _ *cluster.Cell) {
		s.check(owner.PowerOff())
		s.awaitSuccessor(owner)
	})
}

func TestASiteIsJudgedByItsAnswers(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	s := startJournalSite(t)
	cell := s.Cells[0]
	s.run(cell, 0, "apply", "--wait", "-f", s.shopFile(shopRelease{database: "journal"}))

	_, err := cell.Command(t.Context(), "apply", "--wait", "-f", s.shopFile(shopRelease{database: "no..such"}))
	for _, want := range []string{"journal.test still does not work", "GET / returns 500", "database error"} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Fatalf("apply --wait of a release that serves only errors: got %v, want %q", err, want)
		}
	}

	s.watchdog.Reset(syncWatchdogPeriod)
	s.shows(cell, "releases shop", "failed", 1)
	s.await(s.Cells[1], "the alarm", func(status *api.Status) bool { return status.HasAlarm(api.AlarmRouteFailing) })

	s.run(cell, 0, "rollback", "shop", "--wait", "--yes")
	s.await(s.Cells[1], "the alarm to clear", func(status *api.Status) bool { return !status.HasAlarm(api.AlarmRouteFailing) })
	s.shows(s.Cells[2], "events shop", "journal.test answers again after an outage of 1m", 1)
}

// startPagesSite starts one edge with the project shop. Its front end serves /static without the service that it depends on.
func startPagesSite(t *testing.T) (n networked, file func(helperScript string) string) {
	options := cluster.Options{Cells: 1, Helpers: []string{"edged"}, HelperPolicies: map[string]string{"edged": "listen http :80\n"}}
	n = startNetworked(t, options, nil)
	n.registry.Push(t, "journal:1", journalImage(t, n.Program("misbehave")))

	file = func(helperScript string) string {
		return n.file(fmt.Sprintf(`stateful helper {
				project shop; image %s; command sh -ec %q; health tcp 8080 interval=200ms start_period=10m
				update min_ready=1s; stop_signal SIGKILL
			}
			spread web {
				project shop; image %s; command /app front helper; depends_on helper; update min_ready=1s
				ingress shop.test port=8080 tls=none hold=3m
			}`, n.in("idle:1"), helperScript, n.in("journal:1")))
	}

	n.run(n.Cells[0], 0, "apply", "--wait", "-f", file("exec httpd -f -p 8080"))
	return n, file
}

// The hold outlasts all timeouts of this test, so a request that waits for the end of the gap fails it.
func TestAGapKeepsNoWorkingPageFromVisitorsOrServices(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n, file := startPagesSite(t)
	cell := n.Cells[0]
	client := n.edgeClient(cell.Address.String(), nil)
	client.Timeout = time.Minute

	n.run(cell, 0, "apply", "-f", file("echo broken; exec sleep 1000"))
	n.logs("helper", "broken")

	held := make(chan error, 1)
	go func() {
		_, err := fetchPage(client, "http://shop.test/hostname")
		held <- err
	}()
	n.await(cell, "a page that waits for the helper", func(status *api.Status) bool {
		w, _ := workloadOf(status, "spread.web")
		return w.HeldRequests == 1
	})

	_, err := fetchPage(client, "http://shop.test/static")
	n.check(err)

	callsItsSite := fmt.Sprintf("wget -O- --header 'Host: shop.test' http://%s/static; exec httpd -f -p 8080 -h /etc", cell.Address)
	n.run(cell, 0, "apply", "--wait", "--timeout", "1m", "-f", file(callsItsSite))
	n.check(<-held)
}

func TestAStoppedReleaseStaysFailed(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n, file := startPagesSite(t)
	cell := n.Cells[0]

	n.run(cell, 0, "apply", "-f", file("exec nc -ll -p 8080 -e true"))
	n.await(cell, "the end of the rollout", func(status *api.Status) bool {
		w, _ := workloadOf(status, "spread.web")
		return w.RouteProblem != ""
	})
	n.shows(cell, "releases shop", "failed", 1)

	n.run(cell, 0, "stop", "shop", "--wait")
	n.shows(cell, "releases shop", "failed", 1)
}

// nginx keeps its connections to the previous instance of a backend until that instance exits.
func TestAnOldBackendDoesNotVouchForARelease(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	options := cluster.Options{Cells: 1, Helpers: []string{"edged"}, HelperPolicies: map[string]string{"edged": "listen http :80\n"}}
	n := startNetworked(t, options, nil)
	cell := n.Cells[0]

	n.registry.Push(t, "app:good", debimage.Nginx(t, "server { listen 80; return 200 ok; }"))
	n.registry.Push(t, "app:bad", debimage.Nginx(t, "server { listen 80; return 500 broken; }"))
	n.registry.Push(t, "web:1", debimage.Nginx(t, `upstream pool { server app; keepalive 4; }
		server { listen 80; proxy_http_version 1.1; proxy_set_header Connection ""; location / { proxy_pass http://pool; } }`))
	file := func(app, deadline string) string {
		return n.file(fmt.Sprintf(`spread app { project shop; image %s; port 80; update min_ready=1s deadline=%s }
			spread web { project shop; image %s; depends_on app; update min_ready=1s; ingress shop.test port=80 tls=none }`,
			n.in(app), deadline, n.in("web:1")))
	}

	n.run(cell, 0, "apply", "--wait", "-f", file("app:good", "2m"))
	_, err := cell.Command(t.Context(), "apply", "--wait", "-f", file("app:bad", "15s"))
	if !strings.Contains(fmt.Sprint(err), "shop.test still does not work") {
		t.Fatalf("apply --wait of a backend that serves only errors: got %v", err)
	}
	n.shows(cell, "releases shop", "failed", 1)
}

func TestWaitingFailsIfNoHostPublishesAPort(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2}, nil)
	takePort := func(cell *cluster.Cell) {
		n.check(cell.Do(func() error {
			listener, err := net.Listen("tcp", ":8080")
			if err == nil {
				t.Cleanup(func() { listener.Close() })
			}
			return err
		}))
	}
	takePort(n.Cells[0])
	takePort(n.Cells[1])

	file := n.file(n.idle("spread web", 0, "port 8080:80", "command httpd -f"))
	_, err := n.Cells[0].Command(t.Context(), "apply", "--wait", "-f", file)
	if !strings.Contains(fmt.Sprint(err), "no host publishes") {
		t.Errorf("got %v", err)
	}
}

func TestPort53BesideSystemdResolvedFailsWithARemedy(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 1, PolicyLines: "port_min 53"}, nil)
	cell := n.Cells[0]
	n.check(cell.Do(func() error {
		stub, err := net.ListenPacket("udp", "127.0.0.53:53")
		if err == nil {
			t.Cleanup(func() { stub.Close() })
		}
		return err
	}))

	_, err := cell.Command(t.Context(), "apply", "--wait", "-f", n.file(n.idle("spread dns", 0, "port 53:7/udp")))
	if !strings.Contains(fmt.Sprint(err), "DNSStubListener=no") {
		t.Fatalf("got %v", err)
	}

	n.run(cell, 0, "apply", "--wait", "-f", n.file(n.idle("spread dns", 0, "port "+cell.Address.String()+":53:7/udp")))
	n.enter("spread.dns", 0)
	n.eventually("an answer", func() error {
		conn, err := dialFrom(n.Outside, "udp", cell.Address.String(), "53", time.Second)
		if err != nil {
			return err
		}
		defer conn.Close()
		return echoOn(conn, len(echoPattern), time.Second)
	})
}
