package cluster

import (
	"fmt"

	"colloid.net/cli/volumes"
	"colloid.net/ipc/api"
)

// explainSplit corrects what a host without a majority says about the dead hosts, if they answer the operator's machine. Its
// advice would lead to a promotion beside an owner that still takes writes. statusOf returns nil for a host that is silent.
func explainSplit(status *api.Status, statusOf func(cell string) *api.Status) {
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
	}
}

// correctAlarm rewrites an alarm of the host with the ID self, if it rests on the death of a peer that has sent its own status.
func correctAlarm(alarm *api.Alarm, self, peer string, peersStatus *api.Status) {
	switch {
	case alarm.Code == api.AlarmCellDead && alarm.Cell == peer:
		alarm.Text = fmt.Sprintf("%s and %s are both running, but cannot reach each other", self, peer)
	case alarm.Code == api.AlarmVolumeUnavailable && volumes.Serves(peersStatus, alarm.Volume):
		alarm.Text = fmt.Sprintf("volume %s: %s serves it alone, and %s cannot use it", alarm.Volume, peer, self)
	default:
		return
	}
	alarm.Hint = "Repair the network between the hosts. `colloid network check` tests it."
}
