package e2e

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// layoutProject leaves Colloid's settings at their defaults. /cgi-bin/order?N stores a number.
const layoutProject = `name: shop
services:
  web:
    image: localhost/postgres
    deploy: {mode: global}
    expose: [8000]
    x-colloid: {ingress: shop.example.com port=8000 tls=local}
    stop_signal: SIGKILL
    command:
      - sh
      - -ec
      - |
        mkdir -p /tmp/cgi-bin
        cat >/tmp/cgi-bin/order <<'END'
        #!/bin/sh
        printf 'Content-Type: text/plain\n\n'
        psql 'host=db connect_timeout=2' -c "INSERT INTO orders VALUES ($$QUERY_STRING)" 2>&1
        END
        chmod +x /tmp/cgi-bin/order
        exec httpd -f -p 8000 -h /tmp
  db:
    image: localhost/postgres
    volumes: ["db:/var/lib/postgresql"]
    expose: [5432]
volumes:
  db:
`

// TestLayouts runs the README's three commands on hosts that are far apart, and cuts the power of the database's host. It
// logs the time of a commit and the length of the outage.
func TestLayouts(t *testing.T) {
	testenv.Full(t)
	needProvisioning(t)
	t.Parallel()
	for _, layout := range cluster.LayoutNames() {
		t.Run(layout, func(t *testing.T) {
			if layout == "lan" || layout == "home" {
				testenv.Soak(t) // each layout takes minutes
			}

			s := &distantShop{hostsFixture: startHostsIn(t, 3, cluster.Layouts[layout])}
			hasNearPair := layout == "home" || layout == "overseas"
			expectNear := func(owner *cluster.Host) {
				if hasNearPair && owner == s.host(3) {
					t.Error("the database runs on the far host")
				}
			}

			s.step("set up", s.setUp)
			owner := s.settle()
			expectNear(owner)
			s.measureCommits()

			// The benchmark has left a distant replica behind.
			owner = s.settle()
			s.cutPower(owner)
			s.check(owner.PowerOn(t.Context()))
			expectNear(s.settle())

			if layout == "home" {
				s.step("run nothing on the rented host", s.emptyThirdHost)
			}
		})
	}
}

const queriesProject = `name: shop
services:
  app: {image: localhost/postgres, command: sleep 10000}
  db: {image: localhost/postgres, volumes: ["db:/var/lib/postgresql"], expose: [5432]}
volumes:
  db:
`

// TestQueriesWithinAProject logs the median time that an application needs for 50 read queries, on one host and in three cities.
func TestQueriesWithinAProject(t *testing.T) {
	testenv.Suite(t, "bench-net")
	testenv.Admit(t, testenv.Exclusive)
	needProvisioning(t)
	const bench = `cd /tmp; yes "SELECT relname FROM pg_class WHERE oid = 1259;" | head -n 50 >script
		pgbench -h db -n -f script -t 101 -l >/dev/null; cut -d" " -f3 pgbench_log.* | sort -n | sed -n 51p`

	for layout, hosts := range map[string]int{"lan": 1, "cities": 3} {
		t.Run(layout, func(t *testing.T) {
			f := startHostsIn(t, hosts, cluster.Layouts[layout])
			f.shell("colloid init root@host1 --packages v1")
			if hosts > 1 {
				f.shell("colloid cells add root@host2 root@host3")
			}

			tag, err := name.NewTag("localhost/postgres")
			f.check(err)
			f.check(tarball.WriteToFile(f.path("image.tar"), tag, debimage.PostgreSQL(t)))
			f.write("compose.yaml", queriesProject)
			f.shell("colloid images load image.tar; colloid up --wait --timeout 10m")

			t.Logf("BENCH queries_%s_us %s", layout, f.shell("colloid exec shop-app -- sh -ec '"+bench+"'"))
		})
	}
}

type distantShop struct {
	hostsFixture
	roots *x509.CertPool
}

func (s *distantShop) setUp() {
	tag, err := name.NewTag("localhost/postgres")
	s.check(err)
	s.check(tarball.WriteToFile(s.path("image.tar"), tag, debimage.PostgreSQL(s.t)))
	s.write("compose.yaml", layoutProject)

	s.shell("colloid init root@host1 --packages v1")
	s.shell("colloid cells add root@host2 root@host3")
	s.shell("colloid images load image.tar") // the hosts reach no registry
	s.t.Log(s.shell("colloid up --wait --timeout 10m", "saved with fsync survives", "Each fsync waits"))

	s.roots = x509.NewCertPool()
	s.roots.AppendCertsFromPEM([]byte(s.shell("colloid network ingress ca")))
	s.shell("colloid exec shop-db -- psql -c 'CREATE TABLE orders (id int); CREATE TABLE bench (id int)'")
	for _, edge := range s.hosts.All {
		s.wait("an order through "+edge.Name, func(ctx context.Context) error { return s.order(ctx, edge, 0) })
	}
}

// order stores a number through the HTTPS port of a host.
func (s *distantShop) order(ctx context.Context, edge *cluster.Host, number int) error {
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return s.hosts.Dial(ctx, network, net.JoinHostPort(edge.Address.String(), "443"))
	}
	browser := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{
		DialContext: dial, TLSClientConfig: &tls.Config{RootCAs: s.roots}, DisableKeepAlives: true,
	}}

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprint("https://shop.example.com/cgi-bin/order?", number), nil)
	if err != nil {
		return err
	}

	response, err := browser.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	answer, err := io.ReadAll(response.Body)
	if err == nil && !strings.HasPrefix(string(answer), "INSERT 0 1") {
		err = fmt.Errorf("%s: %s", response.Status, answer)
	}
	return err
}

// settle waits until the database's volume has three current replicas, and returns its owner.
func (s *distantShop) settle() (owner *cluster.Host) {
	s.check(cluster.WaitFor(s.t.Context(), 3*waitTimeout, "a healthy volume", func(context.Context) error {
		var status api.Status
		if err := json.Unmarshal([]byte(s.shell("colloid status -o json 2>/dev/null || true")), &status); err != nil {
			return err
		}
		if len(status.Volumes) != 1 || status.Volumes[0].State != "ok" || status.Volumes[0].Failover != "quorum" {
			return fmt.Errorf("got %+v", status.Volumes)
		}

		i := slices.IndexFunc(status.Cells, func(c api.CellInfo) bool { return c.ID == status.Volumes[0].Owner })
		owner = s.hosts.All[slices.IndexFunc(s.hosts.All, func(h *cluster.Host) bool { return h.Name == status.Cells[i].Hostname })]
		return nil
	}))

	return owner
}

func (s *distantShop) measureCommits() {
	const bench = `cd /tmp; echo "INSERT INTO bench VALUES (1)" >script; pgbench -n -f script -T 10 -l >/dev/null
		cut -d" " -f3 pgbench_log.*`

	var times []time.Duration
	var total time.Duration
	for word := range strings.FieldsSeq(s.shell("colloid exec shop-db -- sh -ec '" + bench + "'")) {
		microseconds, err := strconv.Atoi(word)
		s.check(err)
		times = append(times, time.Duration(microseconds)*time.Microsecond)
		total += times[len(times)-1]
	}

	slices.Sort(times)
	s.t.Logf("%d commits: median %v, mean %v, 99th percentile %v", len(times), times[len(times)/2],
		total/time.Duration(len(times)), times[len(times)*99/100])
}

// outageTarget is how long the death of the database's host should stop the orders. A busy machine may miss it.
const outageTarget = 15 * time.Second

// cutPower switches the database's host off while orders arrive through another, and checks that none is lost.
func (s *distantShop) cutPower(owner *cluster.Host) {
	var mutex sync.Mutex
	var acknowledged []int
	var lastSent, lastAnswer time.Time
	var outage time.Duration

	ctx, stop := context.WithCancel(s.t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()

	place := func(number int) {
		sent := time.Now()
		if s.order(ctx, s.hosts.Except(owner)[0], number) != nil {
			return
		}

		mutex.Lock()
		defer mutex.Unlock()

		if len(acknowledged) > 0 {
			outage = max(outage, time.Since(lastAnswer))
		}
		acknowledged = append(acknowledged, number)
		lastSent, lastAnswer = sent, time.Now()
	}

	clients.Go(func() {
		for number := 1; ctx.Err() == nil; number++ {
			clients.Go(func() { place(number) })
			time.Sleep(250 * time.Millisecond)
		}
	})

	awaitOrder := func(sentAfter time.Time) {
		s.wait("an order", func(context.Context) error {
			mutex.Lock()
			defer mutex.Unlock()

			if lastSent.Before(sentAfter) {
				return fmt.Errorf("the last was sent at %v", lastSent)
			}
			return nil
		})
	}

	awaitOrder(time.Now().Add(2 * time.Second))
	s.t.Logf("cutting the power of %s at %s", owner.Name, time.Now().Format("15:04:05.000"))
	s.check(owner.PowerOff())
	awaitOrder(time.Now())
	stop()
	clients.Wait()
	s.t.Logf("the power cut of %s has stopped the orders for %.1f s", owner.Name, outage.Seconds())
	if outage > outageTarget {
		s.t.Log(s.hosts.Diagnose(40), s.shell("colloid logs --tail 20 shop-db 2>&1 || true"))
	}

	stored := strings.Fields(s.shell("colloid exec shop-db -- psql -Atc 'SELECT id FROM orders'"))
	for _, number := range acknowledged {
		if !slices.Contains(stored, strconv.Itoa(number)) {
			s.t.Errorf("order %d is lost", number)
		}
	}
}

// emptyThirdHost checks that a host without workloads keeps its replica and remains an edge.
func (s *distantShop) emptyThirdHost() {
	s.shell("colloid cluster policy add runnerd 'instances 0' --host host3")
	s.awaitOn(s.host(3), "! pgrep -x httpd")
	s.wait("an order through host3", func(ctx context.Context) error { return s.order(ctx, s.host(3), 0) })

	// Only the vote of host3 lets the other near host take over.
	s.cutPower(s.settle())
}
