package e2e

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// siteProject is a web server with default settings and one more line.
const siteProject = `name: site
services:
  web:
    image: %s
    command: [sh, -c, "trap exit TERM; echo ok >/tmp/index.html; httpd -f -p 8080 -h /tmp & wait"]
    ports: ["8080:8080"]
    %s
volumes:
  data:
`

func siteURL(cell *cluster.Cell) string {
	return "http://" + netip.AddrPortFrom(cell.Address, 8080).String() + "/"
}

// deploySite applies siteProject, waits until it answers on every cell, and returns a cell that runs it.
func (n networked) deploySite(line string, replicas int) *cluster.Cell {
	n.t.Helper()
	file := filepath.Join(n.t.TempDir(), "compose.yaml")
	n.check(os.WriteFile(file, fmt.Appendf(nil, siteProject, n.in("idle:1"), line), 0o644))
	n.run(n.Cells[0], 0, "up", "-d", "-f", file)

	key := "spread.site-web"
	if strings.HasPrefix(line, "volumes") {
		key = "stateful.site-web"
	}
	host := n.awaitReadyCount(key, replicas)[0].Cell

	for _, cell := range n.Cells {
		n.eventually("an answer from "+cell.Name, func() error {
			_, err := n.Get(n.t.Context(), siteURL(cell))
			return err
		})
	}

	return n.Cells[slices.IndexFunc(n.Cells, func(cell *cluster.Cell) bool { return n.id(cell) == host })]
}

func TestDrainFinishesWithAReplicaOnEveryHost(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{}, nil)
	n.deploy(fmt.Sprintf("spread native { image %s; replicas 3; port 8081:80; health none; stop_grace 1s }", n.in("idle:1")))
	n.deploySite("deploy: {replicas: 3}", 3)
	n.awaitReadyCount("spread.native", 3)

	drained := n.id(n.Cells[2])
	n.run(n.Cells[0], 0, "cells", "drain", drained, "--timeout", "1m")
	n.awaitReadyCount("spread.site-web", 3)
	n.awaitReadyCount("spread.native", 2)

	n.run(n.Cells[0], 0, "cells", "uncordon", drained)
	n.awaitReadyCount("spread.native", 3)
}

func TestDrainMovesAContainerWithItsVolume(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	options := cluster.Options{}
	options.AllowSyncVolumes()
	n := startNetworked(t, options, nil)
	n.check(cluster.WaitSyncCells(t.Context(), n.Cells))
	owner := n.deploySite(`volumes: ["data:/data"]`, 1)

	stop := n.MeasureGap(t.Context(), siteURL(n.Except(owner)[0]))
	n.run(owner, 0, "cells", "drain", n.id(owner), "--timeout", "1m")
	gap, err := stop()
	n.check(err)
	t.Logf("clients got no answer for %v", gap)
}

// TestBenchmarkContainerFailover measures the time from a power cut until a client gets an answer from a Compose service
// with default settings. Each round has a new cluster, because flap damping would distort the later ones.
func TestBenchmarkContainerFailover(t *testing.T) {
	testenv.Suite(t, "bench-cluster")
	testenv.Admit(t, testenv.Exclusive)
	const rounds = 7
	const settle = 12 * time.Second // for the probation, and for the failover candidate's prefetch

	var seconds []float64
	for round := range rounds {
		t.Run(fmt.Sprint(round), func(t *testing.T) {
			n := startNetworked(t, cluster.Options{}, nil)
			victim := n.deploySite("", 1)
			time.Sleep(settle + rand.N(time.Second))

			stop := n.MeasureGap(t.Context(), siteURL(n.Except(victim)[round%2]))
			n.check(victim.PowerOff())
			gap, err := stop()
			n.check(err)
			seconds = append(seconds, gap.Seconds())
		})
	}

	if len(seconds) > 0 {
		slices.Sort(seconds)
		t.Logf("all rounds: %.2f", seconds)
		fmt.Printf("BENCH container_failover_s %.2f\n", seconds[len(seconds)/2])
	}
}
