package health

import (
	"slices"
	"strings"

	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
)

// remoteMax bounds the alarms of other cells on one page of status.
const remoteMax = 256

// statusPage completes the alarms that the other controllers have put on a page.
func (c *Controller) statusPage(status *api.Status, after string) {
	if c.config.Exempt != nil {
		c.config.Exempt(status)
	}

	for i := range status.Alarms {
		a := &status.Alarms[i]
		hasSubject := a.Cell != "" || a.Workload != "" || a.Volume != "" || a.Route != ""
		if !a.ClusterWide && !hasSubject {
			a.Cell = c.host.Self().ID.String()
		}
	}

	status.Alarms = withoutSymptoms(merged(status.Alarms))
	locate(status, c.host.Self().ID.String())
	if !c.sampling {
		c.addRemote(status, after)
		group(status.Alarms)
	}
}

// merged joins the alarms that have the same ID. The most urgent one comes first in the text.
func merged(alarms []api.Alarm) []api.Alarm {
	result := alarms[:0]
	positions := map[string]int{}

	for _, alarm := range alarms {
		id := alarm.ID()
		at, isRepeated := positions[id]
		if !isRepeated {
			positions[id] = len(result)
			result = append(result, alarm)
			continue
		}

		first := &result[at]
		if alarm.Severity.Rank() > first.Severity.Rank() {
			*first, alarm = alarm, *first
		}

		first.Text = joined(first.Text, "; ", alarm.Text)
		first.Hint = joined(first.Hint, " ", alarm.Hint)
		first.Affects = slices.Compact(slices.Sorted(slices.Values(slices.Concat(first.Affects, alarm.Affects))))
		first.ClusterWide = first.ClusterWide && alarm.ClusterWide
	}

	return result
}

// joined appends a clause to a text, unless one of them contains the other.
func joined(text, separator, clause string) string {
	switch {
	case strings.Contains(clause, text):
		return clause
	case strings.Contains(text, clause):
		return text
	}
	return text + separator + clause
}

// withoutSymptoms drops the alarms that another one stands for.
func withoutSymptoms(alarms []api.Alarm) []api.Alarm {
	explained := symptomsOf(alarms)
	return slices.DeleteFunc(alarms, func(a api.Alarm) bool { return explained[a.ID()] })
}

// symptomsOf returns the IDs of the alarms that the given ones stand for, because they name a worse stage of the
// same problem.
func symptomsOf(alarms []api.Alarm) map[string]bool {
	symptoms := map[string]bool{}
	add := func(symptom api.Alarm) { symptoms[symptom.ID()] = true }

	for _, alarm := range alarms {
		switch alarm.Code {
		case api.AlarmWorkloadFailed:
			add(api.Alarm{Code: api.AlarmWorkloadUnavailable, Workload: alarm.Workload})
		case api.AlarmVolumeOwnerDown:
			add(api.Alarm{Code: api.AlarmVolumeDegraded, Volume: alarm.Volume})
		case api.AlarmVolumeUnavailable:
			add(api.Alarm{Code: api.AlarmVolumeDegraded, Volume: alarm.Volume})
			add(api.Alarm{Code: api.AlarmVolumeOwnerDown, Volume: alarm.Volume})
			for _, key := range alarm.Affects {
				add(api.Alarm{Code: api.AlarmWorkloadUnavailable, Workload: key})
			}
		}
	}

	return symptoms
}

// addRemote adds the alarms that other cells have published. One about a workload goes on that workload's page, and any
// other on the first page.
func (c *Controller) addRemote(status *api.Status, after string) {
	records := slices.DeleteFunc(c.records(), func(r record) bool {
		earlier := after != "" && r.Workload <= after
		later := status.Next != "" && r.Workload > status.Next
		return earlier || later || !c.isCurrent(r)
	})

	positions := map[string]int{}
	for i, alarm := range status.Alarms {
		positions[alarm.ID()] = i
	}

	for _, r := range records[:min(len(records), remoteMax)] {
		r.Text = r.Reporter + " reports: " + r.Text

		at, isShown := positions[r.id]
		if !isShown {
			positions[r.id] = len(status.Alarms)
			status.Raise(r.Alarm)
		} else if r.Severity.Rank() > status.Alarms[at].Severity.Rank() {
			status.Alarms[at] = r.Alarm
		}
	}
}

// isCurrent reports whether a record describes the present state of another cell.
func (c *Controller) isCurrent(r record) bool {
	self := c.host.Self()
	if r.fading || r.writer == self.ID || self.Booting {
		return false
	}

	// This record arrives only when the isolation is over, or at a cell that shares it.
	if r.Code == api.AlarmCellIsolated {
		return false
	}

	writer, _ := c.host.Member(r.writer)
	return writer.State != schema.Dead
}
