package backup

import (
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

// uploader saves checkpoints in the background, so that a large volume delays neither its own differences nor any other volume's.
type uploader struct {
	small, large sync.Mutex // each is held by the upload that is running

	mutex   sync.Mutex
	uploads map[string]*upload // by volume, until a backup has collected the result
}

// upload is the work on one checkpoint.
type upload struct {
	checkpointer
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

// start runs work for a checkpoint, unless the volume has an upload already. It returns the volume's upload.
func (p *uploader) start(ctx context.Context, c checkpointer, work func(context.Context, *checkpointer) error) (_ *upload, isNew bool) {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	if u := p.uploads[c.volume.Name]; u != nil {
		return u, false
	}

	u := &upload{checkpointer: c, done: make(chan struct{})}
	ctx, u.cancel = context.WithCancel(ctx)
	if p.uploads == nil {
		p.uploads = map[string]*upload{}
	}
	p.uploads[c.volume.Name] = u

	lane := &p.small
	if c.volume.Bytes >= largeVolume {
		lane = &p.large
	}

	go func() {
		defer close(u.done)
		defer u.cancel()

		lane.Lock()
		defer lane.Unlock()
		u.err = work(ctx, &u.checkpointer)
	}()
	return u, true
}

// collect removes and returns the uploads that have ended.
func (p *uploader) collect() (ended []*upload) {
	p.mutex.Lock()
	defer p.mutex.Unlock()

	for name, u := range p.uploads {
		if u.isDone() {
			ended = append(ended, u)
			delete(p.uploads, name)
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

	d, err := s.openAnyDisk(ctx, &c.volume)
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
	keep(c.catalog.checkpointState(c.volume.Name).Content)

	c.disk = d
	c.volume.DiskSize = d.size
	if err := c.save(ctx); err != nil {
		return err
	}

	keep("")
	slog.Info("checkpoint complete", "volume", c.volume.Name, "base", c.isBase, "bytes", c.volume.Added)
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

	// No snapshot has this content, so no difference will build on it.
	var content checksum
	rand.Read(content[:])
	*state = api.BackupVolume{Name: state.Name, Bytes: v.Bytes, Time: time.Now().UTC(), Content: hex.EncodeToString(content[:])}
	return s.openDisk(ctx, state.Name, nil)
}
