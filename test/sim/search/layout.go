package search

import (
	"maps"
	"slices"
	"strings"

	"colloid.net/test/sim"
)

// Role names a host by its part before the first event.
type Role string

// The roles.
const (
	Home  Role = "home"  // runs the project
	Next  Role = "next"  // would take the project over
	Other Role = "other" // neither
)

// layout is a shape of cluster. The rest of the package assumes nothing about the number of hosts, or about quorums.
type layout struct {
	options sim.Options
	// roles has one role for each host: first those that can run the project, in the order of their ranking.
	roles []Role
	// events lists the events that strike hosts, as in a case.
	events []string
	// hasQuorum reports whether a host whose replicas work could commit writes to current data, with the peers that work.
	hasQuorum func(c *cluster, h *host, works func(*host) bool) bool
}

var layouts = map[string]layout{
	"three-hosts": {
		options: sim.Options{Cells: 3, Synchronous: true},
		roles:   []Role{Home, Next, Other},
		events: []string{
			"drain home, drain home for 3s, drain next",
			"reboot home for 30s, reboot next for 30s, reboot other for 30s, slow-reboot home for 50s, slow-reboot next for 50s",
			"power-cut home, power-cut home for 20s, power-cut next, power-cut next for 20s, power-cut other",
			"outage home for 8s, outage home for 20s, outage home for 40s, outage next for 8s, outage other for 40s",
			"cut-link home, cut-link next, cut-link other",
			"kill-meshd home, kill-meshd home for 1s, kill-meshd next, kill-meshd next for 1s",
			"kill-runnerd home for 5s, kill-runnerd next, half-boot home",
			"full-disk home, full-disk next, slow-disk home, slow-disk next",
			"cannot-launch home, cannot-launch next, crash-db home, crash-db next, crash-web home",
		},
		// Of any two replicas, one has every acknowledged write.
		hasQuorum: func(c *cluster, h *host, works func(*host) bool) bool {
			return slices.ContainsFunc(c.peersOf(h), works)
		},
	},
	"two-hosts": {
		options:   sim.Options{Cells: 2, Synchronous: true, Witness: true},
		roles:     []Role{Home, Next},
		events:    append([]string{"cut-witness home, cut-witness next"}, pairEvents...),
		hasQuorum: hasPairQuorum,
	},
	"no-witness": {
		options:   sim.Options{Cells: 2, Synchronous: true},
		roles:     []Role{Home, Next},
		events:    pairEvents,
		hasQuorum: hasPairQuorum,
	},
	"one-host": {
		options: sim.Options{Cells: 1, Synchronous: true},
		roles:   []Role{Home},
		events: []string{
			"drain home, drain home for 3s, reboot home for 30s, slow-reboot home for 50s, power-cut home for 20s",
			"kill-meshd home, kill-meshd home for 1s, kill-runnerd home for 5s, half-boot home for 40s",
			"full-disk home for 40s, slow-disk home, cannot-launch home for 40s, crash-db home for 40s, crash-web home for 40s",
		},
		hasQuorum: func(*cluster, *host, func(*host) bool) bool { return true },
	},
}

var pairEvents = []string{
	"drain home, drain home for 3s, drain next",
	"reboot home for 30s, reboot next for 30s, slow-reboot home for 50s, slow-reboot next for 50s",
	"power-cut home, power-cut home for 20s, power-cut next, power-cut next for 20s",
	"outage home for 8s, outage home for 20s, outage home for 40s, outage next for 8s, outage next for 40s",
	"cut-link home for 40s",
	"kill-meshd home, kill-meshd home for 1s, kill-meshd next, kill-meshd next for 1s",
	"kill-runnerd home for 5s, kill-runnerd next, half-boot home",
	"full-disk home, full-disk next, slow-disk home, slow-disk next",
	"cannot-launch home, cannot-launch next, crash-db home, crash-db next, crash-web home",
}

func hasPairQuorum(c *cluster, h *host, works func(*host) bool) bool {
	peers := c.peersOf(h)
	if slices.ContainsFunc(peers, works) {
		return true
	}

	// A sick owner can still hand the casting vote over, unless its tickets are with a witness that the host cannot reach.
	mayReceiveVote := slices.ContainsFunc(peers, (*host).IsOn) && !h.has("cut-witness")
	return !h.has("outage") && (mayReceiveVote || h.CouldGoOnAlone())
}

// Layouts returns the names of the shapes of cluster.
func Layouts() []string { return slices.Sorted(maps.Keys(layouts)) }

// allEvents returns all commands, and the layout's own events.
func (l layout) allEvents() []Event {
	commands := slices.DeleteFunc(slices.Sorted(maps.Keys(verbs)), func(name string) bool { return verbs[name].command == nil })
	events, err := l.parseEvents(strings.Join(slices.Concat(commands, l.events), ", "))
	if err != nil {
		panic(err)
	}
	return events
}
