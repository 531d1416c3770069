package replica

import (
	"slices"
	"time"

	"colloid.net/volumed/blockd/store"
)

// Nobody can be elected in place of a volume's only member, so its workloads get long leases. Those are safe because the
// member lets no other replica vote until the last of them has ended.

const (
	// loneAfter is how long a leader must have been alone. A new volume finds its other members sooner, and so does not wait.
	loneAfter = 10 * time.Second
	// A long lease is renewed at each multiple of longLeaseInterval, and lasts for longLeaseTime from then.
	longLeaseInterval = 10 * time.Second
	longLeaseTime     = 30 * time.Second
)

// loneState is a leader's record of its long leases.
type loneState struct {
	since time.Duration // when it was first seen to be alone, or 0 if it is not
	lease time.Duration // see Replica.LongLease
	bound time.Duration // no long lease of this process or an earlier one ends later; 0 if there is none
}

// LongLease returns the time until which the workloads of a volume's only member may run, or 0 if only Lease applies. Unlike
// Lease, it does not show that the replica works.
func (r *Replica) LongLease() time.Duration { return r.lone.lease }

// extendLease follows a majority's answer to a heartbeat that was sent at the given time.
func (r *Replica) extendLease(sent time.Duration) {
	r.lease = max(r.lease, sent+leaseTime)

	l := &r.lone
	switch {
	case !r.leading():
		// The members that it knows may be out of date.
	case !r.isLoneVoter():
		*l = loneState{} // the second voter has waited for the bound
	case !r.isAlone():
		*l = loneState{bound: l.bound}
	case l.since == 0:
		l.since = sent
	case sent-l.since >= loneAfter:
		l.lease = sent.Truncate(longLeaseInterval) + longLeaseTime
		l.bound = max(l.bound, l.lease)
	}
}

// isAlone reports whether the volume neither has nor wants another member, not even a learner.
func (r *Replica) isAlone() bool {
	isOther := func(m store.Member) bool { return m.Replica != r.id }
	return !slices.ContainsFunc(r.store.State.Members, isOther) && !slices.ContainsFunc(r.members.wanted, isOther)
}

// inheritLongLease assumes that the previous process has just given a long lease, if it can have been the last leader. It has
// then voted for itself, or has gone on to a term without a leader. A new or recovered replica has done neither.
func (r *Replica) inheritLongLease() {
	status := r.raft.BasicStatus()
	if status.GetVote() == r.id || status.GetTerm() > r.store.State.Term {
		r.lone.bound = r.now() + longLeaseTime
	}
}

// mayAddSecondVoter reports whether all long leases have ended, by the same margin by which a promise outlasts a short one.
func (r *Replica) mayAddSecondVoter() bool {
	return r.lone.bound == 0 || r.now() >= r.lone.bound+promiseTime-leaseTime
}
