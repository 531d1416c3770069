package blockd

import (
	"log/slog"
	"slices"
	"time"
)

// lingerMax is how long a shutdown waits for volumes that other hosts still use. The unit's TimeoutStopSec must exceed it.
const lingerMax = time.Minute

// linger implements helper.Process.Release. When all hosts shut down together, those without workloads finish first. Their
// replicas must stay until the others have saved their data. meshd decides which replicas that applies to.
func (d *Daemon) linger() {
	d.process.Do(func() {
		d.isStopping = true
		d.flush()
	})
	d.handedOver.Do(d.handOver)

	began := time.Now()
	var logged []string
	for time.Since(began) < lingerMax && d.ctx.Err() == nil {
		var needed []string
		d.process.Do(func() { needed = d.neededVolumes() })
		if len(needed) == 0 {
			return
		}

		if time.Since(began) > time.Second && !slices.Equal(needed, logged) {
			slog.Info("delaying the shutdown while other hosts need these replicas", "volumes", needed, "limit", lingerMax)
			logged = needed
		}
		time.Sleep(50 * time.Millisecond)
	}

	slog.Warn("stopping although other hosts need these replicas for a majority", "volumes", logged)
}

// neededVolumes returns the names of the volumes that a shutdown waits for. Only meshd can end that wait.
func (d *Daemon) neededVolumes() (names []string) {
	if d.session == nil {
		return nil
	}

	for _, v := range d.allVolumes() {
		if v.want.Load().DelaysShutdown(v.status.Load()) {
			names = append(names, v.group)
		}
	}

	slices.Sort(names)
	return names
}
