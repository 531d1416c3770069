package membership

import (
	"fmt"
	"maps"
	"slices"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// NoteDissent records a revocation that a member has received and not applied.
func (c *Controller) NoteDissent(peer, revoked wire.CellID) {
	if c.standings[peer] == Member {
		c.dissent[peer] = revoked
	}
}

// dissents reports whether a refusal that NoteDissent has recorded still holds.
func (c *Controller) dissents(peer wire.CellID) bool {
	return c.standings[peer] == Member && c.Binding(c.dissent[peer]) && !c.host.HasRevocations(peer)
}

// Sweep implements controller.Controller.
func (c *Controller) Sweep() {
	maps.DeleteFunc(c.dissent, func(peer, _ wire.CellID) bool { return !c.dissents(peer) })
}

// unconfirmed returns the IDs of the other members whose contacts do not show yet that they know of every revocation.
func (c *Controller) unconfirmed() (ids []string) {
	for m := range c.host.Members() {
		present := m.Contact != nil && m.State != schema.Gone && c.standings[m.ID] == Member
		if present && m.ID != c.host.Self().ID && int(m.Contact.Revocations) < len(c.revoked) {
			ids = append(ids, m.ID.String())
		}
	}
	slices.Sort(ids)
	return ids
}

// Status implements controller.Controller. It raises one alarm for all unsigned revocations, and one for each member
// that refuses a revocation.
func (c *Controller) Status(status *api.Status) {
	for _, r := range c.unauthorized {
		// The alarm is pointless if the author is not a member, or if another record has revoked the target. A booting
		// cell may not have received the admin's statement yet.
		if c.members[r.author] && !c.Named(r.target) && !c.host.Self().Booting {
			status.Raise(api.AlarmTrustRevocationUnsigned.Critical(
				fmt.Sprintf("ignored a revocation of %v by %v, because no current admin has signed it", r.target, r.author.ID()),
				fmt.Sprintf("If an admin made the revocation, repeat it on this host with `%s`. Otherwise revoke %v.",
					cmdline.Format("colloid cells revoke %v", r.target), r.author.ID())).ForCell(r.target))
			break
		}
	}

	for _, peer := range slices.Sorted(maps.Keys(c.dissent)) {
		if c.dissents(peer) {
			status.Raise(c.dissentAlarm(peer, c.dissent[peer]))
		}
	}

	for i := range status.Cells {
		id, _ := wire.DecodeCellID(status.Cells[i].ID)
		status.Cells[i].Revoked = c.Revoked(id)
	}
}

// dissentAlarm describes a peer's refusal of a revocation. The remedy depends on whether operators sign.
func (c *Controller) dissentAlarm(peer, revoked wire.CellID) api.Alarm {
	alarm := api.AlarmTrustRevocationRefused.Critical(
		fmt.Sprintf("%v refuses the revocation of %v, so this host no longer talks to it", peer, revoked),
		fmt.Sprintf("The two hosts disagree about which host is revoked. "+
			"If you trust this host, run `%s` here, "+
			"and then let the other host join again.", cmdline.Format("colloid cells revoke %v", peer))).ForCell(peer)
	if c.host.Authority().Active() {
		alarm.Hint = fmt.Sprintf("That host trusts other operators or another root key. Check its trust.policy, and run `%s` there.",
			cmdline.Format("colloid cells revoke %v", revoked))
	}

	return alarm
}
