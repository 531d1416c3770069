package api

// Alarms about signatures, revocations and the control plane.
var (
	AlarmControlBundleStale = defineAlarm("control-bundle-stale",
		"No bundle has arrived from the control plane for too long.",
		"Restore its quorum; see `colloid cluster control status`.")

	AlarmControlHold = defineAlarm("control-hold",
		"A cell holds or stops its work because of a stale bundle or a skewed clock.",
		"Check its clock, the leader's clock and `trust.policy`.")

	AlarmControlMemberChanged = defineAlarm("control-member-changed",
		"A member of the control plane has a new key or address.",
		"Add it again with `colloid cluster control add`.")

	AlarmControlMemberDown = defineAlarm("control-member-down",
		"A member of the control plane is down or cannot work.",
		"Read controld's log on that host, and check `controld.policy`.")

	AlarmControlMemberRevoked = defineAlarm("control-member-revoked",
		"A revoked cell is still a member of the control plane, and can sign.",
		"Run `colloid cluster control remove`, or `colloid cluster control restore` after a compromise.")

	AlarmControlMirrorFailing = defineAlarm("control-mirror-failing",
		"A member cannot update its PostgreSQL mirror.",
		"Check the database and `controld.policy`. The mirror catches up by itself.")

	AlarmControlOutboxStuck = defineAlarm("control-outbox-stuck",
		"A cell cannot deliver its observations to the control plane.",
		"See `colloid cluster control status`.")

	AlarmTrustChangeIgnored = defineAlarm("trust-change-ignored",
		"A signed change was ignored or discarded.",
		"Make the change again with a current key, or find out who made it.")

	AlarmTrustChangeUnsigned = defineAlarm("trust-change-unsigned",
		"An unsigned change was ignored in a cluster that requires signatures.",
		"Make the change again with a key, or find out who made it.")

	AlarmTrustForgery = defineAlarm("trust-forgery",
		"A member has sent a forged record.",
		"Find the compromised machine, and run `colloid cells revoke`.")

	AlarmTrustFrozen = defineAlarm("trust-frozen",
		"The cluster is frozen and admits no new revision.",
		"End the freeze with `colloid trust unfreeze`.")

	AlarmTrustNoRoster = defineAlarm("trust-no-roster",
		"The cluster has no roster signed by the root key that this host has pinned.",
		"Join the right cluster, or correct `trust.policy`.")

	AlarmTrustNotAdmitted = defineAlarm("trust-not-admitted",
		"A cell has joined, but gets no work until an admin admits it.",
		"Run `colloid trust admit`, or revoke the cell.")

	AlarmTrustOldSignature = defineAlarm("trust-old-signature",
		"A workload was signed under an earlier roster, or this cell has missed its deletion.",
		"Review it, and restart or delete it.")

	AlarmTrustOtherRoot = defineAlarm("trust-other-root",
		"A cell follows another root key than most cells.",
		"Run `colloid cluster apply` or, without a cluster file, `colloid trust pin` with the same key on every host.")

	AlarmTrustRevocationRefused = defineAlarm("trust-revocation-refused",
		"A cell refuses a revocation, so it is sent nothing.",
		"Revoke the side that you do not trust, and join its machines again.")

	AlarmTrustRevocationUnsigned = defineAlarm("trust-revocation-unsigned",
		"A revocation that no current admin has signed was ignored.",
		"Repeat it as an admin, or revoke its author.")

	AlarmTrustUnpinned = defineAlarm("trust-unpinned",
		"A host has not pinned the cluster's current root key.",
		"Run `colloid trust pin` there.")
)
