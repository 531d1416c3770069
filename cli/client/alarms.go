package client

import (
	"slices"
	"strings"

	"colloid.net/ipc/api"
)

// AlarmGroup is an alarm and those that it has caused. It has the severity of its worst member.
type AlarmGroup struct {
	api.Alarm
	Consequences []api.Alarm
}

// GroupAlarms is like CondenseAlarms, but puts consequences below their cause. One whose cause is missing stands alone.
func GroupAlarms(alarms []api.Alarm) (groups []AlarmGroup) {
	hasCause := map[string]bool{}
	for _, alarm := range alarms {
		hasCause[alarm.Group] = hasCause[alarm.Group] || !alarm.Consequence
	}

	var causes []api.Alarm
	consequences := map[string][]api.Alarm{}
	for _, alarm := range alarms {
		if alarm.Consequence && hasCause[alarm.Group] {
			consequences[alarm.Group] = append(consequences[alarm.Group], alarm)
		} else {
			causes = append(causes, alarm)
		}
	}

	for _, condensed := range CondenseAlarms(causes) {
		g := AlarmGroup{Alarm: condensed}
		for group := range strings.FieldsSeq(condensed.Group) {
			g.Consequences = append(g.Consequences, consequences[group]...)
		}

		g.Consequences = CondenseAlarms(g.Consequences)
		if len(g.Consequences) > 0 && g.Consequences[0].Severity.Rank() > g.Severity.Rank() {
			g.Severity = g.Consequences[0].Severity
		}
		groups = append(groups, g)
	}

	slices.SortStableFunc(groups, func(a, b AlarmGroup) int { return b.Severity.Rank() - a.Severity.Rank() })
	return groups
}

// CondenseAlarms returns alarms as a command prints them, the most urgent first.
//
// One fault of a host raises the same alarm for each of its volumes. Volumes with the same problem are therefore listed in
// one alarm. If their texts differ in a detail, the alarms follow each other, and only the last has the remedy.
func CondenseAlarms(alarms []api.Alarm) []api.Alarm {
	type problem struct {
		code     api.AlarmCode
		severity api.Severity
		remedy   string
	}

	var groups [][]api.Alarm
	positions := map[problem]int{}
	for _, alarm := range alarms {
		if _, isAboutVolume := volumeProblem(alarm); !isAboutVolume {
			groups = append(groups, []api.Alarm{alarm})
			continue
		}

		p := problem{alarm.Code, alarm.Severity, remedyForAnyVolume(alarm)}
		if _, isKnown := positions[p]; !isKnown {
			positions[p] = len(groups)
			groups = append(groups, nil)
		}
		groups[positions[p]] = append(groups[positions[p]], alarm)
	}

	var condensed []api.Alarm
	for _, group := range groups {
		condensed = append(condensed, condenseGroup(group)...)
	}

	slices.SortStableFunc(condensed, func(a, b api.Alarm) int { return b.Severity.Rank() - a.Severity.Rank() })
	return condensed
}

// condenseGroup returns one alarm for each different text among alarms that have the same remedy. Its Group lists
// theirs, separated by spaces.
func condenseGroup(group []api.Alarm) (condensed []api.Alarm) {
	if len(group) == 1 {
		return group
	}

	var texts []string
	volumes, groups := map[string][]string{}, map[string][]string{}
	remedy := group[0].Hint
	for _, alarm := range group {
		text, _ := volumeProblem(alarm)
		if volumes[text] == nil {
			texts = append(texts, text)
		}
		volumes[text] = append(volumes[text], alarm.Volume)
		groups[text] = append(groups[text], alarm.Group)

		if alarm.Hint != remedy {
			remedy = remedyForAnyVolume(alarm)
		}
	}

	for _, text := range texts {
		noun := "volume "
		if len(volumes[text]) > 1 {
			noun = "volumes "
		}

		alarm := group[0].Code.New(group[0].Severity, noun+strings.Join(volumes[text], ", ")+": "+text, "")
		alarm.Volume = volumes[text][0]
		alarm.Group = strings.Join(groups[text], " ")
		condensed = append(condensed, alarm)
	}

	condensed[len(condensed)-1].Hint = remedy
	return condensed
}

// volumeProblem returns an alarm's text without the volume's name, and reports whether the text began with that name.
func volumeProblem(alarm api.Alarm) (string, bool) {
	return strings.CutPrefix(alarm.Text, "volume "+alarm.Volume+": ")
}

// remedyForAnyVolume returns an alarm's remedy with a placeholder wherever a command names the volume.
func remedyForAnyVolume(alarm api.Alarm) string {
	argument := " " + alarm.Volume
	return strings.NewReplacer(argument+" ", " VOLUME ", argument+"`", " VOLUME`").Replace(alarm.Hint)
}
