package volumes

import (
	"fmt"

	"colloid.net/ipc/api"
)

// ExplainSplit corrects what a host without a majority says about the dead hosts, if they answer the operator's machine. Its
// advice would lead to a promotion beside an owner that still takes writes. statusOf returns nil for a host that is silent.
func ExplainSplit(status *api.Status, statusOf func(cell string) *api.Status) {
	var dead []*api.CellInfo
	alive := 0
	for i, c := range status.Cells {
		switch c.State {
		case api.MemberDead:
			dead = append(dead, &status.Cells[i])
		case api.MemberAlive:
			alive++
		}
	}
	if alive > len(dead) {
		return // the majority goes on by itself, so the command need not wait for a login
	}

	for _, c := range dead {
		other := statusOf(c.ID)
		if other == nil {
			continue
		}

		c.State = api.MemberAlive
		c.Unreached = true
		for i := range status.Alarms {
			correctAlarm(&status.Alarms[i], status.Cell.ID, c.ID, other)
		}
		reportTwoOwners(status, other)
	}
}

// reportTwoOwners raises an alarm for each volume that both hosts serve, as they do after a promotion beside a running owner.
func reportTwoOwners(status, peersStatus *api.Status) {
	for _, v := range status.Volumes {
		if !Serves(status, v.Name) || !Serves(peersStatus, v.Name) {
			continue
		}

		alarm := api.AlarmVolumeConflict.Critical(
			fmt.Sprintf("volume %s: both %s and %s serve it, and only the promoted host's writes will remain", v.Name, status.Cell.ID, peersStatus.Cell.ID),
			"Switch the former owner off, or repair the network between the hosts.")
		alarm.Volume = v.Name
		status.Raise(alarm)
	}
}

// correctAlarm rewrites an alarm of the host with the ID self, if it rests on the death of a peer that has sent its own status.
func correctAlarm(alarm *api.Alarm, self, peer string, peersStatus *api.Status) {
	switch {
	case alarm.Code == api.AlarmCellDead && alarm.Cell == peer:
		alarm.Text = fmt.Sprintf("%s and %s are both running, but cannot reach each other", self, peer)
	case alarm.Code == api.AlarmVolumeUnavailable && Serves(peersStatus, alarm.Volume):
		alarm.Text = fmt.Sprintf("volume %s: %s serves it alone, and %s cannot use it", alarm.Volume, peer, self)
	default:
		return
	}
	alarm.Hint = "Repair the network between the hosts. `colloid network check` tests it."
}
