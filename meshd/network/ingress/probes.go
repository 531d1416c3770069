package ingress

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/report/events"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/gap"
)

const (
	// problemAfter is how long a route's probe must have failed before its workload is shown as route-failed. By then a
	// second probe has confirmed the first, unless the first has waited that long.
	problemAfter = 12 * time.Second
	// alarmAfter is the same for the alarm.
	alarmAfter = time.Minute
	// probeTimeout is the longest time for which an edge waits for the response to a probe.
	probeTimeout = 30 * time.Second
	// failureMax limits the bytes of a probe's failure.
	failureMax = 200
)

// probeRecord is the published result of an edge's probes of a route. A probe with the same result does not change it.
type probeRecord struct {
	Failure string    `json:"failure,omitempty"` // of the latest probe
	Since   time.Time `json:"since,omitzero"`    // when the failures began
	Passed  uint64    `json:"passed,omitempty"`  // the api.ProbeOrder.Rollout of the latest probe that has succeeded
	Failed  uint64    `json:"failed,omitempty"`  // the same for Failure
	// IsOutdated is set if the service has been stopped since. The record then still judges its release, but not its health.
	IsOutdated bool `json:"outdated,omitempty"`
}

func (c *Controller) probeRecord(cell wire.CellID, route api.Route) (record probeRecord, ok bool) {
	raw := c.records[cell][c.subject(probePrefix, route.Name())]
	if record, ok := c.decodedProbes[string(raw)]; ok || raw == nil {
		return record, ok
	}

	var decoded probeRecord
	if err := json.Unmarshal(raw, &decoded); err != nil {
		return probeRecord{}, false
	}
	c.decodedProbes[string(raw)] = decoded
	return decoded, true
}

// encodeProbe returns this cell's record with the latest result. That is nil if edged has not probed since its start.
func (c *Controller) encodeProbe(route api.Route, result *api.ProbeResult) []byte {
	record, exists := c.probeRecord(c.host.Self().ID, route)
	switch {
	case c.probePath(route) == "" || (result == nil && !exists):
		return nil
	case c.isStopped(route.Workload):
		record.IsOutdated = true
		record.Since = time.Time{}
	case result == nil:
	case result.Failure == "":
		record = probeRecord{Passed: result.Rollout}
	default:
		record.Failure = string(schema.Printable(result.Failure, failureMax))
		record.Failed = result.Rollout
		record.IsOutdated = false
		sent := c.host.Wall().Add(-time.Duration(result.Seconds) * time.Second)
		record.Since = cmp.Or(record.Since, sent.UTC().Truncate(time.Second))
	}

	return encodeTruncating(&record, &record.Failure)
}

// isProxied reports whether the requests of a route are meant to reach a service.
func (c *Controller) isProxied(route api.Route) bool {
	_, spec := c.workloads.Named(route.Workload)
	if spec == nil || spec.Job {
		return false
	}

	return route.Rules[workload.RuleRedirect] == "" && route.Rules[workload.RuleMaintenance] == ""
}

func (c *Controller) isStopped(name string) bool {
	_, spec := c.workloads.Named(name)
	return spec != nil && spec.Replicas == 0 && !spec.EveryCell
}

// probePath returns the path that the probes of a route request, or "" if the route is not probed.
func (c *Controller) probePath(route api.Route) string {
	path := cmp.Or(route.Rules[workload.RuleProbe], route.Path, "/")
	hasOneHost := route.Kind == "" && !strings.HasPrefix(route.Host, "*.")
	if path == workload.ProbeNone || !hasOneHost || !c.isProxied(route) {
		return ""
	}
	return path
}

// rolloutOf returns the value of api.ProbeOrder.Rollout, which is the same on every cell.
func (c *Controller) rolloutOf(route api.Route, project []gap.Member) uint64 {
	text := fmt.Appendln(nil, route.Workload, route.Port, c.probePath(route), route.Rules[workload.RuleStrip],
		c.lineOf(route).Rule(workload.RuleForwardAuth))
	for _, m := range project {
		r := m.Rollout
		text = fmt.Appendln(text, m.Key, r.Digest, r.RestoreID, r.HasPredecessor, r.HasBeenReady, r.IsComplete)
	}
	return c.host.Store().Hash(text)
}

// probeOrder tells the local edge how to probe a route. up lists the edges whose records are current.
func (c *Controller) probeOrder(route api.Route, project []gap.Member, up []wire.CellID) api.ProbeOrder {
	order := api.ProbeOrder{Path: c.probePath(route)}
	if order.Path == "" || c.isStopped(route.Workload) {
		return api.ProbeOrder{}
	}

	var instances []byte
	for _, m := range project {
		instances = fmt.Appendln(instances, m.Key, m.Serves())
		for _, e := range c.workloads.Endpoints(schema.WorkloadName(m.Key)) {
			if e.State == schema.EndpointReady {
				instances = fmt.Appendln(instances, e.Cell, e.Slot, e.Digest, e.Since, e.Restarts)
			}
		}
	}

	order.Instances = c.host.Store().Hash(instances)
	order.Rollout = c.rolloutOf(route, project)

	// An edge without visitors would otherwise vouch for the route with a success of long ago.
	order.IsDoubted = slices.ContainsFunc(up, func(cell wire.CellID) bool {
		record, _ := c.probeRecord(cell, route)
		return record.Failure != "" && !record.IsOutdated && cell != c.host.Self().ID
	})
	return order
}

// reportingEdges returns the cells whose edges are up, and whose reports are therefore current.
func (c *Controller) reportingEdges() (up []wire.CellID) {
	for cell, edge := range c.edges() {
		if edge.Up && !edge.Suspected {
			up = append(up, cell)
		}
	}
	return up
}

// probeOf sums up the probes of a route at all edges. It returns nil if the route is not probed.
func (c *Controller) probeOf(route api.Route, project []gap.Member, up []wire.CellID) *api.RouteProbe {
	if c.probePath(route) == "" {
		return nil
	}

	rollout := c.rolloutOf(route, project)
	probe := &api.RouteProbe{State: api.ProbePending}
	isStopped := c.isStopped(route.Workload)
	if isStopped {
		probe.State = api.ProbeStopped
	}

	var latest probeRecord // of the edge that was the last to begin failing
	failsEverywhere := true

	for _, cell := range c.cells() {
		record, exists := c.probeRecord(cell, route)
		probe.Answered = probe.Answered || record.Passed == rollout

		switch {
		case record.IsOutdated || isStopped:
			if record.Failed == rollout {
				probe.Failure = record.Failure
			}
		case !exists || !slices.Contains(up, cell):
		case record.Failure == "":
			failsEverywhere = false
			if record.Passed == rollout {
				probe.State = api.ProbeOK
			}
		case record.Since.After(latest.Since):
			latest = record
		}
	}

	if !failsEverywhere {
		probe.Failure = ""
	} else if latest.Failure != "" {
		probe.State, probe.Failure, probe.Since = api.ProbeFailing, latest.Failure, latest.Since
	}
	return probe
}

// hasFailedFor reports whether the probe of a route in a status has been failing for some time.
func (c *Controller) hasFailedFor(route api.Route, d time.Duration) bool {
	return route.Probe.IsFailing() && c.host.Wall().Sub(route.Probe.Since) >= d
}

// causeCodes lists the alarms that say why a workload does not serve.
var causeCodes = []api.AlarmCode{
	api.AlarmWorkloadUnavailable, api.AlarmWorkloadFailed, api.AlarmVolumeUnavailable, api.AlarmVolumeOwnerDown,
}

// checkProbe raises the alarm of a route that keeps failing, on the page of status that has its workload.
func (c *Controller) checkProbe(page *api.Status, route api.Route) {
	key := c.keyOf(route)
	isRoutedWorkload := func(w api.WorkloadStatus) bool { return w.Key == key }
	if !c.hasFailedFor(route, alarmAfter) || !slices.ContainsFunc(page.Workloads, isRoutedWorkload) {
		return
	}

	text := route.Name() + " is down: " + route.Probe.Failure
	hint := "Look for the application's error with `" + cmdline.Format("colloid logs %s", cmp.Or(route.Project, route.Workload)) +
		"`. If that page is meant to fail, choose another page with probe= in the ingress line."

	for _, m := range c.projectOf(route) {
		namesCause := func(a api.Alarm) bool {
			return a.Severity == api.Critical && slices.Contains(causeCodes, a.Code) && a.Concerns(m.Key)
		}
		if (m.IsRequired || m.Key == key) && slices.ContainsFunc(page.Alarms, namesCause) {
			return
		}

		// A stopped service has no alarm of its own.
		if name := schema.WorkloadName(m.Key); m.IsRequired && !m.IsJob && c.isStopped(name) {
			text += "; " + name + " is stopped"
			hint = "If the site needs that service, run `" + cmdline.Format("colloid start %s", name) + "`."
		}
	}

	page.Raise(api.AlarmRouteFailing.Critical(text, hint).ForRoute(route.Name()).ForWorkload(key).Everywhere())
}

var absences = map[gap.Cause]string{
	gap.Stopped: "was stopped", gap.Lost: "has lost its host", gap.Crashed: "has crashed", gap.Quit: "has exited",
	gap.Unhealthy: "fails its health check",
}

// Sites returns the routes that should answer, for the record of outages. isKnown is false if this cell is cut off, and
// so cannot tell what visitors get.
func (c *Controller) Sites() (sites []events.Site, isKnown bool) {
	if !c.workloads.HasExposed() {
		return nil, true
	}

	routes, _ := c.listRoutes(noEndpoints)
	routes = append(routes, c.proxyRoutes()...)
	if len(routes) == 0 {
		return nil, true
	}

	up := c.reportingEdges()
	for _, route := range routes {
		if c.isProxied(route) && !c.isStopped(route.Workload) {
			sites = append(sites, c.siteOf(route, up))
		}
	}

	return sites, !c.isCutOff()
}

func (c *Controller) siteOf(route api.Route, up []wire.CellID) events.Site {
	project, now := c.projectOf(route), c.host.Now()
	probe := c.probeOf(route, project, up)
	site := events.Site{
		Route: route.Name(), Workload: route.Workload, Project: cmp.Or(route.Project, route.Workload),
		Failure: c.whyDown(route, project, probe), IsWaiting: c.gapsOf(route, project).Required > 0,
	}

	if probe.IsFailing() {
		site.Silence = min(max(0, c.host.Wall().Sub(probe.Since)), probeTimeout) // another host's clock may have set Since
	}

	for _, m := range project {
		isNeeded := isRouted(route, m) || (m.IsRequired && m.IsExpected)
		isInGap := m.End(time.Duration(route.HoldSeconds)*time.Second) > now
		if isNeeded && isInGap && m.Absence() == gap.Lost {
			site.Silence = max(site.Silence, now.Sub(m.LastHeard))
		}
	}

	return site
}

// whyDown returns the observed facts of a route's outage, or "" if it has none.
func (c *Controller) whyDown(route api.Route, project []gap.Member, probe *api.RouteProbe) string {
	var facts []string
	isDown := false
	if probe.IsFailing() && !c.isFirstStart(route, project) {
		facts = append(facts, probe.Failure)
		isDown = true
	}

	for _, m := range project {
		if m.Absence() != 0 && (m.IsRequired || isRouted(route, m)) {
			facts = append(facts, schema.WorkloadName(m.Key)+" "+absences[m.Absence()])
			isDown = isDown || isRouted(route, m)
		}
	}

	if !isDown {
		return ""
	}
	return strings.Join(facts, "; ")
}

// isFirstStart reports whether a route has never answered, and its project is still being rolled out. A new application
// often serves errors until its database has been created.
func (c *Controller) isFirstStart(route api.Route, project []gap.Member) bool {
	isRollingOut := func(m gap.Member) bool { return m.IsExpected && !m.Rollout.IsComplete }
	hasPassed := func(cell wire.CellID) bool {
		record, _ := c.probeRecord(cell, route)
		return record.Passed != 0
	}
	return slices.ContainsFunc(project, isRollingOut) && !slices.ContainsFunc(c.cells(), hasPassed)
}
