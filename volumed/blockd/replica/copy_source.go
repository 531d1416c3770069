package replica

import (
	"time"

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
func (r *Replica) serveCopy(to uint64, request *CopyRequest) error {
	if !r.mayServe(request) || indexOf(r.store.State.Members, to) < 0 || r.members.copiers[to].reading {
		return nil
	}

	reply := &CopyReply{CopyRequest: *request}
	if first, _ := r.store.Bounds(); request.Plan || request.Index+1 < first {
		r.planCopy(reply)
		return r.sendCopy(to, reply, nil)
	}

	bytes, err := r.addEntries(reply)
	if err != nil {
		return err
	}

	size := r.store.Identity().ExtentSize
	var readings []*store.Reading
	for _, extent := range request.Wanted[:max(1, extentsPerReply-bytes/size)] {
		if extent < 0 || extent >= store.SizeMax/size {
			break
		}
		readings = append(readings, r.store.BeginReadExtent(extent))
	}

	r.members.copiers[to] = copier{index: request.Index, asked: r.config.Now(), reading: true}
	r.readInBackground(readings, (*store.Reading).Run, func() error {
		r.members.copiers[to] = copier{index: request.Index, asked: r.config.Now()}
		if !r.mayServe(request) {
			return nil
		}
		return r.sendCopy(to, reply, readings)
	})

	return nil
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

// addEntries adds applied entries to a reply until they fill their share of it, and returns their size.
func (r *Replica) addEntries(reply *CopyReply) (bytes int64, err error) {
	limit := (extentsPerReply - 1) * r.store.Identity().ExtentSize
	for index := reply.Index + 1; index <= r.store.State.Index && bytes < limit; index++ {
		e, err := r.store.Entry(index)
		if err != nil {
			return 0, err
		}

		reply.Entries = append(reply.Entries, operationsOf(e))
		bytes += int64(len(e.Data))
	}

	return bytes, nil
}

// sendCopy completes a reply with the present state and extents, and sends it.
func (r *Replica) sendCopy(to uint64, reply *CopyReply, readings []*store.Reading) error {
	for _, reading := range readings {
		extent, err := r.finishExtent(reading)
		if err != nil {
			return err
		}
		if withheld, err := r.repairs.withholds(extent, to); withheld || err != nil {
			delete(r.members.copiers, to) // slowing the writer would not help this copy
			return err                    // the member asks again
		}

		if store.IsZero(extent.Data) {
			extent.Data = nil
		}
		reply.Extents = append(reply.Extents, extent)
	}

	// Until a leader has applied an entry of its own term, its image may be ahead of its applied index, as after a
	// restart. Only the end of its log is then a safe bound.
	reply.State = r.store.State.Clone()
	_, reply.Newest = r.store.Bounds()
	if r.leading() {
		reply.Newest = reply.State.Index
	}

	r.config.Send(&Message{From: r.id, To: to, Reply: reply})
	return nil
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
