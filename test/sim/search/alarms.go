package search

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/sim"
)

const (
	// statusInterval is how often the judge reads the alarms.
	statusInterval = 5 * time.Second
	// explainedWithin is how long an alarm may stand without its cause. A host needs about 15 s to publish its own trouble.
	explainedWithin = 20 * time.Second
	// alarmWithin is the deadline for the alarm about a lasting fault, and for the end of all alarms after its repair.
	alarmWithin = time.Minute
)

// alarmWatch judges the alarms of a single event.
type alarmWatch struct {
	*cluster
	event     Event
	firstSeen map[string]time.Duration // of the headlines that do not name the culprit, by ID
}

func watchAlarms(c *cluster, e Event) *alarmWatch {
	a := &alarmWatch{cluster: c, event: e}
	c.AddChecker(&sim.Checker{Name: "ALARMS", Every: statusInterval, Periodic: a.look})
	return a
}

// headlines returns the alarms that `colloid status` does not show below another one, apart from mere advice.
func (a *alarmWatch) headlines() []api.Alarm {
	h := a.contact()
	if h == nil {
		return nil
	}
	return slices.DeleteFunc(h.StatusAlarms(), func(alarm api.Alarm) bool { return alarm.Consequence || alarm.Severity == api.Info })
}

// namesCulprit reports whether an alarm names the host or the release at fault.
func (a *alarmWatch) namesCulprit(alarm api.Alarm) bool {
	if a.event.Host == "" {
		broken := a.service(verbs[a.event.Verb].breaks)
		return broken != nil && alarm.Workload == broken.key
	}

	// Without another host to compare with, nobody can tell whether the host or the service is at fault.
	if len(a.hosts) == 1 && alarm.Code == api.AlarmWorkloadUnavailable {
		return true
	}

	names := func(h *host) bool {
		return alarm.Cell == h.ID().String() || strings.Contains(alarm.Text, h.ID().String())
	}
	h := a.host(a.event.Host)
	return names(h) || (a.event.Verb == "cut-link" && names(a.following(h)))
}

// look verifies that every lasting headline names the culprit.
func (a *alarmWatch) look(*sim.World) error {
	firstSeen := map[string]time.Duration{}
	for _, alarm := range slices.DeleteFunc(a.headlines(), a.namesCulprit) {
		since, isKnown := a.firstSeen[alarm.ID()]
		if !isKnown {
			since = a.Now()
		}
		if a.Now()-since >= explainedWithin {
			return fmt.Errorf("the alarm %s does not name the cause: %s", alarm.Code, alarm.Text)
		}
		firstSeen[alarm.ID()] = since
	}

	a.firstSeen = firstSeen
	return nil
}

// checkRaised verifies that a lasting fault has an alarm, if any host can show one.
func (a *alarmWatch) checkRaised() error {
	v := verbs[a.event.Verb]
	isLasting := a.event.Host != "" && a.event.For == 0
	needsAlarm := v.breaks != "" || (isLasting && v.isVisible)
	if needsAlarm && a.contact() != nil && !a.await(a.hasOneCause) {
		return fmt.Errorf("want one alarm that names the cause, got %+v", a.headlines())
	}
	return nil
}

// checkCleared verifies that all alarms clear after the repair.
func (a *alarmWatch) checkCleared() error {
	if !a.await(func(headlines []api.Alarm) bool { return len(headlines) == 0 }) {
		return fmt.Errorf("alarms outlast their cause: %+v", a.headlines())
	}
	return a.Failure
}

// hasOneCause reports whether status shows one alarm, which names the culprit. It joins those that differ only by their volume.
func (a *alarmWatch) hasOneCause(headlines []api.Alarm) bool {
	isAnother := func(alarm api.Alarm) bool { return alarm.Code != headlines[0].Code || !a.namesCulprit(alarm) }
	return len(headlines) > 0 && !slices.ContainsFunc(headlines, isAnother)
}

func (a *alarmWatch) await(holds func(headlines []api.Alarm) bool) bool {
	for deadline := a.Now() + alarmWithin; !holds(a.headlines()); {
		if a.Now() >= deadline || a.Run(statusInterval) != nil {
			return false
		}
	}
	return true
}
