package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
	"golang.org/x/sys/unix"
)

// logs waits until a workload's log contains text, and returns the log.
func (n networked) logs(name, text string) (log string) {
	n.t.Helper()
	n.eventually(fmt.Sprintf("%q in the log of %s", text, name), func() error {
		result, err := n.Running()[0].Run(n.t.Context(), "logs", name)
		if log = result.Output; !strings.Contains(log, text) {
			return fmt.Errorf("%+v, %v", result, err)
		}
		return nil
	})

	return log
}

func TestClusterNetworkPostgreSQL(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2}, nil)
	n.registry.Push(t, "postgres:1", debimage.PostgreSQL(t))
	image := n.in("postgres:1")
	n.deploy(`stateful db { image `+image+`; constraint number=1
		health exec pg_isready -h db interval=500ms timeout=10s }`,
		n.idle("spread other", 0, "network other"))
	service := n.service(n.Cells[0], "db", 1)

	// The client does not retry: a container's very first lookup and connection must work.
	n.deploy(`spread app { image ` + image + `; constraint number=0; restart never
		command psql -h db -p 5432 -tc "select 'answer ' || 6 * 7" }`)
	n.logs("app", "answer 42")

	n.shell(n.Outside, "ip route add 10.64.0.0/10 via "+n.Cells[1].Address.String())
	other := n.enter("spread.other", 0)
	container := n.resolve(n.enter("stateful.db", 1), "0.db.colloid")[0]
	for name, from := range map[string]netns{"outside the cluster": n.Outside, "another network": other.do} {
		for _, address := range []string{service[0], container, n.Cells[1].Address.String()} {
			if conn, err := dialFrom(from, "tcp", address, "5432", 500*time.Millisecond); err == nil {
				conn.Close()
				t.Errorf("the database is reachable from %s at %s", name, address)
			}
		}
	}
}

func TestClusterNetworkRollingUpdateBehindNginx(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{}, nil)
	n.registry.Push(t, "proxy:1",
		debimage.Nginx(t, "server { listen 80; location / { proxy_pass http://app:8000; proxy_next_upstream off; } }"))

	app := func(version string, replicas int) string {
		n.registry.Push(t, "app:"+version, debimage.Nginx(t, "server { listen 8000; return 200 "+version+"; }"))
		return fmt.Sprintf("spread app { image %s; replicas %d; health tcp 8000 interval=200ms }",
			n.in("app:"+version), replicas)
	}

	// nginx resolves the name once, at a time when app has no instance.
	n.deploy(app("one", 0), "spread proxy { image "+n.in("proxy:1")+"; constraint number=0; port 8080:80; restart never }")
	n.service(n.Cells[0], "proxy", 1)
	n.deploy(app("one", 2))
	n.service(n.Cells[0], "app", 2)
	url := "http://" + n.Cells[0].Address.String() + ":8080/"
	n.eventually("the first answer", func() error { _, err := n.Get(t.Context(), url); return err })

	ctx, stop := context.WithCancel(t.Context())
	answers := map[string]int{}
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()

	load.Go(func() {
		for client := n.HTTP(time.Minute); ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
			response, err := client.Get(url)
			if err != nil {
				answers[err.Error()]++
				continue
			}
			body, _ := io.ReadAll(response.Body)
			response.Body.Close()
			answers[string(body)]++
		}
	})

	for i, version := range []string{"two", "three", "four"} {
		replicas := max(2-i, 1)
		before, err := n.copiesOf(ctx, "spread.app")
		n.check(err)
		n.deploy(app(version, replicas))

		n.eventually("the update to "+version, func() error {
			now, err := n.copiesOf(ctx, "spread.app")
			if len(now) != replicas ||
				slices.ContainsFunc(pids(now), func(p string) bool { return slices.Contains(pids(before), p) }) {
				return fmt.Errorf("%s, %v", describeCopies(now), err)
			}
			return nil
		})
	}

	stop()
	if load.Wait(); !slices.Equal(slices.Sorted(maps.Keys(answers)), []string{"four", "one", "three", "two"}) {
		t.Errorf("requests failed: %v", answers)
	}
}

func TestClusterNetworkConnectionsFollowInstances(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{}, nil)

	// As PID 1, sleep ignores SIGTERM.
	server := func(cell int) string { return n.idle("spread server", cell, "stop_signal SIGTERM", "stop_grace 600s") }
	n.deploy(n.idle("spread client", 0), server(1))
	client, old := n.enter("spread.client", 0), n.enter("spread.server", 1)
	addresses := n.service(client.cell, "server", 1)
	address := addresses[0]
	n.reaches(client.do, addresses...)
	tcp := n.connect(client, address)

	// These only read, like a client that waits for the result of a query.
	var waiting []net.Conn
	for _, address := range addresses {
		waiting = append(waiting, n.connect(client, address))
	}

	udp, err := dialFrom(client.do, "udp", address, echoPort, time.Second)
	n.check(err)
	defer udp.Close()

	n.check(echoOn(udp, 8, time.Minute))

	n.deploy(server(2))
	n.enter("spread.server", 2)
	n.await(old.cell, "the stop signal", func(*api.Status) bool {
		return strings.Contains(old.cell.LogTail(4000), `"stopping an instance" daemon=meshd workload=server`)
	})
	time.Sleep(time.Second) // let the change propagate to the client's cell
	if err := echoOn(tcp, 8, time.Minute); err != nil {
		t.Errorf("a stopping instance lost its connection: %v", err)
	}

	n.check(errors.Join(old.cell.Cut(), old.cell.Kill()))
	n.eventually("the UDP flow to move", func() error { return echoOn(udp, 8, 200*time.Millisecond) })
	if err := echoOn(tcp, 8, time.Minute); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("a connection to a dead cell: got %v, want a reset", err)
	}

	for _, conn := range waiting {
		n.check(conn.SetDeadline(time.Now().Add(time.Minute)))
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
			t.Errorf("a client that waits for a dead cell: got %v, want a reset", err)
		}
	}

	n.check(errors.Join(old.cell.Heal(), old.cell.Start(t.Context())))
	n.reaches(old.cell.Do, address)
}
