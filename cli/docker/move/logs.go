package move

import (
	"net/netip"
	"net/url"
	"slices"

	"colloid.net/cli/accept"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

// checkLogs refuses to end the shipping of a container's logs unannounced. The driver may come from daemon.json, so the
// Compose file does not tell.
func (s *survey) checkLogs() {
	for _, c := range s.own {
		if shipsLogs(c) {
			s.refuseUntil(accept.LocalLogs, c.HostConfig.LogConfig.Type,
				"Docker sends the logs of %s away with the driver %s, but Colloid would keep them on the hosts\n"+
					"  To go on shipping them, run `colloid cluster policy add runnerd 'log_journal true'`, and forward the hosts' journals.",
				c.Name, c.HostConfig.LogConfig.Type)
		}
	}
}

// checkJournal refuses to silence the journal, which fail2ban may read, if only daemon.json sends a container's logs there.
func (s *survey) checkJournal() {
	for _, c := range s.own {
		isSilent := func(d plan.Desired) bool {
			return d.Name() == s.project.WorkloadName(c.Service()) && d.Spec.Journal == workload.Journal{}
		}
		if c.HostConfig.LogConfig.Type == "journald" && slices.ContainsFunc(s.workloads, isSilent) {
			s.refuseUntil(accept.LocalLogs, "journald", "Docker sends the logs of %s to the journal, but the Compose file does not say so\n"+
				"  To keep that, give the service `logging: {driver: journald}`.", c.Name)
		}
	}
}

// shipsLogs reports whether a container's logs may reach another machine. An unknown driver is a plugin that exists for that,
// and a collector such as Fluentd passes them on even if it runs here.
func shipsLogs(c engine.Container) bool {
	switch logs := c.HostConfig.LogConfig; logs.Type {
	case "", "none", "local", "json-file", "journald":
		return false
	case "syslog":
		return !isLocalAddress(logs.Config["syslog-address"])
	}
	return true
}

// isLocalAddress reports whether a log driver's URL, which may be empty, stays on this host.
func isLocalAddress(address string) bool {
	parsed, err := url.Parse(address)
	if err != nil {
		return false
	}

	ip, _ := netip.ParseAddr(parsed.Hostname()) // a name is no loopback address
	return parsed.Hostname() == "" || parsed.Hostname() == "localhost" || ip.IsLoopback()
}
