package authority

import (
	"maps"
	"slices"

	"colloid.net/internal/trust"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// Retired reports whether a stored entry is a statement that a range tombstone has replaced; see trust.Range.
func (c *Controller) Retired(name []byte, e crdt.Entry) bool {
	if c.trustStore.Heads[trust.SubjectDeleted] == nil || schema.FamilyOf(name).ID != schema.FamilyTrust {
		return false
	}

	s, err := trust.DecodeVerified(slices.Concat(e.Proof, e.Value))
	return err == nil && c.trustStore.Retired(s)
}

// dropDeleted frees the registers of the deleted workloads that the trust store has forgotten.
func (c *Controller) dropDeleted() {
	for _, key := range slices.Sorted(maps.Keys(c.registers)) {
		if c.trustStore.Heads[key] == nil && c.registers[key].Absent() {
			delete(c.registers, key)
			c.host.Reread(key)
		}
	}
}

// checkWhole notes whether any member may be missing statements, or may have some that this cell lacks.
func (c *Controller) checkWhole() {
	c.wholeSince = min(c.wholeSince, c.host.Now())
	for m := range c.host.Members() {
		if m.State != schema.Gone && (m.State != schema.Alive || !m.InService) {
			c.wholeSince = clock.Never
		}
	}
}

// isSettled reports whether old deletions have had time to reach every member.
func (c *Controller) isSettled() bool {
	return c.wholeSince != clock.Never && c.host.Now().Sub(c.wholeSince) >= trust.SettleTime
}
