// Command cluster benchmarks 128 cells on loopback against hashicorp/memberlist with its LAN defaults. It measures the
// time to full membership, to propagate a write and to detect a failure. Both clusters run in one process on the
// runtime's poller, and all members join through the first at once. With -only processes, each cell has its own process
// and uses io_uring.
//
// It also measures three-cell failover and idle resource usage. Each part runs in a separate process and prints "BENCH
// name value" lines.
//
// State directories are in TMPDIR. Use a tmpfs for a fair comparison, because memberlist stores nothing.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math"
	"os"
	"os/exec"
	"os/signal"
	"runtime/pprof"
	"slices"
	"syscall"
	"time"
)

// subject is one kind of cluster under measurement.
type subject interface {
	// start starts n members that have not joined each other.
	start(n int) error
	// join makes all other members join the first one. It does not wait.
	join()
	// full reports whether member i lists all n members as alive.
	full(i, n int) bool
	// write makes member i publish a value of the given size under a new name.
	write(i int, name string, size int) error
	// has reports whether member i holds the value.
	has(i int, name string) bool
	// kill stops member i without notifying the others.
	kill(i int)
	// knowsDead reports whether member i considers victim dead.
	knowsDead(i, victim int) bool
	stop()
}

var (
	members       = flag.Int("members", 128, "number of members in each cluster")
	writes        = flag.Int("writes", 20, "number of writes to measure")
	kills         = flag.Int("kills", 10, "number of cell failures to measure")
	only          = flag.String("only", "", "measure one part: colloid, memberlist, failover, apply, idle, processes")
	driver        = flag.String("driver", "epoll", "reactor driver of the cells in this process")
	processDriver = flag.String("process-driver", "io_uring", "reactor driver of the cells that run as separate processes")
	binaries      = flag.String("bin", "bin", "directory with the Colloid binaries")
	profile       = flag.String("cpuprofile", "", "write a CPU profile of the part selected by -only to this file")
	rounds        = flag.Int("rounds", 20, "repetitions of the failover and apply parts")
)

func main() {
	runKeeper()
	runChild()
	flag.Parse()
	log.SetFlags(0)
	if *profile != "" && *only != "" {
		file, err := os.Create(*profile)
		if err != nil {
			log.Fatal(err)
		}
		if err := pprof.StartCPUProfile(file); err != nil {
			log.Fatal(err)
		}
		defer pprof.StopCPUProfile()
	}

	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()

	parts := []part{
		{"colloid", func() error { return measure(ctx, fmt.Sprintf("cluster%d", *members), &colloid{}) }},
		{"memberlist", func() error { return measure(ctx, fmt.Sprintf("memberlist%d", *members), &memberlistCluster{}) }},
		{"failover", func() error { return measureFailover(ctx) }},
		{"apply", func() error { return measureApply(ctx) }},
		{"idle", func() error { return measureIdle(ctx) }},
		{"processes", func() error { return measure(ctx, fmt.Sprintf("processes%d", *members), &colloidProcesses{}) }},
	}

	for _, part := range parts {
		err := error(nil)
		switch *only {
		case part.name:
			err = part.run()
		case "":
			if part.name != "processes" {
				err = apart(ctx, part.name)
			}
		}

		if err != nil {
			log.Fatalf("bench: %s: %v", part.name, err)
		}
	}
}

// part is a benchmark that -only can select.
type part struct {
	name string
	run  func() error
}

// settle is the delay between benchmarks, which lets the previous one release its sockets, files and processes.
const settle = 5 * time.Second

// apart runs one benchmark in a separate process.
func apart(ctx context.Context, name string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}

	pause(ctx, settle)
	command := exec.CommandContext(ctx, self, append(slices.Clone(os.Args[1:]), "-only", name)...)
	command.Stdout, command.Stderr = os.Stdout, os.Stderr
	command.Cancel = func() error { return command.Process.Signal(syscall.SIGTERM) }
	return command.Run()
}

// valueSize is the size in bytes of the value whose propagation is timed.
const valueSize = 208

// joinTimeout allows for a memberlist node that has missed a broadcast. With 128 members, its full state sync comes every 90 s.
const joinTimeout = 4 * time.Minute

func measure(ctx context.Context, prefix string, s subject) error {
	defer s.stop()

	n := *members
	if err := s.start(n); err != nil {
		return err
	}

	begin, cpuBefore := time.Now(), ownCPUTime()
	s.join()
	if err := wait(ctx, joinTimeout, allMembers(n, nil, func(i int) bool { return s.full(i, n) })); err != nil {
		return fmt.Errorf("join: %w", err)
	}

	bench(prefix+"_join_s", time.Since(begin).Seconds())
	pause(ctx, 5*time.Second)

	// The CPU time includes the pause, in which the members finish exchanging what the join has written.
	if _, separate := s.(*colloidProcesses); !separate {
		bench(prefix+"_join_cpu_ms_per_cell", float64((ownCPUTime()-cpuBefore).Milliseconds())/float64(n))
	}

	var spread []float64
	for k := range *writes {
		name := fmt.Sprintf("bench-%d", k)
		begin := time.Now()
		if err := s.write((k*37)%n, name, valueSize); err != nil {
			return err
		}
		if err := wait(ctx, 10*time.Second, allMembers(n, nil, func(i int) bool { return s.has(i, name) })); err != nil {
			return fmt.Errorf("write %d: %w", k, err)
		}

		spread = append(spread, float64(time.Since(begin).Microseconds())/1000)
		pause(ctx, 100*time.Millisecond)
	}

	bench(prefix+"_write_ms", quantile(spread, 0.5))
	return measureDeaths(ctx, prefix, s, n)
}

// ownCPUTime returns the user and system time that this process has used.
func ownCPUTime() time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		log.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func measureDeaths(ctx context.Context, prefix string, s subject, n int) error {
	dead := make(map[int]bool)
	var times []float64
	for k := range *kills {
		victim := 1 + (k*41)%(n-1)
		for dead[victim] {
			victim = 1 + victim%(n-1)
		}

		pause(ctx, time.Duration(500+k*137%1000)*time.Millisecond)
		begin := time.Now()
		s.kill(victim)
		dead[victim] = true
		if err := wait(ctx, 20*time.Second, allMembers(n, dead, func(i int) bool { return s.knowsDead(i, victim) })); err != nil {
			for i := range n {
				if !dead[i] && !s.knowsDead(i, victim) {
					fmt.Fprintln(os.Stderr, "does not know:", i)
				}
			}
			return fmt.Errorf("death %d: %w", k, err)
		}

		times = append(times, time.Since(begin).Seconds())
	}

	bench(prefix+"_death_p50_s", quantile(times, 0.5))
	bench(prefix+"_death_p99_s", quantile(times, 0.99))
	return nil
}

// allMembers returns a condition that becomes true once holds has been true for each member not in except.
func allMembers(n int, except map[int]bool, holds func(i int) bool) func() bool {
	next := 0
	return func() bool {
		for next < n && (except[next] || holds(next)) {
			next++
		}
		return next == n
	}
}

// wait polls a condition every millisecond.
func wait(ctx context.Context, limit time.Duration, done func() bool) error {
	deadline := time.Now().Add(limit)
	for !done() {
		if err := ctx.Err(); err != nil {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("timed out after %v", limit)
		}
		time.Sleep(time.Millisecond)
	}

	return nil
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

func quantile(values []float64, q float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	if len(sorted) == 0 {
		return math.NaN()
	}
	return sorted[min(len(sorted)-1, int(math.Ceil(q*float64(len(sorted))))-1)]
}

func bench(name string, value float64) { fmt.Printf("BENCH %s %.3f\n", name, value) }
