package e2e

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/dockerd"
)

// The benchmarks in this file are part of "make bench-cluster". Their application is one container with a volume and a
// route, which starts at once.

const (
	idleApplications = 20
	gapRounds        = 10
)

// TestBenchmarkIdleApplications prints the CPU use of a host with and without idle applications.
func TestBenchmarkIdleApplications(t *testing.T) {
	testenv.Suite(t, "bench-cluster")
	testenv.Admit(t, testenv.Exclusive)
	if !inPrivateMounts(t) {
		return
	}

	s := startJournalSite(t)
	processes := func() []int { return processesOf(s.Cells) }

	empty := measureIdle(t, processes).percent / float64(len(s.Cells))
	s.deployIdleApplications()
	loaded := measureIdle(t, processes).percent / float64(len(s.Cells))
	fmt.Printf("BENCH empty_cell_cpu_pct %.2f\nBENCH idle_applications_cpu_pct %.2f\n", empty, loaded)
	fmt.Printf("BENCH idle_applications_cpu_ratio %.2f\n", loaded/empty)
}

// TestBenchmarkIdleApplicationsOnOneHost compares the cost of idle applications with that under Docker.
func TestBenchmarkIdleApplicationsOnOneHost(t *testing.T) {
	testenv.Suite(t, "bench-cluster")
	testenv.Admit(t, testenv.Exclusive)
	if !inPrivateMounts(t) {
		return
	}

	s := startJournalHosts(t, 1) // on a packaged host, gwd runs only for virtual IPs
	s.deployIdleApplications()

	var colloid idleCost
	var measuring sync.WaitGroup
	defer measuring.Wait()
	measuring.Go(func() {
		colloid = measureIdle(t, s.Cells[0].Processes)
		colloid.print("one_host_idle")
	})

	t.Run("docker", func(t *testing.T) {
		s.watchdog.Reset(2 * syncWatchdogPeriod)
		engine := dockerd.Start(t)
		engine.Load(t, "localhost/journal:1", journalImage(t, s.Program("misbehave")))
		composeJournals(t, engine, idleApplications, 0)

		docker := measureIdle(t, engine.Processes)
		measuring.Wait()
		docker.print("docker_idle")
		fmt.Printf("BENCH one_host_idle_cpu_ratio %.2f\n", colloid.percent/docker.percent)
		fmt.Printf("BENCH one_host_idle_wakeups_ratio %.2f\n", colloid.wakeups/docker.wakeups)
		fmt.Printf("BENCH one_host_idle_memory_ratio %.2f\n", colloid.mib/docker.mib)
	})
}

// TestBenchmarkFailoverOfIdleApplications prints the time from a power cut until all applications have accepted a write.
func TestBenchmarkFailoverOfIdleApplications(t *testing.T) {
	testenv.Suite(t, "bench-cluster")
	testenv.Admit(t, testenv.Exclusive)
	if !inPrivateMounts(t) {
		return
	}

	s := startJournalSite(t)
	s.deployIdleApplications()
	owner, err := cluster.WaitVolume(t.Context(), s.Cells, "app0-0", "ok")
	s.check(err)
	client := s.edgeClient(s.Except(owner)[0].Address.String(), nil)
	client.Timeout = 500 * time.Millisecond
	time.Sleep(25 * time.Second) // until everything rests

	began := time.Now()
	s.check(owner.PowerOff())
	for i := range idleApplications {
		s.eventually("a write", func() error {
			response, err := client.Post(fmt.Sprintf("http://app%d.test/", i), "text/plain", strings.NewReader("entry"))
			if err != nil {
				return err
			}
			if response.StatusCode != http.StatusOK {
				err = errors.New(response.Status)
			}
			return errors.Join(err, response.Body.Close())
		})
	}
	fmt.Printf("BENCH idle_applications_failover_s %.2f\n", time.Since(began).Seconds())
}

func (s *journalSite) deployIdleApplications() {
	for i := range idleApplications {
		s.watchdog.Reset(syncWatchdogPeriod)
		s.deploy(fmt.Sprintf(`stateful app%d { image %s; args 0s; replication sync; volume data /data size=64mb
			ingress app%[1]d.test port=8080 tls=none }`, i, s.in("journal:1")))
	}
	s.await(s.Cells[0], "all applications", func(status *api.Status) bool {
		return !slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.State != api.WorkloadOK })
	})
	s.watchdog.Reset(2 * syncWatchdogPeriod)
}

// idleCost is a share of one core, the wake-ups in a second, and the proportional memory. That leaves out the pages of program
// files, which the kernel can drop like any other cache.
type idleCost struct{ percent, wakeups, mib float64 }

func (c idleCost) print(name string) {
	fmt.Printf("BENCH %s_cpu_pct %.2f\nBENCH %[1]s_wakeups %.0[3]f\nBENCH %[1]s_pss_mib %.0[4]f\n", name, c.percent, c.wakeups, c.mib)
}

// measureIdle waits for processes to settle, and returns their cost without that of the applications and of the test.
func measureIdle(t *testing.T, processes func() []int) (total idleCost) {
	// An idle Go program collects its garbage every two minutes.
	const settle, period = 100 * time.Second, 2 * time.Minute
	time.Sleep(settle)
	before := usageByThread(processes())
	time.Sleep(period)

	after := usageSince(before, processes())
	memory, files := memoryByProgram(processes(), "Pss"), memoryByProgram(processes(), "Pss_File")
	for program := range usageByProgram([]int{os.Getpid()}) {
		delete(after, program)
	}
	delete(after, "app")

	for _, program := range slices.Sorted(maps.Keys(after)) {
		usage := after[program]
		percent := 100 * usage.cpu.Seconds() / period.Seconds()
		wakeups := float64(usage.wakeups) / period.Seconds()
		mib := float64(memory[program]-files[program]) / 1024
		t.Logf("%-16s %.3f %% of a core, %.0f wake-ups a second, %.0f MiB", program, percent, wakeups, mib)
		total = idleCost{total.percent + percent, total.wakeups + wakeups, total.mib + mib}
	}

	return total
}

// TestBenchmarkApplicationGaps prints the longest wait of a visitor during an update, a drain and a clean reboot.
func TestBenchmarkApplicationGaps(t *testing.T) {
	testenv.Suite(t, "bench-cluster")
	testenv.Admit(t, testenv.Exclusive)
	if !inPrivateMounts(t) {
		return
	}

	s := startJournalSite(t)
	s.release(0, 0)
	gapOf := func(event func(owner, edge *cluster.Cell)) float64 {
		owner, edge := s.roles()
		v := s.visit(edge, func() { event(owner, edge) })
		if len(v.failedReads)+len(v.failedWrites) > 0 {
			t.Errorf("failed reads %v, failed writes %v", v.failedReads, v.failedWrites)
		}
		return v.longestWait.Seconds()
	}

	var updates, drains, reboots, ratios []float64
	for round := range gapRounds {
		updates = append(updates, gapOf(func(_, _ *cluster.Cell) { s.release(round+1, 0) }))
		drains = append(drains, gapOf(func(owner, edge *cluster.Cell) {
			s.run(edge, 0, "cells", "drain", owner.Name)
			s.awaitSuccessor(owner)
			s.run(edge, 0, "cells", "uncordon", owner.Name)
		}))
		reboots = append(reboots, gapOf(func(owner, _ *cluster.Cell) {
			s.shutDownHost(owner)
			s.awaitSuccessor(owner)
			s.check(owner.PowerOn(t.Context()))
		}))
		ratios = append(ratios, reboots[round]/drains[round])
	}

	printMedian(t, "update_gap_s", updates)
	printMedian(t, "drain_gap_s", drains)
	printMedian(t, "reboot_gap_s", reboots)
	fmt.Printf("BENCH reboot_to_drain_gap_worst %.2f\n", slices.Max(ratios))
}

func printMedian(t *testing.T, name string, values []float64) {
	t.Logf("%s in all rounds: %.2f", name, values)
	fmt.Printf("BENCH %s %.2f\n", name, slices.Sorted(slices.Values(values))[len(values)/2])
}

// TestBenchmarkApplicationsUnderDocker takes the same measurements of one Docker host, with published ports for routes.
func TestBenchmarkApplicationsUnderDocker(t *testing.T) {
	testenv.Suite(t, "bench-cluster")
	testenv.Admit(t, testenv.Exclusive)
	dockerd.Needs(t)
	f := start(t, 1)
	host := f.Cells[0]
	f.check(host.Kill())
	engine := dockerd.StartIn(t, host.Do)
	engine.Load(t, "localhost/journal:1", journalImage(t, f.Program("misbehave")))

	fmt.Printf("BENCH docker_empty_cpu_pct %.2f\n", measureIdle(t, engine.Processes).percent)
	composeJournals(t, engine, 1, 0)

	var gaps []float64
	url := fmt.Sprintf("http://%s:%d/version", host.Address, firstJournalPort)
	for round := range gapRounds {
		gap := make(chan time.Duration, 1)
		go func() { gap <- gapUntil(t, f.HTTP(200*time.Millisecond), url, fmt.Sprint(round+1)) }()
		composeJournals(t, engine, 1, round+1)
		gaps = append(gaps, (<-gap).Seconds())
	}
	printMedian(t, "docker_update_gap_s", gaps)
}

const firstJournalPort = 8000

// composeJournals starts or updates some applications under Docker.
func composeJournals(t *testing.T, engine *dockerd.Engine, count, version int) {
	var services, volumes []string
	for i := range count {
		services = append(services, fmt.Sprintf(`app%d: {image: "localhost/journal:1", command: [0s], environment: {VERSION: "%d"}, `+
			`ports: ["%d:8080"], volumes: ["data%[1]d:/data"]}`, i, version, firstJournalPort+i))
		volumes = append(volumes, fmt.Sprintf("data%d: {}", i))
	}

	file := filepath.Join(t.TempDir(), "compose.yaml")
	project := fmt.Sprintf("{name: bench, services: {%s}, volumes: {%s}}", strings.Join(services, ", "), strings.Join(volumes, ", "))
	if err := os.WriteFile(file, []byte(project), 0o644); err != nil {
		t.Fatal(err)
	}
	engine.Run(t, "compose", "-f", file, "up", "--detach", "--wait")
}

// gapUntil returns the time between the last answer of an earlier version and the first of the given one.
func gapUntil(t *testing.T, client *http.Client, url, version string) time.Duration {
	last := time.Now()
	for ; t.Context().Err() == nil; time.Sleep(10 * time.Millisecond) {
		answer, err := fetchPage(client, url)
		if answer == version {
			break
		}
		if err == nil {
			last = time.Now()
		}
	}

	return time.Since(last)
}
