package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// TestStack deploys, updates and breaks examples/stack, on hosts with firewalls.
func TestStack(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	testenv.Admit(t, testenv.Heavy)
	if !inPrivateMounts(t) {
		return
	}

	s := startStack(t)
	if output := s.colloid(0, s.withFile("up -d", 1, "--wait")...); !strings.Contains(output, "stack-db is synchronous") {
		t.Fatal("up did not choose a synchronous volume")
	}

	s.colloid(0, "ps")
	s.startClient()
	s.recovered("deployment", 1, false)

	s.colloid(0, s.withFile("up -d", 2, "--wait")...)
	s.recovered("update", 2, false)

	s.colloid(3, s.withFile("up -d", 2, "--wait", "--set", "DATABASE=typo")...)
	s.eventually("the log of the failed version", func() error {
		result, _ := s.console.Run(t.Context(), "logs", "--previous", "stack-app")
		if !strings.Contains(result.Output, `"typo" does not exist`) {
			return fmt.Errorf("%+v", result)
		}
		return nil
	})

	s.colloid(3, "status", "stack-app")
	s.colloid(0, s.withFile("up -d", 2, "--wait")...)
	s.recovered("bad update", 2, false)

	s.run(s.Cells[3], 0, "connect", s.console.Endpoint())
	s.service(s.Cells[3], "stack-web", 4)
	s.recovered("join", 2, false)

	drained := s.databaseHost()
	s.colloid(0, "cells", "drain", drained.Name)
	s.recovered("drain of the database's host", 2, true)
	s.checkVisits()

	victim := s.databaseHost()
	if s.console = drained; victim == drained {
		t.Fatal("the database is still on the drained cell")
	}

	s.check(victim.Cut())
	s.check(victim.Kill())
	s.recovered("death of the database's host", 2, true)
	s.checkVisits()
	s.service(s.console, "stack-app", 2)
	if events := s.colloid(0, "events"); !strings.Contains(events, "  "+drained.Name+": drained") {
		t.Error("the drain is not among the events")
	}

	s.await(s.console, "no critical alarm", func(status *api.Status) bool { return !status.NeedsHuman })
	s.colloid(0, s.withFile("delete", 2)...)
}

// stack runs examples/stack on three cells, with a fourth ready to join. Each has two interfaces and a firewall.
type stack struct {
	networked
	console *cluster.Cell // where commands run
	host    string        // the registry's address

	mutex    sync.Mutex
	visits   []visit // visit i requests the page i
	reviewed int
}

type visit struct {
	began, ended time.Time
	ok           bool
	answer       string
}

func stackImages(t *testing.T) map[string]v1.Image {
	images := map[string]v1.Image{
		"nginx:1.27": debimage.Nginx(t, ""), "postgres:17": debimage.PostgreSQL(t), "redis:7": debimage.Redis(t),
	}
	psql, _ := filepath.Glob("/usr/lib/postgresql/*/bin/psql")

	modules, _ := filepath.Glob("/usr/lib/*/perl-base")
	for _, tag := range []string{"app:1", "app:2"} {
		config := v1.Config{Env: []string{"PATH=/usr/bin:/bin:" + filepath.Dir(psql[0]), "TAG=" + tag}}
		images[tag] = debimage.Image(t, config, debimage.Layer(t, append(modules, "/usr/bin/perl", psql[0])...))
	}

	return images
}

// newStack starts cells that could run the stack, each in a cluster of its own.
func newStack(t *testing.T, cells int, helpers ...string) *stack {
	testenv.Needs(t, testenv.Containers)
	if _, err := exec.LookPath("docker-registry"); err != nil {
		t.Skip("needs the Debian package docker-registry")
	}

	s := &stack{networked: networked{&containers{}}}
	s.fixture = startWith(t, cluster.Options{
		Cells: cells, Public: true, Apart: true, Named: true, Helpers: append(helpers, "bpfd", "blockd", "mountd"),
		HelperPolicies: map[string]string{"mountd": cluster.SyncPolicy},
		Policy: func(c *cluster.Cluster, _ int) (string, error) {
			s.host = net.JoinHostPort(c.Operator().String(), "5000")
			return "registry " + s.host + " { private true; http true }\n", nil
		},
	})

	watch(t, s.Cluster).Reset(3 * syncWatchdogPeriod)
	s.console = s.Cells[0]
	t.Cleanup(func() {
		for _, command := range []string{"status", "volumes", "events", "logs stack-app", "logs stack-web", "logs stack-db"} {
			if t.Failed() {
				result, _ := s.console.Run(context.Background(), strings.Fields(command)...)
				t.Logf("colloid %s\n%s", command, result.Output[max(0, len(result.Output)-8000):])
			}
		}
	})

	return s
}

func startStack(t *testing.T) *stack {
	needFirewalls(t)
	images := stackImages(t)
	s := newStack(t, 4)

	// The hosts have the firewall rules of docs/guides/networking.md.
	firewalls := []cluster.HostFirewall{cluster.UFW, cluster.Firewalld, cluster.UFW, cluster.UFW}
	startFirewalls(t, s.Cluster, firewalls, "8080/tcp", "12423/tcp")
	for i, kind := range firewalls {
		s.administer(s.Cells[i], map[cluster.HostFirewall]string{
			cluster.UFW:       "ufw allow in on colloid+; ufw route allow in on colloid+; ufw route allow out on colloid+",
			cluster.Firewalld: "firewall-cmd --zone=trusted --add-interface=colloid+",
		}[kind])
	}

	for _, cell := range s.Cells[1:3] {
		s.run(cell, 0, "connect", s.console.Endpoint())
	}

	s.serve(images)
	s.check(cluster.WaitSyncCells(t.Context(), s.Cells[:3]))
	return s
}

// serve starts Debian's registry and pushes the images to it.
func (s *stack) serve(images map[string]v1.Image) {
	config := filepath.Join(s.t.TempDir(), "registry.yml")
	s.check(os.WriteFile(config, fmt.Appendf(nil, "version: 0.1\nstorage: {filesystem: {rootdirectory: %q}}\nhttp: {addr: %q}\n",
		s.t.TempDir(), s.host), 0o600))
	registry := exec.CommandContext(s.t.Context(), "docker-registry", "serve", config)
	s.check(s.Outside(registry.Start))
	s.t.Cleanup(func() { _ = registry.Wait() })
	s.eventually("the registry", func() error {
		_, err := s.Get(s.t.Context(), "http://"+s.host+"/v2/")
		return err
	})

	for tag, image := range images {
		reference, err := name.ParseReference(s.host+"/"+tag, name.Insecure)
		s.check(err)
		s.check(remote.Write(reference, image, remote.WithTransport(&http.Transport{DialContext: s.Dial})))
	}
}

func (s *stack) withFile(command string, release int, more ...string) []string {
	return append(strings.Fields(fmt.Sprintf("%s -f ../../examples/stack/compose.yaml --set DB_PASSWORD=test --set REGISTRY=%s "+
		"--set APP_IMAGE=%[2]s/app:%[3]d --set RELEASE=%[3]d", command, s.host, release)), more...)
}

// colloid runs a command that may take minutes on a busy machine, and logs and returns its output.
func (s *stack) colloid(exit int, arguments ...string) string {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 3*time.Minute)
	defer cancel()

	command := exec.CommandContext(ctx, s.Program("colloid"), arguments...)
	command.Env = []string{"COLLOID_SOCKET=" + s.console.Socket()}
	output, err := command.CombinedOutput()
	s.t.Logf("colloid %s\n%s", strings.Join(arguments, " "), output)
	if command.ProcessState.ExitCode() != exit {
		s.t.Fatalf("%v, want exit status %d", err, exit)
	}

	return string(output)
}

// startClient sends requests until the test ends. Like a browser that knows several addresses, it tries another host
// if it cannot connect, but never repeats a request.
func (s *stack) startClient() {
	var done sync.WaitGroup
	s.t.Cleanup(done.Wait)
	done.Go(func() {
		for page := 0; s.t.Context().Err() == nil; page++ {
			v := visit{began: time.Now(), answer: "no host accepts connections"}
			for i := range s.Cells {
				ctx, cancel := context.WithTimeout(s.t.Context(), 500*time.Millisecond)
				public, _ := s.Cells[(page+i)%len(s.Cells)].Public()
				conn, err := s.Dial(ctx, "tcp", public.String()+":8080")
				if cancel(); err != nil {
					continue
				}

				conn.SetDeadline(time.Now().Add(10 * time.Second))
				fmt.Fprintf(conn, "GET /%d HTTP/1.0\r\n\r\n", page)
				reply, err := io.ReadAll(conn)
				conn.Close()
				v.ok, v.answer = strings.HasPrefix(string(reply), "HTTP/1.1 200"), fmt.Sprintf("%q, %v", reply, err)
				break
			}

			v.ended = time.Now()
			s.mutex.Lock()
			s.visits = append(s.visits, v)
			s.mutex.Unlock()
			time.Sleep(50 * time.Millisecond)
		}
	})
}

func (s *stack) history() []visit {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.visits
}

// recovered waits for a streak of answers from a release, then reviews the requests since the previous step.
func (s *stack) recovered(step string, release int, mayFail bool) {
	s.t.Helper()
	const streak = 16
	visits := s.history()
	needed := len(visits) + streak

	s.eventually("answers after the "+step, func() error {
		if visits = s.history(); len(visits) < needed {
			return fmt.Errorf("only %d of %d requests have finished", len(visits), needed)
		}

		for _, v := range visits[len(visits)-streak:] {
			if !strings.Contains(v.answer, fmt.Sprintf("release %d:", release)) {
				return fmt.Errorf("got %s", v.answer)
			}
		}

		return nil
	})

	visits, s.reviewed = visits[s.reviewed:], len(visits)
	failed := slices.DeleteFunc(slices.Clone(visits), func(v visit) bool { return v.ok })
	var outage time.Duration
	if len(failed) > 0 {
		if outage = failed[len(failed)-1].ended.Sub(failed[0].began); !mayFail {
			s.t.Errorf("%s: a request failed at %v: %s", step, failed[0].began, failed[0].answer)
		}
	}

	s.t.Logf("%s: %d of %d requests failed, over %.1f s", step, len(failed), len(visits), outage.Seconds())
}

// databaseHost waits until both volumes are fully replicated and returns the database's cell.
func (s *stack) databaseHost() (owner *cluster.Cell) {
	for _, group := range []string{"stack-cache-0", "stack-db-0"} {
		var err error
		owner, err = cluster.WaitVolume(s.t.Context(), s.Running(), group, "ok")
		s.check(err)
	}
	return owner
}

// checkVisits verifies that the database has every visit that was acknowledged.
func (s *stack) checkVisits() {
	s.t.Helper()
	visits := s.history()
	stored := strings.Fields(s.run(s.console, 0, s.withFile("run", 2, "app", "psql", "-Atc", "SELECT page FROM visits")...))
	for page, v := range visits {
		if v.ok && !slices.Contains(stored, strconv.Itoa(page)) {
			s.t.Fatalf("visit %d was lost; the database has %v", page, stored)
		}
	}
}
