package daemon

import (
	"context"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/daemon/apiserver"
)

// Backoff between rounds over the seeds.
const (
	seedRetryMin = time.Second
	seedRetryMax = time.Minute
)

// joinSeeds retries each seed until it has been found in this cell's cluster, which also refreshes its address. A seed
// that is this cell itself, as in a list shared by all hosts, is dropped. Failures appear in status, except that a
// member does not report a seed that is merely down.
func (d *Daemon) joinSeeds(ctx context.Context, seeds []apiserver.Target) {
	report := func(text string, severity api.Severity, evenAsMember bool) {
		d.Inspect(func(c *cell.Cell) {
			irrelevant := c.Joined() && !evenAsMember
			if d.seedsOverridden.Load() || irrelevant {
				text = ""
			}
			c.SetJoining(text, severity)
		})
	}

	report("joining "+seeds[0].Host, "", false)
	logged := map[apiserver.Target]string{}
	for backoff := seedRetryMin; len(seeds) > 0; backoff = min(2*backoff, seedRetryMax) {
		var remaining []apiserver.Target
		var text string
		var severity api.Severity
		answered := false // text is about a seed that is up
		for _, seed := range seeds {
			if d.seedsOverridden.Load() {
				return
			}

			r := d.joinSeed(ctx, seed)
			if r.Status == api.OK {
				d.log.Info("joined the cluster", "seed", seed.Host)
			} else if logged[seed] != r.Text {
				logged[seed] = r.Text
				d.log.Warn("join failed", "seed", seed.Host, "reason", r.Text)
			}

			if r.Status != api.OK && r.Errno != api.ErrorInvalid {
				remaining = append(remaining, seed)
				if !answered {
					text, severity = "not joined to "+seed.Host+": "+r.Text, api.Warning
					answered = r.Errno != api.ErrorTimeout && r.Errno != api.ErrorUnreachable
				}
			}

			switch r.Errno {
			case api.ErrorPermission, api.ErrorExists:
				severity = api.Critical
			case api.ErrorPending, api.ErrorBusy, api.ErrorAgain:
				backoff = min(backoff, 2*seedRetryMin)
			}

			if r.Errno != api.ErrorInvalid {
				report(text, severity, answered)
			}
		}

		report(text, severity, answered)
		seeds = remaining
		select {
		case <-d.stopped:
			return
		case <-time.After(backoff):
		}
	}
}

// overrideSeeds stops joinSeeds after an operator has connected the cell.
func (d *Daemon) overrideSeeds() {
	d.seedsOverridden.Store(true)
	d.Inspect(func(c *cell.Cell) { c.SetJoining("", "") })
}

func (d *Daemon) joinSeed(ctx context.Context, seed apiserver.Target) apiserver.Response {
	addresses, err := apiserver.Resolve(ctx, nil, seed)
	if err != nil {
		return apiserver.Response{Status: api.Error, Errno: api.ErrorUnreachable, Text: err.Error()}
	}
	return d.handle(ctx, apiserver.Request{Code: api.CodeConnect, Addresses: addresses, JoinToken: seed.Key, Startup: true})
}
