package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Raised returns the steady alarms of the whole cluster by ID, as notifications should tell them.
//
// A cause stands for its consequences: it gets the severity of the worst, and its text mentions that one. They are marked
// as Consequence, and need no notification. Only one that becomes critical after its cause was raised is news again.
func (c *Controller) Raised() map[string]api.Alarm {
	raised := c.steady()

	// A cause may be noticed a moment after its consequences, so it counts before it is steady.
	current := c.current()
	ids := slices.Sorted(maps.Keys(current))
	alarms := make([]api.Alarm, len(ids))
	for i, id := range ids {
		alarms[i] = current[id]
	}
	group(alarms)

	consequences := map[string][]api.Alarm{}
	for i, id := range ids {
		isCovered := alarms[i].Consequence && !c.isNews(id, alarms[i], current[alarms[i].Group])
		if isCovered && !c.isFading(id, alarms[i]) {
			consequences[alarms[i].Group] = append(consequences[alarms[i].Group], alarms[i])
		}

		if alarm, isRaised := raised[id]; isRaised {
			alarm.Consequence = isCovered || c.mayLackItsCause(id, alarm)
			raised[id] = alarm
		}
	}

	for id, list := range consequences {
		if cause, isRaised := raised[id]; isRaised {
			raised[id] = standingFor(cause, list)
		}
	}
	return raised
}

// isNews reports whether a consequence has become critical since its cause was raised. If that is critical itself, the operator
// has been called already, and needs to hear only of a workload's outage.
func (c *Controller) isNews(id string, consequence, cause api.Alarm) bool {
	if cause.Severity == api.Critical && consequence.Workload == "" {
		return false
	}

	now := c.host.Now()
	return consequence.Severity == api.Critical && cmp.Or(c.criticalSince[id], now) > cmp.Or(c.steadySince[consequence.Group], now)
}

// mayLackItsCause reports whether an alarm may have a cause that is not known at this moment. The cause may have cleared a
// moment earlier. Or it has yet to arrive: every cell sees the state of a volume at once, while a host needs time to publish
// its own trouble.
func (c *Controller) mayLackItsCause(id string, alarm api.Alarm) bool {
	now := c.host.Now()
	isEarly := alarm.Volume != "" && now.Sub(cmp.Or(c.steadySince[id], now)) < steadyAfter
	return mayBeConsequence(alarm.Code) && (isEarly || c.isFading(id, alarm))
}

// isFading reports whether an alarm has gone, but not yet for long enough to count as cleared.
func (c *Controller) isFading(id string, alarm api.Alarm) bool {
	if s := c.tracker.sightings[id]; s != nil {
		return !s.present
	}

	reporter, _ := wire.DecodeCellID(alarm.Reporter)
	return c.published[reporter][id].fading
}

func standingFor(cause api.Alarm, consequences []api.Alarm) api.Alarm {
	worst := slices.MaxFunc(consequences, func(a, b api.Alarm) int { return a.Severity.Rank() - b.Severity.Rank() })
	if worst.Severity.Rank() > cause.Severity.Rank() {
		cause.Severity = worst.Severity
	}

	cause.Text += ". As a result, " + worst.Text
	if len(consequences) > 1 {
		cause.Text += fmt.Sprintf(" (and %d more)", len(consequences)-1)
	}
	return cause
}

// noteAges updates steadySince and criticalSince after a sample.
func (c *Controller) noteAges() {
	now := c.host.Now()
	steady, critical := map[string]clock.Instant{}, map[string]clock.Instant{}
	for id := range c.steady() {
		steady[id] = cmp.Or(c.steadySince[id], now)
	}
	for id, alarm := range c.announced {
		if alarm.Severity == api.Critical {
			critical[id] = cmp.Or(c.criticalSince[id], now)
		}
	}

	c.steadySince, c.criticalSince = steady, critical
}
