package e2e

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
	"colloid.net/test/dockerd"
)

// TestBenchmarkAgainstSwarm takes the same measurements of Colloid and of Docker Swarm, each with default settings on
// three hosts. It is part of "make bench-cluster". Each round has a new cluster, because flap damping would distort the
// later ones.
func TestBenchmarkAgainstSwarm(t *testing.T) {
	testenv.Suite(t, "bench-cluster")
	testenv.Admit(t, testenv.Exclusive)
	dockerd.Needs(t)
	const rounds = 3

	results := map[string][]float64{}
	measure := func(system string, start func(*testing.T) orchestrator) {
		t.Run(system, func(t *testing.T) {
			for name, value := range start(t).measure() {
				results[system+"_"+name] = append(results[system+"_"+name], value)
			}
		})
	}

	for range rounds {
		measure("colloid", startMeasuredColloid)
		measure("swarm", startMeasuredSwarm)
	}

	for _, name := range slices.Sorted(maps.Keys(results)) {
		values := slices.Sorted(slices.Values(results[name]))
		t.Logf("%s in all rounds: %.2f", name, values)
		fmt.Printf("BENCH %s %.2f\n", name, values[len(values)/2])
	}
}

// orchestrator is a cluster under measurement. The fixture's cells stand for its hosts.
type orchestrator struct {
	*fixture
	image     string
	deploy    func(project, file string)
	processes func(*cluster.Cell) []int
	powerOff  func(*cluster.Cell) error

	// spareLeader keeps new containers off the cluster's leader, until it is called with false.
	spareLeader func(bool)
}

func startMeasuredColloid(t *testing.T) orchestrator {
	var options cluster.Options
	options.AllowSyncVolumes()
	n := startNetworked(t, options, nil)

	return orchestrator{
		fixture:     n.fixture,
		image:       n.in("idle:1"),
		deploy:      func(project, file string) { n.run(n.Cells[0], 0, "up", "-d", "-f", file, "-p", project) },
		processes:   (*cluster.Cell).Processes,
		powerOff:    (*cluster.Cell).PowerOff,
		spareLeader: func(bool) {},
	}
}

// startMeasuredSwarm starts three managers in the network namespaces of cells that it has killed.
func startMeasuredSwarm(t *testing.T) orchestrator {
	const image = "localhost/idle:1"
	f := start(t, 3)
	engines := map[*cluster.Cell]*dockerd.Engine{}
	for _, cell := range f.Cells {
		f.check(cell.Kill())
		engines[cell] = dockerd.StartIn(t, cell.Do)
		engines[cell].Load(t, image, imagetest.Busybox(t, runtime.GOARCH, v1.Config{}))
	}

	leader, address := engines[f.Cells[0]], f.Cells[0].Address.String()
	leader.Run(t, "swarm", "init", "--advertise-addr", address)
	leaderID := strings.TrimSpace(leader.Run(t, "node", "ls", "--quiet"))
	token := strings.TrimSpace(leader.Run(t, "swarm", "join-token", "--quiet", "manager"))
	for _, cell := range f.Cells[1:] {
		engines[cell].Run(t, "swarm", "join", "--token", token, address)
	}

	return orchestrator{
		fixture: f,
		image:   image,
		deploy: func(project, file string) {
			leader.Run(t, "stack", "deploy", "--resolve-image=never", "-c", file, project)
		},
		processes: func(cell *cluster.Cell) []int { return engines[cell].Processes() },
		powerOff: func(cell *cluster.Cell) error {
			defer engines[cell].Kill()
			return cell.Cut()
		},
		spareLeader: func(spare bool) {
			availability := "active"
			if spare {
				availability = "pause"
			}
			leader.Run(t, "node", "update", "--availability", availability, leaderID)
		},
	}
}

// measuredProject publishes its port in host mode, because Swarm's routing mesh needs a kernel with IPVS.
const measuredProject = `version: "3.8"
services:
  web:
    image: %s
    command: [sh, -c, "echo ok >/tmp/index.html; exec httpd -f -p 8000 -h /tmp"]
    ports: [{target: 8000, published: %d, mode: host}]
    deploy: {mode: %s}
`

func (o orchestrator) writeProject(port int, mode string) string {
	file := filepath.Join(o.t.TempDir(), "compose.yaml")
	o.check(os.WriteFile(file, fmt.Appendf(nil, measuredProject, o.image, port, mode), 0o644))
	return file
}

func (o orchestrator) measure() map[string]float64 {
	const warmPort, sitePort = 8081, 8080
	results := map[string]float64{}

	// After this, every host has the image and has started a container.
	o.deploy("warm", o.writeProject(warmPort, "global"))
	for _, cell := range o.Cells {
		o.firstAnswer(warmPort, cell)
	}

	// The death of Swarm's leader would add an election, so this is its best case.
	o.spareLeader(true)
	file := o.writeProject(sitePort, "replicated")
	began := time.Now()
	o.deploy("site", file)
	victim := o.firstAnswer(sitePort, o.Cells...)
	results["deploy_s"] = time.Since(began).Seconds()
	o.spareLeader(false)

	// Colloid's probation takes 10 s. The random part spreads the power cuts over Swarm's heartbeat period.
	time.Sleep(11*time.Second + rand.N(5*time.Second))
	results["idle_pss_mb"] = o.daemonMemory("Pss")
	results["idle_rss_mb"] = o.daemonMemory("Rss")

	began = time.Now()
	o.check(o.powerOff(victim))
	o.firstAnswer(sitePort, o.Cells...)
	results["failover_s"] = time.Since(began).Seconds()
	return results
}

// firstAnswer sends a request to each host every 25 ms, without waiting for earlier ones, and returns the first host that
// answers.
func (o orchestrator) firstAnswer(port int, cells ...*cluster.Cell) *cluster.Cell {
	ctx, cancel := context.WithTimeout(o.t.Context(), waitTimeout)
	var requests sync.WaitGroup
	defer requests.Wait()
	defer cancel()

	answered := make(chan *cluster.Cell)
	request := func(cell *cluster.Cell) {
		_, err := o.Get(ctx, fmt.Sprintf("http://%s:%d/", cell.Address, port))
		if err != nil {
			return
		}

		select {
		case answered <- cell:
		case <-ctx.Done():
		}
	}

	for {
		for _, cell := range cells {
			requests.Go(func() { request(cell) })
		}

		select {
		case cell := <-answered:
			return cell
		case <-ctx.Done():
			o.t.Fatalf("no host answers on port %d", port)
		case <-time.After(25 * time.Millisecond):
		}
	}
}

// daemonMemory sums a field of smaps_rollup over the daemons and shims, and returns the megabytes per host.
func (o orchestrator) daemonMemory(field string) (megabytes float64) {
	// These are the containers, and the processes with which the test keeps a host.
	ignored := []string{"busybox", "dash", filepath.Base(os.Args[0])}

	var pids []int
	for _, cell := range o.Cells {
		pids = append(pids, o.processes(cell)...)
	}

	byProgram := memoryByProgram(pids, field)
	for program, kibibytes := range byProgram {
		if !slices.Contains(ignored, program) {
			megabytes += float64(kibibytes) * 1024 / 1e6
		}
	}

	o.t.Logf("%s of all hosts in KiB: %v", field, byProgram)
	return megabytes / float64(len(o.Cells))
}

// memoryByProgram sums a field of smaps_rollup, in KiB. A process that has exited counts as zero.
func memoryByProgram(pids []int, field string) map[string]int {
	byProgram := map[string]int{}
	for _, pid := range pids {
		binary, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
		_, value, _ := strings.Cut(string(text), "\n"+field+":")

		var kibibytes int
		fmt.Sscan(value, &kibibytes)
		byProgram[filepath.Base(binary)] += kibibytes
	}
	return byProgram
}
