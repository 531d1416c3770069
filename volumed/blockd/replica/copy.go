package replica

import (
	"encoding/json"
	"math"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/volumed/blockd/store"
)

const (
	extentsPerReply = 4
	copyRetry       = 2 * time.Second
)

// CopyRequest asks a leader for the next extents that have changed since a log index.
type CopyRequest struct {
	Term   uint64
	Since  uint64
	Cursor int64 // the first extent to consider
}

// CopyReply answers a CopyRequest.
type CopyReply struct {
	CopyRequest
	State      store.State // the leader's applied state when it read the extents
	Newest     uint64      // no sector of the leader's image was newer than this index
	FirstIndex uint64      // of the leader's log
	Extents    []Extent    // in ascending order; none if the round is complete
}

// Extent is a part of an image.
type Extent struct {
	Number  int64
	Changed uint64 // the index of the last entry that changed it
	Data    []byte // empty if it has only zeros, as after a trim
}

// mixedUnknown is the store's MixedUntil during a copy, and after a restart has interrupted one. No applied index
// reaches it, so the image does not count as complete.
const mixedUnknown = math.MaxUint64

type copyPhase uint8

const (
	marking   copyPhase = iota // a checkpoint records that the image is about to be mixed
	receiving                  // extents arrive
	saving                     // a checkpoint makes them durable
)

// imageCopy is a follower's attempt to catch up with a leader whose log no longer reaches back far enough.
//
// The follower fetches the changed extents in rounds, while the leader keeps writing. After a round, every sector is at
// least as new as the state at which the round began. If the leader still has the entries since then, that state is
// given to Raft as a snapshot, and the log does the rest. Otherwise the next round fetches what has changed since.
type imageCopy struct {
	leader  uint64
	phase   copyPhase
	request CopyRequest
	sent    time.Duration
	base    store.State // the state at which the round began
	seen    uint64      // the leader's applied index in the last reply
	newest  uint64      // no sector is newer than this index

	oldMixedUntil uint64 // the store's MixedUntil before the copy
}

func (c *imageCopy) needsCheckpoint() bool { return c.phase != receiving }

// beginCopy starts to copy the leader's image, unless a copy is already running in this term.
func (r *Replica) beginCopy(leader, term uint64) {
	// The leader's heartbeats bring this replica into its term first.
	if term != r.raft.BasicStatus().GetTerm() || (r.copy != nil && r.copy.request.Term == term) {
		return
	}

	r.cancelCopy()
	r.copy = &imageCopy{leader: leader, request: CopyRequest{Term: term, Since: r.store.State.Index},
		oldMixedUntil: r.store.MixedUntil}
	r.store.MixedUntil = mixedUnknown // the real bound is known only when the copy ends
	if !r.scrub.isFinished() {
		r.scrub.Scrub = Scrub{} // the copy may skip all its remaining entries
	}
}

// cancelCopy ends the copy, if there is one, and records up to which index the image now mixes old and new data. It
// must be called before an entry is applied, since that may put older data into extents already copied.
func (r *Replica) cancelCopy() {
	if c := r.copy; c != nil {
		r.copiedUntil = max(r.copiedUntil, c.newest)
		r.store.MixedUntil = max(c.oldMixedUntil, r.copiedUntil)
		r.copy = nil
	}
}

func (r *Replica) requestExtents() {
	r.copy.sent = r.config.Now()
	r.config.Send(&Message{From: r.id, To: r.copy.leader, Request: new(r.copy.request)})
}

// retryCopy repeats a request that got no reply, and cancels the copy of an earlier term.
func (r *Replica) retryCopy() {
	switch c := r.copy; {
	case c == nil:
	case c.request.Term != r.raft.BasicStatus().GetTerm():
		r.cancelCopy()
	case c.phase == receiving && r.config.Now()-c.sent >= copyRetry:
		r.requestExtents()
	}
}

// continueCopy is called when the checkpoint that the copy was waiting for is durable. After the first it asks for
// extents, and after the second it gives Raft the snapshot that ends the copy.
func (r *Replica) continueCopy() error {
	c := r.copy
	if c.phase == marking {
		c.phase = receiving
		r.requestExtents()
		return nil
	}

	if c.oldMixedUntil == mixedUnknown {
		// A restart interrupted an earlier copy, whose bound is lost. That copy brought only committed writes, and a
		// leader has all of those, so c.newest bounds them too. cancelCopy takes the greater of the two fields.
		c.oldMixedUntil = 0
	}

	r.cancelCopy() // also ends a finished copy, and sets the MixedUntil that the snapshot carries
	data, err := json.Marshal(store.Snapshot{State: c.base, MixedUntil: r.store.MixedUntil})
	if err != nil {
		return err
	}

	metadata := &pb.SnapshotMetadata{Index: new(c.base.Index), Term: new(c.base.Term), ConfState: c.base.ConfState()}
	return r.raft.Step(&pb.Message{Type: pb.MsgSnap.Enum(), From: new(c.leader), To: new(r.id), Term: new(c.request.Term),
		Snapshot: &pb.Snapshot{Metadata: metadata, Data: data}})
}

// serveCopy answers a member's request for extents, if this replica leads in the request's term.
func (r *Replica) serveCopy(to uint64, request *CopyRequest) error {
	state := &r.store.State

	// A new leader must answer too, because it may need this follower to commit its first entry.
	isCurrent := r.isLeader() && request.Term == r.raft.BasicStatus().GetTerm()
	if !isCurrent || request.Cursor < 0 || indexOf(state.Members, to) < 0 {
		return nil
	}

	reply := &CopyReply{CopyRequest: *request, State: state.Clone()}

	// Until a leader has applied an entry of its own term, its image may be ahead of its applied index, as after a
	// restart. Only the end of its log is then a safe bound.
	reply.FirstIndex, reply.Newest = r.store.Bounds()
	if r.leading() {
		reply.Newest = state.Index
	}

	size := r.store.Identity().ExtentSize
	for cursor := request.Cursor; len(reply.Extents) < extentsPerReply; {
		number, changed := r.store.NextChange(cursor, request.Since)
		if changed == 0 || number*size >= state.Size {
			break
		}

		extent := Extent{Number: number, Changed: changed, Data: make([]byte, min(size, state.Size-number*size))}
		if err := r.store.ReadImage(extent.Data, number*size); err != nil {
			return err
		}
		if store.IsZero(extent.Data) {
			extent.Data = nil
		}

		reply.Extents = append(reply.Extents, extent)
		cursor = number + 1
	}

	r.config.Send(&Message{From: r.id, To: to, Reply: reply})
	return nil
}

// receiveCopy writes the extents of a reply to the image, and then asks for more or finishes the copy.
func (r *Replica) receiveCopy(from uint64, reply *CopyReply) error {
	c := r.copy
	isWaiting := c != nil && c.phase == receiving
	if !isWaiting || from != c.leader || reply.CopyRequest != c.request {
		return nil
	}

	// A delayed reply to an earlier copy can match the request, but hold data from before this round.
	if reply.State.Index < max(c.seen, c.request.Since) {
		return nil
	}
	if err := reply.State.Validate(); err != nil {
		return err
	}
	if c.request.Cursor == 0 { // the first reply of a round
		c.base = reply.State
	}

	c.seen = reply.State.Index
	c.newest = max(c.newest, reply.Newest)
	size := r.store.Identity().ExtentSize
	for _, extent := range reply.Extents {
		if extent.Number < c.request.Cursor || extent.Number >= store.SizeMax/size || int64(len(extent.Data)) > size {
			return errMalformed
		}
		if len(extent.Data) == 0 {
			extent.Data = make([]byte, max(0, min(size, reply.State.Size-extent.Number*size)))
		}
		if err := r.store.WriteImage(extent.Data, extent.Number*size, extent.Changed); err != nil {
			return err
		}

		c.request.Cursor = extent.Number + 1
	}

	switch {
	case len(reply.Extents) > 0:
		// The round continues.
	case c.base.Index+1 >= reply.FirstIndex:
		// The round is complete, and the leader's log has all entries since it began.
		c.phase = saving
		return nil
	default:
		// The log has moved on too far, so another round fetches the changes since this one began.
		c.request.Since = c.base.Index
		c.request.Cursor = 0
	}

	r.requestExtents()
	return nil
}
