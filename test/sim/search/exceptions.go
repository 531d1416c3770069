package search

import "slices"

// exception is a situation in which Colloid does not keep a promise. It excuses one service, and never a safety rule.
type exception struct {
	// limitation is the beginning of its line in docs/known-limitations.md.
	limitation string
	applies    func(*judge, *service, symptom) bool
}

var exceptions = []exception{
	{"A service that cannot run on its host stays there while", (*judge).isHeldBySharedVolume},
	{"A release that meets a host which cannot run it", (*judge).isReleasedOnBadHost},
	{"A volume leaves a slow or full disk only", (*judge).isHeldOnBadDisk},
	{"A new synchronous volume waits", (*judge).awaitsNewVolume},
}

// findException returns the limitation that explains a problem, or "".
func (j *judge) findException(p problem) string {
	for _, e := range exceptions {
		sharesFate := p.service.needsDatabase() && e.applies(j, j.service("db"), p.symptom)
		if sharesFate || e.applies(j, p.service, p.symptom) {
			return e.limitation
		}
	}
	return ""
}

// hasEvent reports whether the case has an event with one of the verbs.
func (j *judge) hasEvent(verbs ...string) bool {
	return slices.ContainsFunc(j.events, func(e Event) bool { return slices.Contains(verbs, e.Verb) })
}

func (j *judge) isHeldBySharedVolume(s *service, _ symptom) bool {
	isShared := s.hasVolumes() && slices.ContainsFunc(j.services, func(other *service) bool {
		return other != s && other.spec.Group == s.spec.Group
	})
	return isShared && j.hasEvent("crash-"+s.name)
}

// isReleasedOnBadHost lets a service end as after a bad release: on the old version, or down if it has volumes.
func (j *judge) isReleasedOnBadHost(s *service, seen symptom) bool {
	if !j.hasEvent("cannot-launch", "full-disk", "crash-db", "crash-web") {
		return false
	}

	hasNewVersion := s.spec.Image != s.image || s == j.spare
	return seen == outdated || (seen == down && s.hasVolumes() && hasNewVersion)
}

func (j *judge) isHeldOnBadDisk(s *service, _ symptom) bool {
	faults := slices.DeleteFunc(slices.Clone(j.events), func(e Event) bool {
		return !slices.Contains([]string{"slow-disk", "full-disk", "power-cut", "reboot", "outage", "cut-link"}, e.Verb)
	})
	isElsewhere := func(e Event) bool { return e.Host != faults[0].Host || e.Verb == "cut-link" }
	return s.hasVolumes() && j.hasEvent("slow-disk", "full-disk") && slices.ContainsFunc(faults, isElsewhere)
}

func (j *judge) awaitsNewVolume(s *service, _ symptom) bool {
	isMissing := func(h *host) bool { return !h.storesWrites() || h.has("cut-link") }
	return s == j.spare && j.records[s] == nil && slices.ContainsFunc(j.hosts, isMissing)
}
