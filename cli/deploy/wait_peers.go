package deploy

import (
	"colloid.net/cli/client"
	"colloid.net/internal/workload"
)

// findDoubter asks other hosts whether the workloads serve, because a compromised one could report a success that is not true.
// It returns nil if one confirms that, or if none can tell. Otherwise it returns the first that contradicts.
func (w *waiter) findDoubter() (doubter *client.Session, err error) {
	isSigned, err := w.session.RequiresSignatures()
	if err != nil || !isSigned {
		return nil, err
	}

	for host := range w.session.Peers() {
		serves, canTell := w.servesAccordingTo(host)
		if serves {
			return nil, nil
		}
		if canTell && doubter == nil {
			doubter = host
		}
	}
	return doubter, nil
}

func (w *waiter) servesAccordingTo(host *client.Session) (serves, canTell bool) {
	peers, err := host.CatchUp()
	if err != nil || !peers.Confirms() {
		return false, false
	}

	status, err := host.Status()
	if err != nil || status.Cell.Isolated != "" {
		return false, false
	}

	for _, key := range w.keys {
		now := client.FindWorkload(status, key)
		if now == nil {
			return false, true
		}

		serves := isComplete(now) && !isUnhealthy(now)
		if w.awaits(now) && !serves {
			return false, true
		}

		own := w.release[key]
		if own == nil {
			continue
		}

		stored, _, err := storedSpec(host, key)
		if err != nil || !workload.SameRevision(own, stored) || findObstacle(status, now).text != "" {
			return false, true
		}
	}
	return true, true
}
