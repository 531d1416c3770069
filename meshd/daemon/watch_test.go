package daemon

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

func TestFollowerSeesRemoteChangesAcrossRestart(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	cells := []*running{startDaemon(t, "epoll"), startDaemon(t, "epoll")}
	cells[1].join(cells[0])
	testenv.Eventually(t, "the cells have joined", allSee(cells, 2))
	var workloads, heartbeats, losses atomic.Int64

	follower := api.Follower{
		Socket: cells[0].options.Socket,
		Lost:   func(error) { losses.Add(1) },
		Read: func(client *api.Client, changed bool) error {
			if !changed {
				heartbeats.Add(1)
				return nil
			}
			var status api.Status
			err := client.DoJSON(api.CodeStatus, nil, &status)
			workloads.Store(int64(len(status.Workloads)))
			return err
		},
	}

	var group sync.WaitGroup
	defer group.Wait()

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	group.Go(func() { follower.Run(ctx) })

	testenv.Eventually(t, "a heartbeat arrives while nothing changes", func() bool { return heartbeats.Load() > 0 })
	writeEverywhere(t, cells, "spread.one")
	testenv.Eventually(t, "the follower reads the change", func() bool { return workloads.Load() == 1 })
	cells[0].stop()
	testenv.Eventually(t, "the follower reports the outage", func() bool { return losses.Load() > 0 })
	cells[0].start()
	writeEverywhere(t, cells, "spread.two")
	testenv.Eventually(t, "the follower reconnects", func() bool { return workloads.Load() == 2 })
}
