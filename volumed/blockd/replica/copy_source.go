package replica

import (
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/volumed/blockd/store"
)

// copier is a leader's knowledge of a member that copies its image.
type copier struct {
	index   uint64 // the member needs the entries after this one
	asked   time.Duration
	reading bool // the extents for a reply are being read
}

// mayServe reports whether this replica leads in a request's term, and is no older than the image of the requester. A new
// leader must answer too, because it may need this follower to commit its first entry.
func (r *Replica) mayServe(request *CopyRequest) bool {
	return r.isLeader() && request.Term == r.raft.BasicStatus().GetTerm() && request.Index <= r.store.State.Index
}

// serveCopy answers a member's request.
func (r *Replica) serveCopy(to uint64, request *CopyRequest) {
	if !r.mayServe(request) || indexOf(r.store.State.Members, to) < 0 || r.members.copiers[to].reading {
		return
	}

	reply := &CopyReply{CopyRequest: *request}
	if first, _ := r.store.Bounds(); request.Plan || request.Index+1 < first {
		r.planCopy(reply)
		r.sendCopy(to, reply)
		return
	}

	stubs, bytes := r.entriesAfter(request.Index)
	reading := r.store.BeginLogRead(stubs)
	r.members.copiers[to] = copier{index: request.Index, asked: r.config.Now(), reading: true}
	r.inBackground(reading.Run, func() error {
		entries, err := reading.Finish()
		if err != nil && err != raft.ErrCompacted { // without the entries, the member's next request gets a plan
			return err
		}

		for _, e := range entries {
			reply.Entries = append(reply.Entries, operationsOf(e))
		}

		count := max(1, extentsPerReply-bytes/r.store.Identity().ExtentSize)
		r.serveExtents(to, reply, request.Wanted[:count])
		return nil
	})
}

// serveExtents adds extents to a reply, and sends it.
func (r *Replica) serveExtents(to uint64, reply *CopyReply, wanted []int64) {
	var readings []*store.Reading
	for _, extent := range wanted {
		if extent < 0 || extent >= store.SizeMax/r.store.Identity().ExtentSize {
			break
		}
		readings = append(readings, r.store.BeginReadExtent(extent))
	}

	r.readInBackground(readings, (*store.Reading).Run, func() error {
		r.members.copiers[to] = copier{index: reply.Index, asked: r.config.Now()}
		if !r.mayServe(&reply.CopyRequest) {
			return nil
		}

		for _, reading := range readings {
			extent := r.inspect(reading)
			withheld, err := r.repairs.withholds(extent, to)
			if withheld || err != nil {
				delete(r.members.copiers, to) // slowing the writer would not help this copy
				return err                    // the member asks again
			}

			if store.IsZero(extent.Data) && !hasBadSectors(extent) {
				extent.Data = nil
			}
			reply.Extents = append(reply.Extents, extent)
		}

		r.sendCopy(to, reply)
		return nil
	})
}

// planCopy lists the extents that the requester has to fetch.
func (r *Replica) planCopy(reply *CopyReply) {
	reply.IsPlan = true
	for next := int64(0); ; {
		extent, changed := r.store.NextChange(next, reply.Since)
		if changed == 0 {
			return
		}

		if extent >= reply.Cursor || changed > reply.Index {
			reply.Changed.add(extent)
		}
		next = extent + 1
	}
}

// entriesAfter returns the stubs of as many applied entries as fill their share of a reply, and their size.
func (r *Replica) entriesAfter(index uint64) (stubs []*pb.Entry, bytes int64) {
	limit := (extentsPerReply - 1) * r.store.Identity().ExtentSize
	for next := index + 1; next <= r.store.State.Index && bytes < limit; next++ {
		stub := r.store.Stub(next)
		stubs = append(stubs, stub)
		bytes += int64(len(stub.Data))
	}
	return stubs, bytes
}

// sendCopy completes a reply with the present state, and sends it.
func (r *Replica) sendCopy(to uint64, reply *CopyReply) {
	// Until a leader has applied an entry of its own term, its image may be ahead of its applied index, as after a
	// restart. Only the end of its log is then a safe bound.
	reply.State = r.store.State.Clone()
	_, reply.Newest = r.store.Bounds()
	if r.leading() {
		reply.Newest = reply.State.Index
	}

	r.config.Send(&Message{From: r.id, To: to, Reply: reply})
}

// outrunsCopy reports whether the writer must wait, because a running copy is in danger of losing its place in the log.
// A member that stops asking holds nothing up.
func (r *Replica) outrunsCopy() bool {
	for _, c := range r.members.copiers {
		isRunning := r.config.Now()-c.asked < copyHold
		if isRunning && r.store.BytesAfter(c.index) > r.store.Identity().LogSize/2 {
			return true
		}
	}
	return false
}
