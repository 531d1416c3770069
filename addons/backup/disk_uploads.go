package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"colloid.net/internal/ratelog"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// largeVolume is the size, in bytes, from which a volume's checkpoints are paced, and wait only for those of other large volumes.
const largeVolume = 1 << 30

// urgentMax limits the large changes that are uploaded at once. Each takes a run of restic and two of meshd's streams.
const urgentMax = 3

// uploader saves checkpoints and standalone differences in the background, so that a large volume delays neither its own
// differences nor any other volume's.
type uploader struct {
	mutex   sync.Mutex
	lanes   map[lane]chan struct{} // with an element for each upload that is running
	uploads map[uploadKey]*upload  // until a backup has collected the result
}

// lane is a queue of uploads.
type lane uint8

const (
	laneSmall  lane = iota // the full backups of small volumes
	laneLarge              // those of large ones
	laneUrgent             // large changes
)

// uploadKey identifies an upload. A volume can have two, because a database goes on changing during a checkpoint of many hours.
type uploadKey struct {
	volume   string
	isUrgent bool
}

// upload is the work on one checkpoint or standalone difference.
type upload struct {
	checkpointer           // belongs to the work until it is done
	planned      uint64    // roughly the bytes to store
	captured     time.Time // of the state

	cancel context.CancelFunc
	done   chan struct{}
	err    error
}

func (u *upload) isDone() bool {
	select {
	case <-u.done:
		return true
	default:
		return false
	}
}

// start runs work in a lane, unless the volume has such an upload already. It returns the volume's upload.
func (p *uploader) start(ctx context.Context, c checkpointer, in lane, work func(context.Context, *checkpointer) error) (_ *upload, isNew bool) {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	key := uploadKey{c.volume.Name, in == laneUrgent}
	if u := p.uploads[key]; u != nil {
		return u, false
	}

	if p.uploads == nil {
		p.uploads = map[uploadKey]*upload{}
		p.lanes = map[lane]chan struct{}{
			laneSmall: make(chan struct{}, 1), laneLarge: make(chan struct{}, 1), laneUrgent: make(chan struct{}, urgentMax),
		}
	}

	u := &upload{checkpointer: c, planned: cmp.Or(c.estimate.checkpoint(), c.volume.Bytes), captured: c.volume.Time, done: make(chan struct{})}
	if c.from.in != nil {
		u.planned = c.estimate.difference
	}
	ctx, u.cancel = context.WithCancel(ctx)
	p.uploads[key] = u

	slots := p.lanes[in]
	go func() {
		defer close(u.done)
		defer u.cancel()

		slots <- struct{}{}
		defer func() { <-slots }()
		u.err = work(ctx, &u.checkpointer)
	}()
	return u, true
}

// find returns an upload whose result has not been collected, or nil.
func (p *uploader) find(key uploadKey) *upload {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.uploads[key]
}

// collect removes and returns the uploads that have ended.
func (p *uploader) collect() (ended []*upload) {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	for key, u := range p.uploads {
		if u.isDone() {
			ended = append(ended, u)
			delete(p.uploads, key)
		}
	}
	return ended
}

func (p *uploader) running() []*upload {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(p.uploads)), (*upload).isDone)
}

func (p *uploader) isBusy() bool { return len(p.running()) > 0 }

// stop interrupts all uploads. The next backup resumes them.
func (p *uploader) stop() {
	running := p.running()
	for _, u := range running {
		u.cancel()
	}
	awaitUploads(context.Background(), running)
}

// awaitUploads returns once some uploads have ended, or ctx has.
func awaitUploads(ctx context.Context, uploads []*upload) {
	for _, u := range uploads {
		select {
		case <-u.done:
		case <-ctx.Done():
		}
	}
}

// saveCheckpoint opens a volume's disk, and saves a checkpoint of it. The volume then keeps that snapshot under the given
// destination, so that the next checkpoint can ask what has changed.
func (s source) saveCheckpoint(ctx context.Context, c *checkpointer, destination uint64) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	again := *c
	err := s.saveCheckpointOf(ctx, c, destination, s.openAnyDisk)
	if !errors.Is(err, errSnapshotGone) {
		return err
	}

	// A disk that is too full for one snapshot would lose the next too.
	slog.Warn("the snapshot was deleted during the upload, so the backup reads the present data", "volume", c.volume.Name)
	*c = again
	return s.saveCheckpointOf(ctx, c, destination, s.openPresentDisk)
}

// diskOpener opens a state of a volume, and updates its description if it opens a later one.
type diskOpener func(context.Context, *api.BackupVolume) (*remoteDisk, error)

func (s source) saveCheckpointOf(ctx context.Context, c *checkpointer, destination uint64, open diskOpener) error {
	d, err := open(ctx, &c.volume)
	if err != nil {
		return err
	}
	defer d.close()

	// Without those snapshots, the next checkpoint only has to hash more.
	keep := func(earlier string) {
		if err := d.keep(destination, earlier); err != nil {
			slog.Warn("cannot keep the snapshot of a backup", "volume", c.volume.Name, "error", err)
		}
	}
	keep(cmp.Or(c.from.Content, c.catalog.checkpointState(c.volume.Name).Content))

	c.disk = d
	c.volume.DiskSize = d.size
	if err := c.save(ctx); err != nil {
		return err
	}

	keep("")
	slog.Info("upload complete", "volume", c.volume.Name, "base", c.isBase, "standalone", c.saved == nil, "bytes", c.volume.Added)
	return nil
}

// openAnyDisk opens a state of a volume. If its snapshot is gone, it opens a new one, and on a full disk the present data. It
// updates the description accordingly.
func (s source) openAnyDisk(ctx context.Context, state *api.BackupVolume) (*remoteDisk, error) {
	if snapshot, _ := hex.DecodeString(state.Content); len(snapshot) > 0 {
		if d, err := s.openDisk(ctx, state.Name, snapshot); !errors.Is(err, errSnapshotGone) {
			return d, err
		}
	}

	v, err := s.openVolume(ctx, state.Name)
	if err != nil {
		return nil, err
	}
	defer v.close()

	reply, err := v.call(ctx, &volumepb.Request{Operation: volumepb.Operation_OPERATION_SNAPSHOT, Automatic: true}, nil)
	if err == nil {
		err = describeSnapshot(state, reply)
	}
	if err != nil {
		ratelog.Warn("cannot take a snapshot, so the backup reads the present data", "volume", state.Name, "error", err)
	} else {
		if d, err := s.openDisk(ctx, state.Name, reply.Result.Id); !errors.Is(err, errSnapshotGone) {
			return d, err
		}
	}

	state.Bytes = v.Bytes
	state.Serial = reply.GetLineage().GetLast()
	return s.openPresentDisk(ctx, state)
}

func (s source) openPresentDisk(ctx context.Context, state *api.BackupVolume) (*remoteDisk, error) {
	// No snapshot has this content, so no difference will build on it.
	var content checksum
	rand.Read(content[:])
	state.Time = time.Now().UTC()
	state.Content = hex.EncodeToString(content[:])
	return s.openDisk(ctx, state.Name, nil)
}
