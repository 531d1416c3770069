package daemon

import (
	"slices"
	"time"

	"colloid.net/internal/service"
)

// awaitRestart stops the daemon after Options.Restart, once the restart is announced.
func (d *Daemon) awaitRestart() {
	select {
	case <-d.stopped:
	case <-d.options.Restart:
		timer := time.AfterFunc(service.RestartTimeout, func() { d.stop(nil) })
		announce := func() { d.assembly.Restarts.Meshd(func() { timer.Reset(0) }) }
		d.inbox.post(func() { loop{d}.Do(announce) })
	}
}

func (d *Daemon) helpersSteady() bool {
	return !slices.ContainsFunc(d.options.Helpers, func(name string) bool {
		return d.links[name] != nil && !d.links[name].Steady()
	})
}
