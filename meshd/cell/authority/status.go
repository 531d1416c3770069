package authority

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/store/schema"
)

const (
	// alarmAfter gives the roster that authorizes a statement time to arrive.
	alarmAfter = 10 * time.Second
	// alarmFor limits the alarm about an ignored change, because the change itself cannot be deleted.
	alarmFor = time.Hour

	hintIgnored = "If an operator made this change, make it again. " +
		"Otherwise a host or a key is compromised: remove it with `colloid cells revoke` or `colloid trust remove`."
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
				"Repair /etc/colloid/trust.policy on that host. Running workloads are not affected.").ForItem("trust"))
		}
		return
	}

	switch l := c.trustStore; {
	case c.pinError != nil:
		alarm(api.AlarmPolicyInvalid.Critical(c.pinError.Error(),
			"Repair /etc/colloid/trust.policy on that host. "+
				"Workloads that the host has already verified keep running.").ForItem("trust"))
	case l.Epoch == 0:
		alarm(api.AlarmTrustNoRoster.Critical(
			fmt.Sprintf("deployments are paused on this host: it trusts the root key %.16s, "+
				"which has not signed the cluster's list of operators", l.Root),
			"Correct the root key in the host's trust.policy, or join the cluster that has this key. Verified workloads keep running."))
	case l.Pinned != l.Root:
		alarm(api.AlarmTrustUnpinned.Warning("this host has not pinned the cluster's current root key",
			"On that host, run `colloid trust pin KEY` with the key that `colloid trust init` or `colloid trust rotate-root` printed."))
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
					s.Subject+" was signed by a key that has been removed, so other hosts may not know this workload",
					"Delete the workload with `"+cmdline.Format("colloid delete %s", s.Subject)+
						"`. If the workload is genuine, apply it from its file instead.").
					ForWorkload(s.Subject).Everywhere())
				continue
			}

			hint := "Review the workload. Then restart it from this host to sign it again, or delete it."
			if status.Control != nil && !status.Control.Trusted {
				hint = "Bring a majority of the control plane's members back. The control plane then signs the workload again."
			}
			alarm(api.AlarmTrustOldSignature.Warning(
				s.Subject+" was signed before the list of operators changed, so other hosts may ignore this workload",
				hint).ForWorkload(s.Subject))
		} else if isSpec && s.Epoch == c.trustStore.Epoch && c.trustStore.Retired(s) {
			alarm(api.AlarmTrustOldSignature.Warning(
				s.Subject+" is among the workloads that an operator has declared deleted, so other hosts may ignore it",
				"Review the workload. Then restart it from this host to sign it again, or delete it.").ForWorkload(s.Subject))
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
		if !r.isUndone && !c.fromEarlierPlane(r.Statement) {
			alarm(api.AlarmTrustChangeIgnored.Critical(fmt.Sprintf("ignored a signed change of %s: %v", r.Subject, r.reason),
				hintIgnored))
			return
		}

		// A change from an earlier epoch is lost only if no later revision has replaced it.
		if !slices.ContainsFunc(c.trustStore.Heads[r.Subject], func(head *trust.Statement) bool { return head.Stamp >= r.Stamp }) {
			alarm(api.AlarmTrustChangeIgnored.Critical(
				"discarded a change of "+r.Subject+" that was made while the operators or the control plane changed",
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
		alarm(api.AlarmTrustFrozen.Warning("the cluster is frozen, so deployments are paused",
			"To allow deployments again, run `colloid trust unfreeze`."))
	}

	for m := range c.host.Members() {
		if c.FollowsOtherRoot(m.ID) {
			alarm(api.AlarmTrustOtherRoot.Critical(
				fmt.Sprintf("%v trusts another root key than most hosts, so it gets no new work and may run outdated versions", m.ID),
				"Run `colloid cluster apply`. "+
					"If you have no cluster file, run `colloid trust pin KEY` with the same key on every host.").ForCell(m.ID))
		}
		if m.State == schema.Alive && !c.Admitted(m.ID) {
			alarm(api.AlarmTrustNotAdmitted.Warning(
				fmt.Sprintf("%v has joined but is not admitted, so it gets no work", m.ID),
				"If the host is yours, get its key with `colloid trust show` on that host, and run `colloid trust admit KEY`. "+
					"Otherwise revoke the host.").
				ForCell(m.ID))
		}
	}
}
