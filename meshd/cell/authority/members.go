package authority

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// offerTimeout is how long the local controld may be silent before it counts as down.
const offerTimeout = 15 * time.Second

// offerCommand publishes the local controld's key, address and problems until offerTimeout. The cell's own address
// replaces a wildcard.
func (c *Controller) offerCommand(payload []byte, reply func(controller.Response)) {
	var offer api.ControlOffer
	err := json.Unmarshal(payload, &offer)
	if offer.Address.Addr().IsUnspecified() {
		offer.Address = netip.AddrPortFrom(c.host.Self().Address, offer.Address.Port())
	}

	value, _ := json.Marshal(offer) // has only strings
	if err != nil || len(value) > wire.ValueMax {
		reply(controller.Failure(api.ErrorInvalid, "malformed offer"))
		return
	}

	c.offer, c.offerExpires = value, c.host.Now().Add(offerTimeout)
	c.Republish()
	reply(controller.Response{})
}

func (c *Controller) offerOf(id wire.CellID) (offer api.ControlOffer) {
	if value, found := c.host.Value(api.ControlOfferKey(id.String())); found {
		_ = json.Unmarshal(value, &offer) // a malformed offer matches no key
	}
	return offer
}

// ControlAddress returns the address of the controld with a key, or "" if none is known. The address that an admitted
// cell offers is more recent than the one in the roster, so it comes first. The caller authenticates the key.
func (c *Controller) ControlAddress(key trust.Key) (address string) {
	member, listed := c.trustStore.Operator(key)
	for m := range c.host.Members() {
		offer := c.offerOf(m.ID)
		if offer.Key != key.String() || m.State == schema.Gone {
			continue
		}

		admitted := c.active && c.Admitted(m.ID)

		// A controld that is about to be added is not in the roster yet. Once it is, only its own cell speaks for it.
		contradictsRoster := listed && member.Cell() != trust.ID(m.ID)
		if admitted && !contradictsRoster {
			return offer.Address.String()
		}
	}

	return member.Address
}

// publishCommand stores a committed statement. It skips validation and the key quota, because the change can no longer
// be refused.
func (c *Controller) publishCommand(payload []byte, reply func(controller.Response)) {
	s, err := c.decode(payload)
	if err != nil {
		reply(controller.Failure(api.ErrorInvalid, err.Error()))
		return
	}

	// Both the leader and the CLI publish each statement, so a repeat succeeds.
	if c.trustStore.Reached(s) {
		reply(controller.Response{})
		return
	}
	if signer, _ := c.trustStore.Operator(s.Signer); signer.Role != trust.RoleControl || s.Epoch != c.trustStore.Epoch {
		reply(controller.Failure(api.ErrorAgain, "the signer is not a control plane member in this cell's roster"))
		return
	}

	inEffect := func() bool {
		return slices.ContainsFunc(c.trustStore.Heads[s.Subject], func(head *trust.Statement) bool { return head.Stamp == s.Stamp })
	}

	// The previous spec enters the revision history only if this write puts the statement into effect, which a hold can
	// prevent.
	replaced := func() {}
	if s.IsWorkload() && !inEffect() {
		replaced = c.host.Replacing(s.Subject, s.Value)
	}

	c.store(s, func(err error) {
		if err != nil {
			reply(c.host.WriteFailure(s.Subject, err))
			return
		}
		if inEffect() {
			replaced()
		}
		reply(controller.Response{})
	})
}

// memberAlarms raises at most one alarm for each member of the control plane.
func (c *Controller) memberAlarms(alarm func(api.Alarm)) {
	for _, member := range c.trustStore.Members() {
		id := wire.CellID(member.Cell())
		cell, _ := c.host.Member(id)
		name := fmt.Sprintf("the control plane member on %v", id)
		switch offer := c.offerOf(id); {
		case c.trustStore.Heads[trust.PrefixRevoke+id.String()] != nil:
			alarm(api.AlarmControlMemberRevoked.Critical(name+" can still sign workloads, although its host is revoked",
				"Remove the member with `colloid cluster control rm`. "+
					"If the host was compromised, run `colloid cluster control restore` instead.").ForCell(id))
		case offer.Key == "" || cell.State == schema.Dead || cell.State == schema.Gone:
			alarm(api.AlarmControlMemberDown.Warning(name+" is down",
				"Start that host. If the host is up, run `journalctl -u colloid-controld` there.").ForCell(id))
		case offer.Problem != "":
			alarm(api.AlarmControlMemberDown.Critical(name+": "+offer.Problem,
				"Fix that problem on the member's host. The member's settings are in /etc/colloid/controld.policy.").ForCell(id))
		case offer.Key != member.Key.String() || offer.Address.String() != member.Address:
			alarm(api.AlarmControlMemberChanged.Warning(name+" has a new key or address",
				fmt.Sprintf("If you made that change, "+
					"accept it with `%s`.", cmdline.Format("colloid cluster control add %v", id))).ForCell(id))
		case offer.Mirror != "":
			alarm(api.AlarmControlMirrorFailing.Warning(name+" cannot update its PostgreSQL mirror: "+offer.Mirror,
				"Check the database, and its address in controld.policy. The mirror then catches up by itself.").ForCell(id))
		}
	}
}

// fromEarlierPlane reports whether s is a workload of a past epoch in a cluster that has used a control plane. Replaced
// members keep committing behind a partition, so such a change may have been acknowledged and never adopted.
func (c *Controller) fromEarlierPlane(s *trust.Statement) bool {
	if !s.IsWorkload() || s.Epoch >= c.trustStore.Epoch {
		return false
	}
	return c.bundles.enabled || c.trustStore.Heads[trust.SubjectBundle] != nil
}
