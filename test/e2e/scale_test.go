package e2e

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

func TestPriorityDecidesWhoIsKilledFirst(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 1}, nil)
	n.deploy(n.idle("spread a", 0, "priority 1"), n.idle("spread b", 0), n.idle("spread c", 0, "priority -1"))
	var scores []string

	n.await(n.Cells[0], "three containers", func(s *api.Status) bool {
		scores = nil
		for _, w := range s.Workloads {
			if w.Ready == 1 {
				score, _ := os.ReadFile(fmt.Sprintf("/proc/%d/oom_score_adj", w.Instances[0].PID))
				scores = append(scores, strings.TrimSpace(string(score)))
			}
		}
		return len(scores) == 3
	})
	if got, want := strings.Join(scores, " "), "850 900 950"; got != want {
		t.Errorf("the priorities 1, 0 and -1 have the OOM scores %s, want %s", got, want)
	}
}

// TestBenchmarkManyContainers prints the time from an apply until three cells run 100 containers each, with the cluster
// network. It is part of "make bench-scale". The cells have the image already.
func TestBenchmarkManyContainers(t *testing.T) {
	testenv.Suite(t, "bench-scale")
	testenv.Admit(t, testenv.Exclusive)
	const workloads, replicas = 100, 3
	n := startNetworked(t, cluster.Options{}, nil)

	deploy := func(prefix string, count int) time.Duration {
		var blocks []string
		for i := range count {
			blocks = append(blocks, fmt.Sprintf("spread %s%d { image %s; replicas %d }", prefix, i, n.in("idle:1"), replicas))
		}

		begin := time.Now()
		n.deploy(blocks...)
		n.check(cluster.WaitFor(t.Context(), 5*time.Minute, "the containers", func(ctx context.Context) error {
			time.Sleep(200 * time.Millisecond) // status competes with the starts for CPU
			status, err := n.Cells[0].Status(ctx)
			if err != nil {
				return err
			}

			ready := 0
			for _, w := range status.Workloads {
				if strings.HasPrefix(w.Key, "spread."+prefix) {
					ready += w.Ready
				}
			}

			if ready < count*replicas {
				return fmt.Errorf("%d are ready", ready)
			}

			return nil
		}))

		return time.Since(begin)
	}

	deploy("warm", 1)
	fmt.Printf("BENCH ready_300_containers_s %.1f\n", deploy("idle", workloads).Seconds())
}
