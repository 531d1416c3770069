package blockd

import (
	"log/slog"
	"slices"
	"time"
)

// lingerMax is how long a shutdown waits for volumes that other hosts still use. The unit's TimeoutStopSec must exceed it.
const lingerMax = time.Minute

// linger implements helper.Process.Release. When all hosts shut down together, those without workloads finish first. Their
// replicas must stay until the others have saved their data, and so must a relay. meshd decides which ones stay.
func (d *Daemon) linger() {
	d.process.Do(func() {
		d.isStopping = true
		d.flush()
	})
	d.handedOver.Do(d.handOver)

	began := time.Now()
	var logged []string
	for time.Since(began) < lingerMax && d.ctx.Err() == nil {
		var roles []string
		d.process.Do(func() { roles = d.neededRoles() })
		if len(roles) == 0 {
			return
		}

		if time.Since(began) > time.Second && !slices.Equal(roles, logged) {
			slog.Info("delaying the shutdown while other hosts need this one to save their data", "roles", roles, "limit", lingerMax)
			logged = roles
		}
		time.Sleep(50 * time.Millisecond)
	}

	slog.Warn("stopping although other hosts need this one to save their data", "roles", logged)
}

// neededRoles returns the roles of this host that delay its shutdown. Only meshd can end that wait.
func (d *Daemon) neededRoles() (roles []string) {
	if d.session == nil {
		return nil
	}

	for _, v := range d.allVolumes() {
		if v.want.Load().DelaysShutdown(v.status.Load()) {
			roles = append(roles, "replica of "+v.group)
		}
	}
	if d.isRelaying {
		roles = append(roles, "relay")
	}

	slices.Sort(roles)
	return roles
}
