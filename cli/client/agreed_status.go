package client

import "colloid.net/ipc/api"

type status = api.Status

// Agreed is a status from which two hosts lead to the same conclusion. Code that chooses from a status what a command signs
// or deletes takes this type, so that it cannot be handed the reply of [Session.Status]. The zero value has no status.
type Agreed struct{ *status }

// Status returns the whole status, or nil. Only the parts that the conclusion covers are confirmed.
func (a Agreed) Status() *api.Status { return a.status }

// AgreeOnStatus is like [AgreeOn] for the hosts' statuses. conclude must cover every field on which the caller's choice
// depends, best by making that choice. With an error, the result is zero.
func AgreeOnStatus(s *Session, subject string, conclude func(candidate Agreed) any) (Agreed, error) {
	ask := func(host *Session) (Agreed, error) {
		reported, err := host.Status()
		return Agreed{reported}, err
	}

	agreed, err := AgreeOn(s, subject, ask, conclude)
	if err != nil {
		return Agreed{}, err
	}
	return agreed, nil
}
