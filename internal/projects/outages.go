package projects

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"colloid.net/ipc/api"
)

// probeSkew is how far apart the probes of two routes can notice the same change.
const probeSkew = 10 * time.Second

// Outages returns a project's outages for display, oldest first. Routes that failed and recovered together have one outage.
// It has the cause of the shortest route, and a Route such as "shop.example.com +2".
func Outages(events []api.Event, project string) (outages []api.Outage) {
	var groups [][]api.Outage
	for _, o := range api.Outages(events, project) {
		at := slices.IndexFunc(groups, func(group []api.Outage) bool { return coincide(group[0], o) })
		hasRoute := func(other api.Outage) bool { return other.Route == o.Route }
		if at < 0 || slices.ContainsFunc(groups[at], hasRoute) {
			groups = append(groups, []api.Outage{o})
			continue
		}
		groups[at] = append(groups[at], o)
	}

	for _, group := range groups {
		merged := slices.MinFunc(group, func(a, b api.Outage) int { return cmp.Compare(len(a.Route), len(b.Route)) })
		merged.Start = group[0].Start
		merged.End = slices.MaxFunc(group, func(a, b api.Outage) int { return a.End.Compare(b.End) }).End
		if len(group) > 1 {
			merged.Route += fmt.Sprintf(" +%d", len(group)-1)
		}
		outages = append(outages, merged)
	}

	return outages
}

// coincide reports whether two outages overlap, and have about the same start and end.
func coincide(first, later api.Outage) bool {
	overlap := first.End.IsZero() || !later.Start.After(first.End)
	return overlap && later.Start.Sub(first.Start) <= probeSkew && later.End.Sub(first.End).Abs() <= probeSkew
}
