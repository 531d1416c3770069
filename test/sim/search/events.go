package search

import (
	"slices"
	"time"
)

// The time for which an event may interrupt a service, beyond the program's own stop and start. The README promises the
// first two, and docs/reference/placement.md the others.
const (
	costPlanned       = 6 * time.Second
	costFault         = 15 * time.Second
	costBadHost       = 30 * time.Second
	costSecondBadHost = 60 * time.Second
	costSlowDisk      = 90 * time.Second
)

// verb is a kind of event. It has either a command, or a beginning and an end on one host.
type verb struct {
	cost       time.Duration
	command    func(*cluster)
	begin, end func(*cluster, *host)

	// breaks names the service of which a command releases a version that crashes.
	breaks string
	// causesExits is set for a fault that makes programs exit on a host that stays up.
	causesExits bool
	// isVisible is set for a fault that must raise an alarm if it lasts. Others may show only when something meets them.
	isVisible bool
}

// slowReboot is a reboot in a cluster whose hosts also run another project, which needs neighbourStopTime to stop.
const slowReboot = "slow-reboot"

// application lists the services that are built from the user's code, and so are released together.
var application = []string{"migrate", "web", "worker"}

var verbs = map[string]verb{
	"release":       release("", application...),
	"release-db":    release("", "db"),
	"release-all":   release("", "db", "migrate", "web", "worker", "proxy", "cache"),
	"bad-migration": release("migrate", application...),
	"bad-web":       release("web", application...),

	"restart":     {cost: costPlanned, command: func(c *cluster) { c.restart(c.services...) }},
	"restart-web": {cost: costPlanned, command: func(c *cluster) { c.restart(c.service("web")) }},
	"edit":        {cost: costPlanned, command: (*cluster).edit},
	"add-service": {cost: costPlanned, command: (*cluster).addService},
	"rebalance":   {cost: costPlanned, command: func(c *cluster) { c.operate(func(h *host) { h.Rebalance(nil) }) }},

	"drain": {
		cost:  costPlanned,
		begin: func(c *cluster, h *host) { c.setDrained(h, true) },
		end:   func(c *cluster, h *host) { c.setDrained(h, false) },
	},
	"reboot": {
		cost:  costPlanned,
		begin: func(_ *cluster, h *host) { h.ShutDown() },
		end:   (*cluster).boot,
	},
	slowReboot: {
		cost:  costPlanned,
		begin: func(_ *cluster, h *host) { h.ShutDown() },
		end:   (*cluster).boot,
	},
	"power-cut": {
		cost: costFault, isVisible: true,
		begin: func(_ *cluster, h *host) { h.PowerOff() },
		end:   (*cluster).boot,
	},
	"outage": {
		cost: costFault, isVisible: true,
		begin: func(c *cluster, h *host) {
			h.changeLinks(c.Cut, c.hosts...)
			c.linkWitness(h)
		},
		end: func(c *cluster, h *host) {
			h.changeLinks(c.Mend, c.hosts...)
			c.linkWitness(h)
		},
	},
	"cut-link": { // to the host with the following role
		cost:  costFault,
		begin: func(c *cluster, h *host) { h.changeLinks(c.Cut, c.following(h)) },
		end:   func(c *cluster, h *host) { h.changeLinks(c.Mend, c.following(h)) },
	},
	"cut-witness": {cost: costFault, begin: (*cluster).linkWitness, end: (*cluster).linkWitness},
	"kill-meshd": {
		cost: costFault, isVisible: true,
		begin: func(_ *cluster, h *host) { h.Kill() },
		end:   (*cluster).boot,
	},
	"kill-runnerd": {
		cost: costBadHost, isVisible: true,
		begin: func(_ *cluster, h *host) { h.SetRunnerd(false) },
		end:   (*cluster).startRunnerd,
	},
	"half-boot": { // the host is reset, and runnerd does not come up
		cost: costBadHost, isVisible: true,
		begin: func(c *cluster, h *host) {
			h.PowerOff()
			h.SetRunnerd(false)
			c.After(5*time.Second, func() { c.boot(h) })
		},
		end: (*cluster).startRunnerd,
	},
	"full-disk": {
		cost: costBadHost, isVisible: true,
		begin: func(_ *cluster, h *host) { h.SetDiskFull(true) },
		end: func(c *cluster, h *host) {
			h.SetDiskFull(false)
			c.boot(h) // a simulated meshd cannot start on a full disk
		},
	},
	"slow-disk": {
		cost: costSlowDisk, isVisible: true,
		begin: func(_ *cluster, h *host) { h.SetDiskSlow(true) },
		end:   func(_ *cluster, h *host) { h.SetDiskSlow(false) },
	},
	"cannot-launch": { // the host's containers exit, and it can start no new one
		cost: costBadHost, causesExits: true,
		begin: func(_ *cluster, h *host) {
			h.Host().CannotLaunch = true
			for _, key := range h.Running() {
				h.Crash(key)
			}
		},
		end: func(_ *cluster, h *host) { h.Host().CannotLaunch = false },
	},
	"crash-db":  crash("db"),
	"crash-web": crash("web"),
}

func release(broken string, names ...string) verb {
	return verb{cost: costPlanned, breaks: broken, command: func(c *cluster) { c.release(broken, names) }}
}

// crash returns the fault of a program that crashes on one host only, as MongoDB does on a CPU without AVX.
func crash(name string) verb {
	return verb{
		cost: costBadHost, causesExits: true,
		begin: func(c *cluster, h *host) {
			h.Host().Crashes[c.service(name).key] = true
			h.Crash(c.service(name).key)
		},
		end: func(c *cluster, h *host) { delete(h.Host().Crashes, c.service(name).key) },
	}
}

func (c *cluster) release(broken string, names []string) {
	c.apply(func(s *service) bool {
		if !slices.Contains(names, s.name) {
			return false
		}
		s.setVersion(len(s.revisions), s.name == broken)
		return true
	})
}

// restart is `colloid restart`, which leaves out a service whose update has failed.
func (c *cluster) restart(services ...*service) {
	c.apply(func(s *service) bool {
		if s.isBroken || !slices.Contains(services, s) {
			return false
		}
		s.spec.Generation++
		return true
	})
}

// edit changes a setting that needs no new container.
func (c *cluster) edit() {
	c.apply(func(s *service) bool {
		if s.name != "web" {
			return false
		}
		s.spec.Priority++
		return true
	})
}

func (c *cluster) addService() {
	if c.service(c.spare.name) == nil {
		c.services = append(c.services, c.spare)
		c.apply(func(s *service) bool { return s == c.spare })
	}
}

func (c *cluster) setDrained(h *host, isDrained bool) {
	c.operate(func(through *host) {
		h.isDrained = isDrained
		through.Drain(h.Node, isDrained)
	})
}

// boot starts a host, unless another fault keeps it down. A shutdown comes to its end first.
func (c *cluster) boot(h *host) {
	switch {
	case h.IsShuttingDown():
		c.After(time.Second, func() { c.boot(h) })
	case !h.Up() && !h.has("reboot", slowReboot, "power-cut", "kill-meshd"):
		h.Boot()
		h.bootEnd = c.Now() + bootWait
	}
	c.expectActivity(0)
}

func (c *cluster) startRunnerd(h *host) {
	if !h.has("kill-runnerd", "half-boot") {
		h.SetRunnerd(true)
	}
}

func (*cluster) linkWitness(h *host) { h.CutWitness(h.has("outage", "cut-witness")) }
