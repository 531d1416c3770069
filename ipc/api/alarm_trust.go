package api

// Alarms about signatures, revocations and the control plane.
var (
	AlarmControlBundleStale = defineAlarm("control-bundle-stale",
		"The control plane has not sent its signed list of workloads, the bundle, for too long.",
		"Bring a majority of the control plane's members back.")

	AlarmControlHold = defineAlarm("control-hold",
		"A host has paused deployments or stopped its workloads, because its bundle is old or its clock is wrong.",
		"Check that the host can reach the control plane, and that its clock agrees with the leader's clock.")

	AlarmControlMemberChanged = defineAlarm("control-member-changed",
		"A member of the control plane has a new key or address.",
		"If you made that change, accept it with `colloid cluster control add`.")

	AlarmControlMemberDown = defineAlarm("control-member-down",
		"A member of the control plane is down or cannot work.",
		"Fix the cause that the alarm names, or read the log of `colloid-controld` on that host.")

	AlarmControlMemberRevoked = defineAlarm("control-member-revoked",
		"A revoked host is still a member of the control plane, and can still sign workloads.",
		"Run `colloid cluster control rm`. If the host was compromised, run `colloid cluster control restore` instead.")

	AlarmControlMirrorFailing = defineAlarm("control-mirror-failing",
		"A member of the control plane cannot update its PostgreSQL mirror.",
		"Check the database, and its address in `controld.policy`. The mirror then catches up by itself.")

	AlarmControlOutboxStuck = defineAlarm("control-outbox-stuck",
		"A host cannot deliver its observations to the control plane's audit ledger.",
		"Check that the host can reach a majority of the control plane's members.")

	AlarmTrustChangeIgnored = defineAlarm("trust-change-ignored",
		"A host has ignored a signed change, for example because its key is no longer trusted.",
		"If an operator made the change, make it again with a current key. Otherwise a host or a key is compromised.")

	AlarmTrustChangeUnsigned = defineAlarm("trust-change-unsigned",
		"A host has ignored an unsigned change, because the cluster requires signatures.",
		"If an operator made the change, make it again with a key. Otherwise a host is compromised.")

	AlarmTrustForgery = defineAlarm("trust-forgery",
		"A host has sent a forged record.",
		"Find the compromised host, and expel it with `colloid cells revoke`.")

	AlarmTrustFrozen = defineAlarm("trust-frozen",
		"An operator has frozen the cluster, so deployments are paused.",
		"To allow deployments again, run `colloid trust unfreeze`.")

	AlarmTrustNoRoster = defineAlarm("trust-no-roster",
		"The root key that a host trusts has not signed the cluster's list of operators. Deployments are paused on that host.",
		"Correct the root key in the host's `trust.policy`, or join the cluster that has this key.")

	AlarmTrustNotAdmitted = defineAlarm("trust-not-admitted",
		"A host has joined, but gets no work until an admin admits it.",
		"If the host is yours, run `colloid trust admit`. Otherwise revoke the host.")

	AlarmTrustOldSignature = defineAlarm("trust-old-signature",
		"A workload was signed before the list of operators changed, or a host has missed the workload's deletion.",
		"Review the workload. Then restart it to sign it again, or delete it.")

	AlarmTrustOtherRoot = defineAlarm("trust-other-root",
		"A host trusts another root key than most hosts, so it gets no new work.",
		"Run `colloid cluster apply`. If you have no cluster file, run `colloid trust pin` with the same key on every host.")

	AlarmTrustRevocationRefused = defineAlarm("trust-revocation-refused",
		"Two hosts disagree about a revocation, and no longer talk to each other.",
		"On a host that you trust, revoke the other host. Then let that host join again.")

	AlarmTrustRevocationUnsigned = defineAlarm("trust-revocation-unsigned",
		"A host has ignored a revocation, because no current admin has signed it.",
		"If an admin made the revocation, repeat it. Otherwise revoke the host that sent it.")

	AlarmTrustUnpinned = defineAlarm("trust-unpinned",
		"A host's `trust.policy` does not name the cluster's current root key.",
		"Run `colloid trust pin` on that host.")
)
