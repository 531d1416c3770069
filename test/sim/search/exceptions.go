package search

import (
	"cmp"
	"slices"

	"colloid.net/meshd/cell"
)

// exception is a situation in which Colloid does not keep a promise. It excuses some symptoms of one service, only while the judge
// sees that situation on the hosts, and never a safety rule.
type exception struct {
	// limitation is the beginning of its line in docs/known-limitations.md.
	limitation string
	symptoms   symptom
	applies    func(*judge, *service) bool
}

var exceptions = []exception{
	{"A service that cannot run on its host stays there while", down, (*judge).isHeldBySharedVolume},
	{"A new version of a service with volumes stays", down, (*judge).isUnprovenWhereItCrashes},
	{"A new synchronous volume needs", down, (*judge).lacksHostsForNewVolume},
	{"While a host's runnerd or meshd is down", down | outdated | undrained, (*judge).cannotBeStopped},
	{"A host that starts while no other host answers", down | outdated | undrained, (*judge).bootsAlone},
	{"A release stops if", outdated, (*judge).hasFailedOnBadHost},
}

// findException returns the limitation that explains a symptom of a service, or "".
func (j *judge) findException(s *service, seen symptom) string {
	for _, e := range exceptions {
		if e.symptoms&seen != 0 && e.applies(j, s) {
			return e.limitation
		}
	}

	if seen == down && s.needsDatabase() {
		return j.findException(j.service("db"), down)
	}
	if seen == outdated {
		for _, other := range j.dependenciesOf(s) {
			if limitation := cmp.Or(j.findException(other, outdated), j.findException(other, down)); limitation != "" {
				return limitation
			}
		}
	}
	return ""
}

// crashingOwner returns the host that has mounted a service's volumes, if the service crashes there. Otherwise it returns nil.
func (j *judge) crashingOwner(s *service) *host {
	for _, h := range j.hosts {
		if s.hasVolumes() && h.has("crash-"+s.name) && h.ServesVolume(s.spec.VolumeGroup(s.key, 0)) {
			return h
		}
	}
	return nil
}

func (j *judge) isHeldBySharedVolume(s *service) bool {
	owner := j.crashingOwner(s)
	return owner != nil && slices.ContainsFunc(j.services, func(other *service) bool {
		return other != s && other.spec.Group == s.spec.Group && owner.Serving(other.key) != 0
	})
}

func (j *judge) isUnprovenWhereItCrashes(s *service) bool {
	r := j.records[s]
	return r != nil && j.crashingOwner(s) != nil && s.images[r.lastGood] != s.spec.Image
}

func (j *judge) lacksHostsForNewVolume(s *service) bool {
	hasPartner := func(h *host) bool { return h.storesWrites() && slices.ContainsFunc(j.peersOf(h), (*host).storesWrites) }
	return s.hasVolumes() && j.records[s] == nil && !slices.ContainsFunc(j.hosts, hasPartner)
}

// cannotBeStopped reports whether a service still runs on a host without runnerd or meshd, or another user of its volumes does.
func (j *judge) cannotBeStopped(s *service) bool {
	return slices.ContainsFunc(j.services, func(user *service) bool {
		isInTheWay := user == s || (s.hasVolumes() && user.spec.Group == s.spec.Group)
		runsOn := func(h *host) bool { return (h.has("kill-runnerd") || !h.Up()) && h.Serving(user.key) != 0 }
		return isInTheWay && slices.ContainsFunc(j.hosts, runsOn)
	})
}

// bootsAlone reports whether the host that has the casting vote has heard no other since its meshd started.
func (j *judge) bootsAlone(*service) bool {
	return slices.ContainsFunc(j.hosts, func(h *host) bool {
		return j.isInQuorum(h) && h.Cell().Phase() == cell.Booting && !slices.ContainsFunc(j.peersOf(h), (*host).Up)
	})
}

// hasFailedOnBadHost reports whether the fault of a host has ended a run of the applied revision, before that was good.
func (j *judge) hasFailedOnBadHost(s *service) bool {
	applied := len(s.revisions) - 1
	isGood := j.records[s] != nil && j.records[s].lastGood == applied
	return !isGood && j.struck[s] == s.revisions[applied]
}

// noteFailure remembers that a revision has failed on a host, if that host cannot run the service.
func (j *judge) noteFailure(h *host, key string, revision uint64) {
	if s := j.serviceByKey(key); !h.canStart(s) && revision == s.spec.InstanceDigest() {
		j.struck[s] = revision
	}
}
