package events

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
)

const (
	// Each project's last outagesRetained outages stay in the log for outageMemory, however many events follow them. So
	// do the periods in which the cell was not watching.
	outagesRetained = 100
	outageMemory    = 30 * 24 * time.Hour

	// siteInterval is the least time between two checks of the sites.
	siteInterval = 500 * time.Millisecond
	// recoveryWait is how long a site must seem to work before its outage is over. The probes of a new instance need that time.
	recoveryWait = 3 * time.Second
	// unwatchedMin is the shortest interruption of the checks that is worth an event.
	unwatchedMin = 10 * time.Second
)

// Site is a route that should answer.
type Site struct {
	Route, Workload, Project string
	Failure                  string // "" while it answers
	// Silence is for how long the site, or a lost host that it needs, has not answered. Visitors notice that before the cluster does.
	Silence time.Duration
	// IsWaiting is set while visitors wait for a service that the site requires. That prolongs an outage, but begins none.
	IsWaiting bool
}

// outages is the state of checkSites.
type outages struct {
	ongoing map[string]*outage // by route
	watched time.Time          // the last check at which the state of the sites was known
	next    clock.Instant
}

type outage struct {
	api.Outage // End is set while the site seems to work again
	workload   string
}

// resumeOutages continues the outages of the current cluster whose end is not in the log.
func (l *Log) resumeOutages() {
	l.outages.ongoing = map[string]*outage{}
	for _, entry := range l.Since(0) {
		switch {
		case entry.Outage == nil || entry.Cluster != l.host.Self().Cluster:
		case entry.Outage.End.IsZero():
			l.outages.ongoing[entry.Outage.Route] = &outage{*entry.Outage, entry.Workload}
		default:
			delete(l.outages.ongoing, entry.Outage.Route)
		}
	}
}

// checkSites records the start and the end of each outage.
func (l *Log) checkSites() {
	o := &l.outages
	if l.sites == nil || !o.next.Reached(l.host.Now()) || l.host.Self().Booting {
		return
	}

	o.next = l.host.Now().Add(siteInterval)
	sites, isKnown := l.sites()
	if !isKnown {
		return
	}

	now := l.host.Wall().UTC()
	if len(sites) == 0 && len(o.ongoing) == 0 {
		o.watched = now
		return
	}

	unwatched := api.Period{From: cmp.Or(o.watched, now), To: now}
	wasAway := unwatched.Duration() >= unwatchedMin
	o.watched = now
	if wasAway && len(sites) > 0 {
		text := fmt.Sprintf("was not watching for up to %v; only other hosts know the outages of that time", unwatched.Duration())
		l.record(api.Event{Cell: l.host.Self().ID.String(), Text: text, Unwatched: &unwatched})
	}

	for _, site := range sites {
		if site.Failure != "" && o.ongoing[site.Route] == nil {
			begun := api.Outage{Project: site.Project, Route: site.Route, Start: now, Cause: site.Failure}
			if !wasAway { // otherwise the silence may have been this cell's fault
				begun.Start = now.Add(-site.Silence)
			}

			o.ongoing[site.Route] = &outage{begun, site.Workload}
			l.record(api.Event{Workload: site.Workload, Text: site.Route + " is down: " + site.Failure, Outage: &begun})
		}
	}

	for _, route := range slices.Sorted(maps.Keys(o.ongoing)) {
		ongoing := o.ongoing[route]
		at := slices.IndexFunc(sites, func(site Site) bool { return site.Route == route })

		switch {
		case at >= 0 && sites[at].Failure != "":
			ongoing.End = time.Time{}
		case wasAway:
			l.endOutage(ongoing, unwatched.From, "%s was down for at least %v, until this host stopped watching")
		case at < 0:
			l.endOutage(ongoing, now, "%s was taken out of service after an outage of %v")
		case sites[at].IsWaiting:
			ongoing.End = time.Time{}
		case ongoing.End.IsZero():
			ongoing.End = now
		case now.Sub(ongoing.End) >= recoveryWait:
			l.endOutage(ongoing, ongoing.End, "%s answers again after an outage of %v")
		}
	}
}

// endOutage records the end of an outage. format takes the route and the duration.
func (l *Log) endOutage(o *outage, end time.Time, format string) {
	o.End = cmp.Or(o.End, end)
	delete(l.outages.ongoing, o.Route)

	duration := max(time.Second, o.End.Sub(o.Start).Round(time.Second))
	l.record(api.Event{Workload: o.workload, Text: fmt.Sprintf(format, o.Route, duration), Outage: &o.Outage})
}

// isLasting reports whether an entry belongs to the record of outages.
func (e Entry) isLasting() bool { return e.Outage != nil || e.Unwatched != nil }

// pruneOutages applies the limits to the record of outages.
func (l *Log) pruneOutages() {
	projectOf := func(e Entry) string { return cmp.Or(e.Outage, &api.Outage{}).Project }
	remaining := map[string]int{}
	for _, entry := range l.lasting {
		remaining[projectOf(entry)]++
	}

	l.lasting = slices.DeleteFunc(l.lasting, func(entry Entry) bool {
		const eventsPerOutage = 2
		remaining[projectOf(entry)]--
		return remaining[projectOf(entry)] >= eventsPerOutage*outagesRetained || l.host.Wall().Sub(entry.Time) > outageMemory
	})
}
