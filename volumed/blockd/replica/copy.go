package replica

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/volumed/blockd/store"
)

const (
	// extentsPerReply sets the size of a reply. Log entries may take the place of all extents but one.
	extentsPerReply = 4
	// A request is repeated after twice the last round trip, within these limits. On a slow link, each needless repetition
	// would put another reply in front of the next.
	copyRetry    = 2 * time.Second
	copyRetryMax = 16 * time.Second
)

// CopyRequest asks a leader for the entries after Index, and for some extents.
type CopyRequest struct {
	Term  uint64
	Began time.Duration // tells this copy from earlier ones
	Index uint64

	// Plan asks instead which extents have changed: since Index for those before Cursor, and since Since for the others.
	Plan   bool
	Cursor int64
	Since  uint64

	Wanted  [extentsPerReply]int64 // numbers of extents; -1 fills the rest
	Missing int64                  // how many extents the requester still has to fetch
}

// CopyReply answers a CopyRequest.
type CopyReply struct {
	CopyRequest
	State  store.State // the leader's applied state
	Newest uint64      // no sector of the leader's image was newer than this index

	// IsPlan is set if the request asked for a plan, or for entries that have left the log. Changed then stands in for all
	// entries up to State.Index, together with Discarded, which has the changed extents that now take no space.
	IsPlan    bool
	Changed   extentSet
	Discarded extentSet

	Entries [][]byte // the operations of each entry, from the one after Index on
	Extents []Extent // the first ones of Wanted
}

// Extent is a part of an image.
type Extent struct {
	Number  int64
	Changed uint64 // the index of the last entry that changed it
	// IsDiscarded is set if it takes no space on the sender.
	IsDiscarded bool
	Data        []byte  // empty if it has only zeros
	Bad         []int64 // the offsets in the device of the sectors that the sender does not have intact
	// Checksums holds the checksums that the sender has stored for those sectors, by offset.
	Checksums map[int64]uint32
}

// mixedUnknown is the store's MixedUntil during a copy, and after a restart has interrupted one. No applied index
// reaches it, so the image does not count as complete.
const mixedUnknown = math.MaxUint64

type copyPhase uint8

const (
	marking   copyPhase = iota // a checkpoint records that the image is about to be mixed, or lets the disk catch up
	receiving                  // extents arrive
	saving                     // a checkpoint makes them durable
)

// imageCopy is a follower's attempt to catch up with a leader whose log no longer reaches back far enough.
//
// The follower learns which extents have changed, and fetches each of them once, as DRBD's resynchronization does. Every
// reply also brings the entries that the leader has applied meanwhile, so no sector outside the missing extents is older
// than request.Index. All of this happens outside Raft: the follower keeps its vote and its old log until it has synced
// the whole pass, and only then gives Raft a snapshot.
type imageCopy struct {
	leader    uint64
	phase     copyPhase
	request   CopyRequest
	sent      time.Duration // when the request was last sent
	asked     time.Duration // and when first
	roundTrip time.Duration // of the previous one
	missing   extentSet
	base      *store.State // the leader's state when the last extent arrived, or nil before that
	newest    uint64       // no sector is newer than this index
	unsaved   int64        // bytes written since the last checkpoint began

	oldMixedUntil uint64 // the store's MixedUntil before the copy
}

func (c *imageCopy) needsCheckpoint() bool { return c.phase != receiving }

// beginCopy starts to copy the leader's image, unless a copy is already running in this term. The leader has applied
// the log at least up to the given index.
func (r *Replica) beginCopy(leader, term, applied uint64) error {
	// The leader's heartbeats bring this replica into its term first.
	if term != r.raft.BasicStatus().GetTerm() || (r.copy != nil && r.copy.request.Term == term) {
		return nil
	}

	r.cancelCopy()
	r.repairs.suspend()
	if !r.scrub.isFinished() {
		r.scrub.Scrub = Scrub{} // the copy may skip all its remaining entries
	}

	// An interrupted copy continues. A new leader may have older data than the previous one had sent.
	since := r.store.State.Index
	progress := &r.store.Copied
	progress.Index = max(since, min(progress.Index, applied))

	r.copy = &imageCopy{leader: leader, oldMixedUntil: r.store.MixedUntil}
	r.copy.request = CopyRequest{Term: term, Began: r.now(), Plan: true, Index: progress.Index, Cursor: progress.Cursor, Since: since}
	r.store.MixedUntil = mixedUnknown // the real bound is known only when the copy ends

	// The previous process may have applied more of the log than it recorded, and so have put old data into extents that
	// count as copied.
	size := r.store.Identity().ExtentSize
	return visitUnapplied(r.store, func(o operation) error {
		end := min(o.offset+o.length, progress.Cursor*size)
		for extent := o.offset / size; o.changesImage() && extent*size < end; extent++ {
			if o.kind == opWrite || r.store.Changed(extent) != 0 { // a trim can cover the whole unused device
				r.copy.missing.add(extent)
			}
		}
		return nil
	})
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

// requestExtents sends the present request, or repeats it.
func (r *Replica) requestExtents() {
	r.copy.sent = r.now()
	r.copy.asked = cmp.Or(r.copy.asked, r.copy.sent)
	r.post(&Message{From: r.id, To: r.copy.leader, Request: new(r.copy.request)})
}

// retryCopy repeats a request that got no reply, and cancels the copy of an earlier term.
func (r *Replica) retryCopy() {
	switch c := r.copy; {
	case c == nil:
	case c.request.Term != r.raft.BasicStatus().GetTerm():
		r.cancelCopy()
	case c.phase == receiving && r.now()-c.sent >= max(copyRetry, min(2*c.roundTrip, copyRetryMax)):
		r.requestExtents()
	}
}

// lacksBound reports whether a restart has interrupted a copy, and no other has begun. None will if the log suffices.
func (r *Replica) lacksBound() bool { return r.copy == nil && r.store.MixedUntil == mixedUnknown }

// askForBound asks the leader for an empty plan, whose Newest bounds whatever an interrupted copy has brought. The image
// would otherwise count as incomplete until the next election.
func (r *Replica) askForBound() {
	if !r.lacksBound() || r.isLeader() || !r.hearsLeader() {
		return
	}

	status := r.raft.BasicStatus()
	if r.boundRequest.Term != status.GetTerm() {
		r.boundRequest = CopyRequest{Term: status.GetTerm(), Began: r.now(), Plan: true, Since: math.MaxUint64}
	}
	r.post(&Message{From: r.id, To: status.Lead, Request: new(r.boundRequest)})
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
	data, err := json.Marshal(store.Snapshot{State: *c.base, MixedUntil: r.store.MixedUntil})
	if err != nil {
		return fmt.Errorf("encode the state of the copy: %w", err)
	}

	metadata := &pb.SnapshotMetadata{Index: new(c.base.Index), Term: new(c.base.Term), ConfState: c.base.ConfState()}
	return r.raft.Step(&pb.Message{Type: pb.MsgSnap.Enum(), From: new(c.leader), To: new(r.id), Term: new(c.request.Term),
		Snapshot: &pb.Snapshot{Metadata: metadata, Data: data}})
}

// awaitsReply reports whether a reply answers the last request of the running copy.
func (r *Replica) awaitsReply(from uint64, reply *CopyReply) bool {
	c := r.copy
	isWaiting := c != nil && c.phase == receiving && from == c.leader
	return isWaiting && reply.CopyRequest == c.request && reply.State.Index >= c.request.Index
}

func (r *Replica) receiveCopy(from uint64, reply *CopyReply) error {
	if r.lacksBound() && reply.Plan && reply.CopyRequest == r.boundRequest {
		r.store.MixedUntil = max(reply.Newest, r.copiedUntil)
		return nil
	}
	if !r.awaitsReply(from, reply) {
		return nil
	}
	if err := reply.State.Validate(); err != nil {
		return err
	}

	extentsMax := store.SizeMax / r.store.Identity().ExtentSize
	if int64(len(reply.Changed)) > extentsMax/extentsPerSetPage {
		return errMalformed
	}

	for i, extent := range reply.Extents {
		if i >= extentsPerReply || extent.Number < 0 || extent.Number != reply.Wanted[i] {
			return errMalformed
		}
	}

	hasOldData := r.store.State.Index > 0
	if hasOldData && slices.ContainsFunc(reply.Extents, hasBadSectors) {
		r.salvage(from, reply)
		return nil
	}

	return r.acceptReply(reply)
}

// acceptReply writes a reply to the image, and then asks for more or finishes the copy.
func (r *Replica) acceptReply(reply *CopyReply) error {
	c := r.copy
	c.roundTrip = r.now() - c.asked
	c.asked = 0
	c.newest = max(c.newest, reply.Newest)
	if reply.IsPlan {
		discardFirst(r.store, reply)
		c.addPlan(reply)
	} else if err := r.writeReply(reply); err != nil {
		return err
	}

	isFetched := c.chooseExtents()
	r.store.Copied = store.CopyProgress{Cursor: c.request.Cursor, Index: c.request.Index}
	if isFetched && c.base == nil {
		c.base = &reply.State
	}

	switch {
	case isFetched && c.request.Index >= c.base.Index:
		c.phase = saving
	case c.unsaved >= r.store.Identity().LogSize/2 || r.isBacklogged():
		// The last checkpoint must be short, or the leader's log would wrap during it.
		c.phase = marking
	default:
		r.requestExtents()
	}

	return nil
}

// discardFirst frees the extents of a plan that are gone, so that the copy never needs more space than its result.
func discardFirst(s *store.Store, plan *CopyReply) {
	for extent := range plan.Discarded.from(0) {
		if extent*s.Identity().ExtentSize >= store.SizeMax {
			return
		}
		s.Discard(extent, plan.Newest) // a new leader's table can be ahead of its applied index
	}
}

// addPlan skips to the leader's state, at the price of fetching the extents that have changed until then.
func (c *imageCopy) addPlan(reply *CopyReply) {
	for extent := range reply.Changed.from(0) {
		c.missing.add(extent)
	}

	c.base = nil
	c.request.Plan = false
	c.request.Cursor = 0
	c.request.Index = reply.State.Index
}

// chooseExtents puts the first missing extents into the request. It reports whether none is left.
func (c *imageCopy) chooseExtents() (done bool) {
	request := &c.request
	request.Since = request.Index // a further plan need not repeat the missing extents
	request.Missing = c.missing.count()
	for i := range request.Wanted {
		request.Wanted[i] = -1
	}

	count := 0
	for extent := range c.missing.from(request.Cursor) {
		request.Wanted[count] = extent
		count++
		if count == extentsPerReply {
			break
		}
	}

	if count == 0 {
		request.Cursor = c.missing.end()
		return true
	}

	request.Cursor = request.Wanted[0]
	return false
}

// writeReply writes the entries and then the extents of a reply to the image.
func (r *Replica) writeReply(reply *CopyReply) error {
	c := r.copy
	if c.request.Plan {
		return errMalformed
	}

	for _, operations := range reply.Entries {
		c.request.Index++
		c.unsaved += unpackedLength(operations)
		err := decodeOperations(operations, func(o operation) error {
			if !o.changesImage() {
				return nil // the snapshot brings the rest of the state
			}
			return o.applyTo(r.store, reply.State.End(), c.request.Index)
		})
		if err != nil {
			return err
		}
	}

	for _, extent := range reply.Extents {
		if err := r.writeExtent(extent, reply.State.End()); err != nil {
			return err
		}
		c.missing.remove(extent.Number)
	}

	return nil
}

func (r *Replica) writeExtent(extent Extent, deviceSize int64) error {
	if extent.IsDiscarded {
		r.store.Discard(extent.Number, extent.Changed)
		return nil
	}

	size := r.store.Identity().ExtentSize
	offset := extent.Number * size
	length := max(0, min(size, deviceSize-offset))
	if len(extent.Data) == 0 {
		extent.Data = make([]byte, length)
	}
	if int64(len(extent.Data)) > length || int64(len(extent.Bad)) > size/store.SectorSize {
		return errMalformed
	}

	r.noteBad(extent.Number, extent.Bad) // a third replica may have them
	r.copy.unsaved += length
	return r.store.WriteImage(extent.Data, offset, extent.Changed, extent.Bad...)
}
