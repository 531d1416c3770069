package e2e

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// keepStreamOpen plays a browser tab, which reconnects whenever its event stream ends.
func keepStreamOpen(ctx context.Context, client *http.Client, url string) {
	client.Timeout = 0
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		request, _ := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if response, err := client.Do(request); err == nil {
			_, _ = io.Copy(io.Discard, response.Body)
			response.Body.Close()
		}
	}
}

// The program's stop and start take a known time, so the rest of each wait is Colloid's. An open stream and a slow service of
// another project would each add all of slowStop.
func TestColloidsShareOfEachWait(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	const start, stop, slowStop = time.Second, 500 * time.Millisecond, 30 * time.Second
	s := startJournalSite(t)
	version := 0
	update := func(_, edge *cluster.Cell) {
		version++
		s.run(edge, 0, "apply", "--wait", "-f", s.file(fmt.Sprintf(`stateful journal {
			project shop; image %s; command /app graceful %v %v; env VERSION %d; stop_grace %v; update min_ready=1s
			replication sync; volume data /data size=64mb; ingress journal.test port=8080 tls=none hold=3m
		}`, s.in("journal:1"), start, stop, version, slowStop)))
	}
	update(nil, s.Cells[0])
	s.run(s.Cells[0], 0, "apply", "--wait", "-f", s.file(fmt.Sprintf(`spread worker {
		project other; replicas all; image %s; command /app graceful 0s 1h; stop_grace %v; update min_ready=1s
	}`, s.in("journal:1"), slowStop)))

	shares := map[string][]time.Duration{}
	measure := func(name string, own time.Duration, writesInFlight int, event func(owner, edge *cluster.Cell)) {
		s.await(s.Cells[0], "all hosts to take work", func(status *api.Status) bool {
			w, _ := workloadOf(status, "spread.worker")
			return w.Ready == len(s.Cells) && !slices.ContainsFunc(status.Cells, func(c api.CellInfo) bool { return c.HeldSeconds > 0 })
		})

		owner, edge := s.roles()
		ctx, closeTab := context.WithCancel(t.Context())
		defer closeTab()
		go keepStreamOpen(ctx, s.edgeClient(edge.Address.String(), nil), "http://journal.test/events")

		v := s.visit(edge, func() { event(owner, edge) })
		if len(v.failedReads) > 0 || len(v.failedWrites) > writesInFlight || v.longestWait >= slowStop {
			t.Errorf("%s: the longest wait was %v, failed reads %v, failed writes %v", name, v.longestWait, v.failedReads, v.failedWrites)
		}
		shares[name] = append(shares[name], (v.longestWait - own).Round(10*time.Millisecond))
	}

	for range testenv.Size(1, 5) {
		measure("an update", stop+start, 0, update)
		measure("a drain", stop+start, 0, func(owner, edge *cluster.Cell) {
			s.run(edge, 0, "cells", "drain", "--detach", owner.Name) // the command would wait for the worker
			s.awaitSuccessor(owner)
			s.run(edge, 0, "cells", "uncordon", owner.Name)
		})
		measure("a shutdown", stop+start, 0, s.reboot)
		measure("a power cut", start, 1, func(owner, _ *cluster.Cell) {
			s.check(owner.PowerOff())
			s.awaitSuccessor(owner)
			s.check(owner.PowerOn(t.Context()))
		})
	}

	for _, name := range []string{"an update", "a drain", "a shutdown", "a power cut"} {
		t.Logf("Colloid's share of the longest wait in %s: %v", name, shares[name])
	}
}

func TestAServerCanSaveToItsDatabaseWhenBothMove(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	s := startJournalSite(t)
	s.run(s.Cells[0], 0, "apply", "--wait", "-f", s.file(fmt.Sprintf(`stateful journal {
			project shop; image %[1]s; args 0s; update min_ready=1s; replication sync; volume data /data size=64mb
			ingress journal.test port=8080 tls=none hold=3m
		}
		stateful server {
			project shop; image %[1]s; command /app graceful 0s 1s; env SAVE_TO http://journal:8080/; port 8080; depends_on journal
			update min_ready=1s; replication sync; volume files /files size=64mb
		}`, s.in("journal:1"))))

	events := append(slices.Repeat([]func(_, _ *cluster.Cell){s.drain}, testenv.Size(6, 14)), s.reboot)
	for i, event := range events {
		_, err := cluster.WaitVolume(t.Context(), s.Cells, "server-0", "ok")
		s.check(err)
		owner, edge := s.roles()
		s.await(edge, "the server", func(status *api.Status) bool {
			w, _ := workloadOf(status, "stateful.server")
			return w.State == api.WorkloadOK
		})

		event(owner, edge)
		journal, err := fetchPage(s.edgeClient(edge.Address.String(), nil), "http://journal.test/")
		s.check(err)
		if saves := strings.Count(journal, "saved"); saves != i+1 {
			t.Fatalf("the server has saved at %d of its %d exits", saves, i+1)
		}
	}
}

const uploadProject = `name: shop
services:
  web:
    image: %s
    entrypoint: [/app, graceful, 0s, 0s]
    environment: {VERSION: "${VERSION}"}
    stop_signal: SIGKILL
    deploy: {update_config: {monitor: 1s}}
    x-colloid: {ingress: shop.test port=8080 tls=none}
`

func TestAnUploadOutlastsAnUpdateAndTheCommand(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	options := cluster.Options{Cells: 1, Helpers: []string{"edged"}, HelperPolicies: map[string]string{"edged": "listen http :80\n"}}
	n := startNetworked(t, options, nil)
	n.registry.Push(t, "journal:1", journalImage(t, n.Program("misbehave")))
	f := remoteFixture{n.signedOperator(""), n}
	f.write("compose.yaml", fmt.Sprintf(uploadProject, n.in("journal:1")))
	f.shell("VERSION=old colloid up --wait")

	body, upload := io.Pipe()
	defer upload.Close()
	answer := make(chan string, 1)
	go func() {
		response, err := n.edgeClient(n.Cells[0].Address.String(), nil).Post("http://shop.test/", "text/plain", body)
		if err != nil {
			answer <- err.Error()
			return
		}
		defer response.Body.Close()
		text, _ := io.ReadAll(response.Body)
		answer <- string(text)
	}()

	fmt.Fprint(upload, "first")
	f.shell("VERSION=new colloid up -d")
	f.until("colloid ps; colloid network ingress", "draining", "1 finishing")
	f.shell("echo containers=$(colloid ps --format json | wc -l)", "containers=1")

	time.Sleep(2 * workload.WithdrawalMax) // longer than a stop waits for a request
	fmt.Fprint(upload, "last")
	upload.Close()
	if got := <-answer; got != "9" {
		t.Errorf("the upload of 9 bytes has ended with %q", got)
	}
	f.until("colloid ps | grep -c draining || true", "0")
}
