package authority

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/store/schema"
)

const (
	// alarmAfter gives the roster that authorizes a statement time to arrive.
	alarmAfter = 10 * time.Second
	// alarmFor limits the alarm about an ignored change, because the change itself cannot be deleted.
	alarmFor = time.Hour

	hintIgnored = "if an operator made this change, repeat it; otherwise a cell or key is compromised: " +
		"see `colloid cells revoke` and `colloid trust remove`"
)

// Unsigned reports that a peer changed the stored register of a key that needs a signature.
func (c *Controller) Unsigned(name []byte) {
	if !c.host.Self().Booting {
		c.unsigned, c.unsignedAt = string(name), c.host.Now()
	}
}

// Explain implements controller.Authority.
func (c *Controller) Explain(key string) (checks []api.AdmissionCheck) {
	heads := c.trustStore.Heads[key]
	if len(heads) == 0 {
		return []api.AdmissionCheck{{Name: "signature", Detail: "no operator has signed this workload"}}
	}

	for _, check := range c.trustStore.Checks(heads[len(heads)-1]) {
		if !check.Passed {
			check.Detail += "; the revision was verified earlier and keeps running"
		}
		checks = append(checks, api.AdmissionCheck(check))
	}

	return checks
}

// Status implements controller.Controller.
func (c *Controller) Status(status *api.Status) {
	alarm := status.Raise
	if !c.active {
		if c.pinError != nil { // runnerd admits nothing new, because the file may have been meant to pin a root key
			alarm(api.AlarmPolicyInvalid.Critical(c.pinError.Error(),
				"repair trust.policy; running instances continue").ForItem("trust"))
		}
		return
	}

	switch l := c.trustStore; {
	case c.pinError != nil:
		alarm(api.AlarmPolicyInvalid.Critical(c.pinError.Error(),
			"repair trust.policy; verified revisions keep running").ForItem("trust"))
	case l.Epoch == 0:
		alarm(api.AlarmTrustNoRoster.Critical(
			fmt.Sprintf("this host admits no new revision: the cluster has no roster signed by root %.16s", l.Root),
			"join the cluster of that root, or correct trust.policy; verified revisions keep running"))
	case l.Pinned != l.Root:
		alarm(api.AlarmTrustUnpinned.Warning("this host has not pinned the cluster's current root key",
			"run `colloid trust pin KEY` with the key that `colloid trust init` or `rotate-root` printed"))
	}

	if c.bundles.enabled {
		status.Control = c.bundleStatus(alarm)
	}

	first := len(status.Alarms)
	c.clusterAlarms(alarm)
	api.MarkClusterWide(status.Alarms[first:])
	now := c.host.Now()
	if c.unsigned != "" && now.Sub(c.unsignedAt) < alarmFor {
		alarm(api.AlarmTrustChangeUnsigned.Critical("ignored an unsigned change of "+c.unsigned,
			hintIgnored).Everywhere())
	}

	c.refusalAlarm(alarm)
	c.revisionAlarm(alarm)

	// After the transition, every workload should have been signed again for the current roster.
	for _, s := range c.trustStore.Statements() {
		isSpec := s.IsWorkload() && len(s.Value) > 0
		if isSpec && s.Epoch < c.trustStore.Epoch && c.transitionEnds == clock.Never {
			// The admin who removed the key has not seen this revision, so the key may have signed it afterwards.
			if _, isListed := c.trustStore.Operator(s.Signer); !isListed && !c.bundles.enabled {
				alarm(api.AlarmTrustOldSignature.Critical(
					s.Subject+" was signed under an earlier roster by a key that has been removed, and other cells may not know of it",
					"remove it with `"+cmdline.Format("colloid delete %s", s.Subject)+
						"`, or apply it from its file if it is genuine").
					ForWorkload(s.Subject).Everywhere())
				continue
			}

			hint := "review it, then restart or delete it from this cell"
			if status.Control != nil && !status.Control.Trusted {
				hint = "the control plane signs it again once it has a quorum: see `colloid cluster control status`"
			}
			alarm(api.AlarmTrustOldSignature.Warning(
				s.Subject+" was signed under an earlier roster, so other cells may ignore it",
				hint).ForWorkload(s.Subject))
		} else if isSpec && s.Epoch == c.trustStore.Epoch && c.trustStore.Retired(s) {
			alarm(api.AlarmTrustOldSignature.Warning(
				s.Subject+" is among the workloads that an operator has declared deleted, so other cells may ignore it",
				"review it, then restart or delete it from this cell").ForWorkload(s.Subject))
		}
	}
}

// refusalAlarm raises at most one alarm, for the first signed change that was ignored or discarded.
func (c *Controller) refusalAlarm(alarm func(api.Alarm)) {
	now := c.host.Now()
	for _, slot := range slices.Sorted(maps.Keys(c.refused)) {
		r := c.refused[slot]
		if !r.alarmDue(now) || c.trustStore.Obsolete(r.Statement) {
			continue
		}
		if !c.fromEarlierPlane(r.Statement) {
			alarm(api.AlarmTrustChangeIgnored.Critical(fmt.Sprintf("ignored a signed change of %s: %v", r.Subject, r.reason),
				hintIgnored))
			return
		}

		// A change from an earlier epoch is lost only if no later revision has replaced it.
		if heads := c.trustStore.Heads[r.Subject]; len(heads) == 0 || heads[0].Stamp < r.Stamp {
			alarm(api.AlarmTrustChangeIgnored.Critical(
				"discarded a change of "+r.Subject+" from an earlier epoch of the control plane",
				hintIgnored))
			return
		}
	}
}

// alarmDue reports whether the refusal has lasted long enough to raise an alarm, and that alarm has not yet expired.
func (r refusal) alarmDue(now clock.Instant) bool {
	age := now.Sub(r.since)
	return r.since != 0 && age > alarmAfter && age < alarmFor
}

// clusterAlarms raises the alarms that every cell derives.
func (c *Controller) clusterAlarms(alarm func(api.Alarm)) {
	if c.bundles.enabled {
		c.memberAlarms(alarm)
	}
	if c.trustStore.Frozen() {
		alarm(api.AlarmTrustFrozen.Warning("the cluster is frozen and admits no new revision",
			"end the freeze with `colloid trust unfreeze`"))
	}

	for m := range c.host.Members() {
		if c.FollowsOtherRoot(m.ID) {
			alarm(api.AlarmTrustOtherRoot.Critical(
				fmt.Sprintf("cell %v follows another root key than most cells, so it gets no new work and "+
					"may run outdated revisions", m.ID),
				"run `colloid cluster apply` or, without a cluster file, `colloid trust pin KEY` on every host").ForCell(m.ID))
		}
		if m.State == schema.Alive && !c.Admitted(m.ID) {
			alarm(api.AlarmTrustNotAdmitted.Warning(
				fmt.Sprintf("cell %v has joined but is not admitted, so it gets no work", m.ID),
				"read its key from `colloid trust show` on that machine and run `colloid trust admit KEY`, or revoke it").
				ForCell(m.ID))
		}
	}
}
