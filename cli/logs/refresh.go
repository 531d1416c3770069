package logs

import (
	"maps"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

// refresh updates the set of followed replicas. It returns true when there is nothing left to follow.
func (f *Follower) refresh() bool {
	if f.streams != nil && f.streams.Ended() {
		f.say("%s: waiting for the daemon", client.WithHostNames(f.status, client.DescribeStreamError(f.streams.Broken)))
		f.disconnect()
	}

	s, err := f.app.Dial()
	if err != nil {
		return false // the stream connection will fail too
	}
	defer s.Close()

	status, err := s.Status()
	if err != nil {
		return false
	}

	if f.streams == nil {
		f.streams, err = client.DialStreams(s)
		if err != nil {
			return false
		}
		f.say("reconnected to the daemon")
	}

	f.addNewWorkloads(s, status)
	exists := slices.ContainsFunc(f.keys, func(key string) bool { return client.FindWorkload(status, key) != nil })
	if !exists && status.Cell.Authoritative {
		f.say("%s was deleted", f.name)
		return true
	}

	f.look(status, f.wanted(status))

	// The last lines get one more interval to arrive.
	hadExited := f.haveExited
	f.haveExited = !slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool {
		isOver := w.State == api.WorkloadEnded || w.State == api.WorkloadFailed || (w.Replicas == 0 && len(w.Instances) == 0)
		isOver = isOver && w.Project != "" && !w.Restoring // as under Docker Compose
		return !isOver && slices.Contains(f.keys, w.Key)
	})
	return hadExited && f.haveExited && f.allPresent()
}

// addNewWorkloads follows the services that a selected project has gained since the command began.
func (f *Follower) addNewWorkloads(s *client.Session, status *api.Status) {
	var deployed []string
	for _, w := range status.Workloads {
		deployed = append(deployed, w.Key)
	}
	if f.chain != nil || slices.Equal(deployed, f.deployed) {
		return
	}

	keys, err := s.Select(f.Names)
	if err != nil {
		return // a named workload was deleted, or the next refresh reaches the host
	}

	f.deployed = deployed
	f.keys = append(f.keys, keys...)
	slices.Sort(f.keys)
	f.keys = slices.Compact(f.keys)
}

// wanted returns the replicas to follow.
func (f *Follower) wanted(status *api.Status) []client.Replica {
	if f.chain != nil {
		before := f.chain.current.Instance()
		r, remark := f.chain.next(status)
		if remark != "" {
			f.say("%s", remark)
		}
		if s := f.sources[before]; s != nil && before != f.chain.current.Instance() && s.open {
			f.close(s)
		}
		if r == nil {
			return nil
		}

		return []client.Replica{*r}
	}

	replicas, err := f.find(status)
	if err != nil {
		return nil // the cell is not currently a member
	}
	if f.printer.single && len(replicas) > 1 {
		f.say("%s has %d replicas now", f.Reference.Name(replicas[0].Key), len(replicas))
		f.printer.single = false
	}

	return replicas
}

// close stops reading a replica.
func (f *Follower) close(s *source) {
	s.open = false
	f.printer.finish(s)
	s.remote.Close()
	s.remote = nil // ignore events still in flight
}

// look opens the missing log streams. Streams of removed replicas close by themselves.
func (f *Follower) look(status *api.Status, replicas []client.Replica) {
	f.status = status
	f.noteHosts(replicas)

	listed := map[client.Instance]bool{}
	for _, r := range replicas {
		id := r.Instance()
		listed[id] = true
		s := f.sources[id]
		if s == nil {
			s = &source{replica: r, host: client.HostOf(status, r.Info.Cell), fresh: f.printer.started}
			f.sources[id] = s
			if f.printer.started && f.chain == nil && !r.IsUnreachable() {
				f.say("%s: now on %s", r.Name(), s.host)
			}
		}

		s.replica = r
		if !s.open && !r.IsUnreachable() && !time.Now().Before(s.retry) {
			f.open(s)
		}
	}

	for id, s := range f.sources {
		if !listed[id] && !s.open && f.chain == nil { // a chain keeps positions in case a replica returns
			delete(f.sources, id)
		}
	}
}

// noteHosts reports, once for each host, that the lines of its replicas have stopped arriving, or arrive again.
func (f *Follower) noteHosts(replicas []client.Replica) {
	for _, cell := range f.status.Cells {
		isHere := func(r client.Replica) bool { return r.Info.Cell == cell.ID }
		isLost := func(r client.Replica) bool { return isHere(r) && r.IsUnreachable() }
		hasStream := func(s *source) bool { return isHere(s.replica) && !s.retained }

		// A suspected host is still asked, but a reader who follows its log should not wait for a verdict.
		isFollowed := f.Follow && slices.ContainsFunc(slices.Collect(maps.Values(f.sources)), hasStream)
		isSilent := cell.State != api.MemberAlive && cell.State != api.MemberLeaving
		isUnreachable := slices.ContainsFunc(replicas, isLost) || (isFollowed && isSilent)
		switch {
		case isUnreachable && !f.unreachable[cell.ID]:
			f.unreachable[cell.ID], f.failed = true, true
			f.say("%s is unreachable", client.HostOf(f.status, cell.ID))
		case !isUnreachable && f.unreachable[cell.ID] && cell.State == api.MemberAlive:
			delete(f.unreachable, cell.ID)
			if slices.ContainsFunc(replicas, isHere) {
				f.say("%s is reachable again", client.HostOf(f.status, cell.ID))
			}
		}
	}
}
