package replica

import (
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/volumed/blockd/store"
)

// copySource is the part of a replica that serves copies while it leads.
type copySource struct {
	*Replica
	copiers map[uint64]copier // by member
}

// copier is a leader's knowledge of a member that copies its image.
type copier struct {
	index   uint64 // the member needs the entries after this one
	missing int64  // and so many extents
	asked   time.Duration
	reading bool // the extents for a reply are being read
}

// mayServe reports whether this replica leads in a request's term, and is no older than the image of the requester. A new
// leader must answer too, because it may need this follower to commit its first entry.
func (s *copySource) mayServe(request *CopyRequest) bool {
	return s.isLeader() && request.Term == s.raft.BasicStatus().GetTerm() && request.Index <= s.store.State.Index
}

// serveCopy answers a member's request.
func (s *copySource) serveCopy(to uint64, request *CopyRequest) {
	if !s.mayServe(request) || indexOf(s.store.State.Members, to) < 0 || s.copiers[to].reading {
		return
	}

	reply := &CopyReply{CopyRequest: *request}
	if first, _ := s.store.Bounds(); request.Plan || request.Index+1 < first {
		s.planCopy(reply)
		s.sendCopy(to, reply)
		return
	}

	stubs, bytes := s.entriesAfter(request.Index)
	reading := s.store.BeginLogRead(stubs)
	s.copiers[to] = copier{index: request.Index, missing: request.Missing, asked: s.now(), reading: true}
	s.inBackground(reading.Run, func() error {
		entries, err := reading.Finish()
		if err != nil && err != raft.ErrCompacted { // without the entries, the member's next request gets a plan
			return err
		}

		for _, e := range entries {
			reply.Entries = append(reply.Entries, operationsOf(e))
		}

		count := max(1, extentsPerReply-bytes/s.store.Identity().ExtentSize)
		s.serveExtents(to, reply, request.Wanted[:count])
		return nil
	})
}

// serveExtents adds extents to a reply, and sends it.
func (s *copySource) serveExtents(to uint64, reply *CopyReply, wanted []int64) {
	var readings []*store.Reading
	for _, extent := range wanted {
		if extent < 0 || extent >= store.SizeMax/s.store.Identity().ExtentSize {
			break
		}
		readings = append(readings, s.store.BeginReadExtent(extent))
	}

	s.readInBackground(readings, (*store.Reading).Run, func() error {
		s.copiers[to] = copier{index: reply.Index, missing: reply.Missing, asked: s.now()}
		if !s.mayServe(&reply.CopyRequest) {
			return nil
		}

		for _, reading := range readings {
			extent := s.inspect(reading)
			withheld, err := s.repairs.withholds(extent, to)
			if withheld || err != nil {
				return err // the member asks again
			}

			if store.IsZero(extent.Data) && !hasBadSectors(extent) {
				extent.Data = nil
			}
			reply.Extents = append(reply.Extents, extent)
		}

		s.sendCopy(to, reply)
		return nil
	})
}

// planCopy lists the extents that the requester has to fetch.
func (s *copySource) planCopy(reply *CopyReply) {
	reply.IsPlan = true
	for next := int64(0); ; {
		extent, changed := s.store.NextChange(next, reply.Since)
		if changed == 0 {
			return
		}

		switch {
		case extent < reply.Cursor && changed <= reply.Index:
		case s.store.IsAllocated(extent):
			reply.Changed.add(extent)
		default:
			reply.Discarded.add(extent)
		}
		next = extent + 1
	}
}

// entriesAfter returns the stubs of as many applied entries as fill their share of a reply, and their size.
func (s *copySource) entriesAfter(index uint64) (stubs []*pb.Entry, bytes int64) {
	limit := (extentsPerReply - 1) * s.store.Identity().ExtentSize
	for next := index + 1; next <= s.store.State.Index && bytes < limit; next++ {
		stub := s.store.Stub(next)
		stubs = append(stubs, stub)
		bytes += int64(len(stub.Data))
	}
	return stubs, bytes
}

// sendCopy completes a reply with the present state, and sends it.
func (s *copySource) sendCopy(to uint64, reply *CopyReply) {
	// Until a leader has applied an entry of its own term, its image may be ahead of its applied index, as after a
	// restart. Only the end of its log is then a safe bound.
	reply.State = s.store.State.Clone()
	_, reply.Newest = s.store.Bounds()
	if s.leading() {
		reply.Newest = reply.State.Index
	}

	if s.post(&Message{From: s.id, To: to, Reply: reply}) {
		s.pacer.noteSent(to, reply.size())
	}
}
