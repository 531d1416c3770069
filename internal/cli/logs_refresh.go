package cli

import (
	"time"

	"colloid.net/ipc/api"
)

// refresh updates the set of followed replicas. It returns true when there is nothing left to follow.
func (f *follower) refresh() bool {
	if f.streams != nil && f.streams.ended() {
		f.say("%s: waiting for the daemon", describeStreamError(f.streams.broken))
		f.disconnect()
	}
	s, err := f.app.dial()
	if err != nil {
		return false // the stream connection will fail too
	}
	defer s.close()
	status, err := s.status(false)
	if err != nil {
		return false
	}
	if f.streams == nil {
		if f.streams, err = dialStreams(s); err != nil {
			return false
		}
		f.say("reconnected to the daemon")
	}
	w := findWorkload(status, f.key)
	if w == nil && status.Cell.Authoritative {
		f.say("%s was deleted", printable(f.key))
		return true
	}
	if w != nil && f.until != nil && f.until(status, w) {
		f.follow, f.said = false, "" // reopen each log to read it to its end
		for _, s := range f.sources {
			if s.held, s.retry = nil, (time.Time{}); s.open {
				f.close(s)
			}
		}
	}
	f.look(status, f.wanted(status))
	return false
}

// wanted returns the replicas to follow.
func (f *follower) wanted(status *api.Status) []replica {
	if f.chain != nil {
		before := f.chain.current
		r, remark := f.chain.next(status)
		if remark != "" {
			f.say("%s", remark)
		}
		if s := f.sources[before]; s != nil && before != f.chain.current && s.open {
			f.close(s)
		}
		if r == nil {
			return nil
		}
		return []replica{*r}
	}
	replicas, err := f.reference.find(status, f.key)
	if err != nil {
		return nil // the cell is not currently a member
	}
	if f.printer.single && len(replicas) > 1 {
		f.say("%s has %d replicas now", f.reference.name(f.key), len(replicas))
		f.printer.single = false
	}
	return replicas
}

// close stops reading a replica.
func (f *follower) close(s *source) {
	s.open = false
	f.printer.finish(s)
	s.remote.Close()
	s.remote = nil // ignore events still in flight
}

// look opens the missing log streams. Streams of removed replicas close by themselves.
func (f *follower) look(status *api.Status, replicas []replica) {
	listed := map[instance]bool{}
	for _, r := range replicas {
		id := r.instance()
		listed[id] = true
		s := f.sources[id]
		if s == nil {
			s = &source{replica: r, host: hostOf(status, r.info.Cell), fresh: f.printer.started}
			if f.sources[id] = s; f.printer.started && f.chain == nil {
				f.say("%s: now on %s", r.name(), s.host)
			}
		}
		s.replica = r
		switch {
		case r.info.State == "unreachable":
			if !s.gone {
				s.gone = true
				f.failed = true
				f.say("%s: cell %s is unreachable", r.name(), s.host)
			}
		case s.gone:
			s.gone = false
			f.say("%s: cell %s is reachable again", r.name(), s.host)
		}
		if !s.open && !s.gone && !time.Now().Before(s.retry) {
			f.open(s)
		}
	}
	for id, s := range f.sources {
		if !listed[id] && !s.open && f.chain == nil { // a chain keeps positions in case a replica returns
			delete(f.sources, id)
		}
	}
}
