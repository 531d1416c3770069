package daemon

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"colloid.net/ipc/attach"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/daemon/pump"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
)

const (
	// blobPullsMax limits concurrent blob fetches from peers. Further blobs come from the registry.
	blobPullsMax = 4
	// holdersMax is the number of peers tried per blob before falling back to the registry.
	holdersMax = 3
	// loadersMax limits the further cells that are asked in case the image was loaded there.
	loadersMax = 8
	// holderTimeout is how long a peer has to report whether it has a blob.
	holderTimeout = 2500 * time.Millisecond
	// silentTTL is how long a peer is skipped after a timeout. It is shorter than the delay before a failed prefetch is
	// repeated, which must ask every peer again. silentMax limits the skip list.
	silentTTL = 20 * time.Second
	silentMax = 64
	avoidMax  = 64
	// blobName replaces the workload name in blob streams, so that relays do not learn it.
	blobName = "blob"
)

// blobPulls tracks the image blobs being fetched from peers for runnerd. It is owned by the reactor goroutine.
type blobPulls struct {
	found  map[[32]byte]bool // images of which a peer has supplied a blob
	daemon *Daemon
	pulls  map[*blobPull]struct{}
	silent map[wire.CellID]clock.Instant // peers to skip, with expiry
	// holders is Cell.Holders.
	holders func(image [32]byte, avoid func(wire.CellID) bool, most int) []wire.CellID
}

// blobPull tries peers in turn until one has the blob, then copies it to a descriptor from runnerd. The fetcher
// verifies the digest.
type blobPull struct {
	image    [32]byte
	owner    *blobPulls
	number   uint64 // runnerd's request number
	request  []byte // encoded request frame
	holders  []wire.CellID
	why      string // why the last peer failed
	alone    bool   // there was no peer to try
	busy     bool   // a later request may succeed
	stream   *stream.Stream
	head     []byte // partial response
	accepted bool
	cancel   func() // cancels the descriptor request
	timer    *time.Timer
	over     bool

	pump *pump.Pump // nil until runnerd has passed the descriptor
}

var errBadBlobRequest = errors.New("blob request without a number, image or digest")

// wanted starts fetching a blob that runnerd requested.
func (b *blobPulls) wanted(w *runnerpb.BlobRequest) error {
	validDigests := len(w.Image) == 32 && len(w.Digest) == 32
	withinLimits := len(w.Avoid) <= avoidMax && w.Offset <= 1<<62
	if w.Number == 0 || !validDigests || !withinLimits {
		return errBadBlobRequest
	}

	p := &blobPull{owner: b, number: w.Number, image: [32]byte(w.Image)}
	if len(b.pulls) >= blobPullsMax {
		p.busy = true
		p.none(fmt.Sprintf("%d blobs are already being fetched from other hosts", blobPullsMax))
		return nil
	}

	payload, err := (&attach.Request{Blob: hex.EncodeToString(w.Digest), Offset: int64(w.Offset)}).Encode()
	if err != nil {
		return err
	}

	p.request = attach.Append(nil, attach.KindRequest, payload)
	now := b.daemon.reactor.Now()
	skip := func(id wire.CellID) bool {
		return slices.Contains(w.Avoid, uint64(id)) || b.silent[id] > now || slices.Contains(p.holders, id)
	}

	// No registry has a pushed image, so a cell with a copy is asked even if it has failed before, though after the others.
	// That may be this cell, whose runnerd has the copy but has not unpacked it.
	var lastResort []wire.CellID
	for _, id := range b.daemon.assembly.Images.Holders(p.image) {
		switch {
		case skip(id):
			lastResort = append(lastResort, id)
		case id == b.daemon.cell.Self():
			p.holders = slices.Insert(p.holders, 0, id)
		default:
			p.holders = append(p.holders, id)
		}
	}
	rand.Shuffle(len(lastResort), func(i, j int) { lastResort[i], lastResort[j] = lastResort[j], lastResort[i] })

	p.holders = slices.Concat(p.holders, b.holders(p.image, skip, holdersMax), lastResort)

	p.why, p.alone = "no host is known to have the blob", len(p.holders) == 0
	// Search further only for the first blob of an image, unless a peer turned out to have that one.
	if b.found[p.image] || bytes.Equal(w.Image, w.Digest) {
		p.holders = append(p.holders, b.daemon.assembly.Orchestrator.Loaders(p.image, skip, loadersMax)...)
	}

	// The copies of an image are published some time after its push. Until then, any cell that is not asked may be the
	// only one that has it.
	if len(b.daemon.assembly.Images.Holders(p.image)) == 0 {
		hasFailed := func(id wire.CellID) bool { return slices.Contains(w.Avoid, uint64(id)) || b.silent[id] > now }
		p.busy = b.daemon.assembly.Orchestrator.SkipsLoader(hasFailed)
	}

	b.pulls[p] = struct{}{}
	p.next()
	return nil
}

// helperGone cancels all pulls.
func (b *blobPulls) helperGone() {
	for p := range b.pulls {
		p.finish(stream.ReasonCanceled)
	}
}

// remember adds an unresponsive peer to the skip list.
func (b *blobPulls) remember(id wire.CellID) {
	now := b.daemon.reactor.Now()
	if len(b.silent) >= silentMax {
		clear(b.silent) // at worst these peers time out again
	}
	b.silent[id] = now.Add(silentTTL)
}

// next requests the blob from the next peer.
func (p *blobPull) next() {
	p.stopTimer()
	p.stream, p.head = nil, nil
	if len(p.holders) == 0 {
		p.none(p.why)
		p.finish(stream.ReasonCanceled)
		return
	}

	holder := p.holders[0]
	p.holders = p.holders[1:]
	d := p.owner.daemon
	opened, err := d.cell.Streams().Open(holder, wire.StreamBlob, []byte(blobName), nil, p)
	if err != nil {
		p.why = err.Error()
		p.busy = true
		p.none(p.why)
		p.finish(stream.ReasonCanceled)
		return
	}

	p.stream = opened
	if n, err := opened.Write(p.request); err != nil || n != len(p.request) {
		p.busy = true
		p.giveUp(holder.String() + " is currently unavailable")
		return
	}

	opened.CloseWrite()
	p.timer = time.AfterFunc(holderTimeout, func() {
		d.inbox.post(func() {
			if p.stream == opened && !p.accepted && !p.over {
				p.busy = true
				p.owner.remember(holder)
				p.giveUp(holder.String() + " does not answer")
			}
		})
	})
}

// giveUp abandons the current peer and tries the next.
func (p *blobPull) giveUp(why string) {
	p.why = why
	asked := p.stream
	p.stream = nil
	asked.Reset(stream.ReasonCanceled)
	p.next()
}

// none reports to runnerd that no peer has the blob.
func (p *blobPull) none(reason string) {
	// If this is lost, runnerd times out.
	p.owner.daemon.runner.Send(&runnerpb.Command{Body: &runnerpb.Command_NoBlob{NoBlob: &runnerpb.NoBlob{
		Request: p.number, Reason: reason, Alone: p.alone, Busy: p.busy,
		Pushed: len(p.owner.daemon.assembly.Images.Holders(p.image)) > 0,
	}}})
}

// Accepted implements stream.Endpoint.
func (p *blobPull) Accepted(*stream.Stream) {}

// Readable implements stream.Endpoint.
func (p *blobPull) Readable(s *stream.Stream) {
	switch {
	case p.over || s != p.stream:
	case p.accepted:
		p.pump.Readable()
	default:
		p.readAnswer()
	}
}

// readAnswer reads the response frame, leaving the blob data in the stream.
func (p *blobPull) readAnswer() {
	for piece := p.stream.Peek(); piece != nil; piece = p.stream.Peek() {
		had := len(p.head)
		p.head = append(p.head, piece...)
		kind, payload, size, err := attach.Decode(p.head)
		switch {
		case err != nil, size == 0 && len(p.head) > attach.HeaderSize+attach.PayloadMax:
			p.owner.remember(p.stream.Peer())
			p.giveUp(fmt.Sprintf("%v sent a malformed response", p.stream.Peer()))
			return
		case size == 0:
			p.stream.Discard(len(piece))
			continue
		case kind == attach.KindFailed:
			p.giveUp(fmt.Sprintf("%v: %.200q", p.stream.Peer(), payload))
			return
		case kind != attach.KindAccepted:
			p.owner.remember(p.stream.Peer())
			p.giveUp(fmt.Sprintf("%v sent unexpected frame type %d", p.stream.Peer(), kind))
			return
		}

		p.stream.Discard(size - had)
		p.head = nil
		p.connect()
		return
	}

	if p.stream.End() {
		p.giveUp(fmt.Sprintf("%v closed the stream without a response", p.stream.Peer()))
	}
}

// connect requests the destination descriptor from runnerd.
func (p *blobPull) connect() {
	p.accepted = true
	if p.owner.found == nil || len(p.owner.found) >= silentMax {
		p.owner.found = map[[32]byte]bool{}
	}

	p.owner.found[p.image] = true
	p.stopTimer()
	d := p.owner.daemon
	sink := &runnerpb.BlobSink{Request: p.number, Cell: uint64(p.stream.Peer())}
	p.cancel = d.runner.Attach(&runnerpb.Attach{What: &runnerpb.Attach_BlobSink{BlobSink: sink}}, p.carry)
}

// carry starts copying the stream to file.
func (p *blobPull) carry(file *os.File, err error) {
	if err != nil {
		p.finish(stream.ReasonCanceled)
		return
	}

	// The fetcher sends nothing, and closes its end once it has the blob or has given up.
	p.pump, err = pump.Start(p.stream, file, p.owner.daemon.inbox.post, func() { p.finish(stream.ReasonCanceled) })
	if err != nil {
		p.finish(stream.ReasonFailed)
	}
}

// Writable implements stream.Endpoint. The request always fits in the send buffer.
func (p *blobPull) Writable(*stream.Stream) { p.pump.Writable() }

// Closed implements stream.Endpoint.
func (p *blobPull) Closed(s *stream.Stream, reason stream.Reason) {
	switch {
	case p.over || s != p.stream:
	case !p.accepted:
		p.busy = p.busy || reason == stream.ReasonBusy || reason == stream.ReasonTimeout || reason == stream.ReasonSyncing
		p.why = fmt.Sprintf("%v: %v", s.Peer(), reason)
		p.next()
	case reason != stream.ReasonNone:
		p.finish(reason) // the fetcher detects the truncation
	}
}

func (p *blobPull) stopTimer() {
	if p.timer != nil {
		p.timer.Stop()
		p.timer = nil
	}
}

// finish releases the pull's resources. It is idempotent.
func (p *blobPull) finish(reason stream.Reason) {
	if p.over {
		return
	}

	p.over = true
	delete(p.owner.pulls, p)
	p.stopTimer()
	if p.cancel != nil {
		p.cancel()
	}
	if p.stream != nil {
		p.stream.Reset(reason)
	}

	p.pump.Close()
}
