package volumes

import (
	"archive/tar"
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/filetree"
	"colloid.net/ipc/volumepb"
)

// A pass sends a directory to a volume's owner, except for the files that the owner has cached from earlier passes. An early pass
// runs while the directory is in use, and only adds to that cache. The last pass needs a directory that stands still, and creates
// the volume. An interrupted pass of either kind leaves its whole files in the cache.

const (
	// earlyPassesMax limits the passes that catch up with the changes during the previous one.
	earlyPassesMax = 3
	// shortPass is the size of an early pass during which too little has changed to be worth another.
	shortPass = 64 << 20

	sendBufferSize = 256 << 10
)

// settleTime is how long a file must have been unchanged to be cached. Tests shorten it.
var settleTime = time.Minute

// pass is one transfer of a tree.
type pass struct {
	*localTree
	keys   []filetree.Version // of each entry
	cached map[volumepb.CacheKey]bool

	sent, total byteCounter // of content
}

func (t *localTree) newPass() *pass {
	return &pass{localTree: t, keys: t.data.Versions(t.entries, time.Now().Add(-settleTime)), cached: map[volumepb.CacheKey]bool{}}
}

// keyOf returns the key of an entry, and reports whether it has one.
func (p *pass) keyOf(entry int) (volumepb.CacheKey, bool) {
	return volumepb.CacheKey(p.keys[entry]), p.keys[entry] != filetree.Version{}
}

// offer returns the keys of the files that may be cached.
func (p *pass) offer() (keys []volumepb.CacheKey) {
	for i := range p.keys {
		if key, ok := p.keyOf(i); ok {
			keys = append(keys, key)
		}
	}
	return keys
}

// reused returns the bytes of the files that the owner has cached.
func (p *pass) reused() (size uint64) {
	for i, e := range p.entries {
		if key, ok := p.keyOf(i); ok && p.cached[key] {
			size += uint64(e.Info.Size())
		}
	}
	return size
}

// writeEarly writes an archive with the files that the owner should cache and lacks, in the directory top.
func (p *pass) writeEarly(to io.Writer, top string) error {
	var missing []int
	for i, e := range p.entries {
		if key, ok := p.keyOf(i); ok && !p.cached[key] {
			missing = append(missing, i)
			p.total.Add(uint64(e.Info.Size()))
		}
	}

	archive := tar.NewWriter(to)
	for _, i := range missing {
		if err := p.writeEarlyFile(archive, top, i); err != nil {
			return err
		}
	}
	return archive.Close()
}

// writeEarlyFile ignores changes. A file that changes while it is read gets another key, so nothing asks for what is sent here.
func (p *pass) writeEarlyFile(archive *tar.Writer, top string, entry int) error {
	e := p.entries[entry]
	file, err := p.data.Open(e)
	if filetree.IsGone(err) {
		return nil
	}
	if err != nil {
		return err
	}
	defer file.Close()

	hasChanged := func() bool {
		info, err := file.Stat()
		return err == nil && !filetree.ChangeTime(info).Equal(filetree.ChangeTime(e.Info))
	}
	if hasChanged() {
		return nil
	}

	key, _ := p.keyOf(entry)
	header := &tar.Header{Name: fmt.Sprint(top, "/", entry), Mode: 0o600, Size: e.Info.Size(),
		PAXRecords: map[string]string{volumepb.RecordCacheKey: key.String()}}
	if err := archive.WriteHeader(header); err != nil {
		return fmt.Errorf("send %q: %w", e.Name, err)
	}

	content := io.MultiWriter(archive, &p.sent)
	copied, err := p.copyN(content, file, header.Size)
	if errors.Is(err, filetree.ErrChanged) && hasChanged() {
		_, err = p.copyN(content, zeros{}, header.Size-copied)
	}
	return err
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

// sendPass sends a request of OPERATION_FILL. It calls write for the archive once the owner has listed its cached files.
func (c *Client) sendPass(request *volumepb.Request, label string, p *pass, write func(io.Writer) error) (*volumepb.Reply, error) {
	progress := c.app.NewProgress(label, 0)
	defer progress.Clear()

	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()

	// The owner's list is confined to the offer, so that a compromised host cannot fill this machine's memory.
	offer := p.offer()
	for _, key := range offer {
		p.cached[key] = false
	}
	noteCached := func(key volumepb.CacheKey) {
		if _, isOffered := p.cached[key]; isOffered {
			p.cached[key] = true
		}
	}

	listed := make(chan struct{})
	send := func(conn *volumepb.Conn) error {
		if err := conn.SendKeys(offer); err != nil {
			return err
		}

		select {
		case <-listed:
		case <-ctx.Done():
			return ctx.Err()
		}

		buffer := bufio.NewWriterSize(conn, sendBufferSize)
		err := write(buffer)
		return cmp.Or(err, buffer.Flush()) // the owner also caches the files before an error
	}

	var isListed bool
	return c.exchange(request, send, func(r *volumepb.Reply) error {
		progress.Show(p.sent.Load(), p.total.Load())
		if isListed {
			return nil
		}

		err := r.EachKey(noteCached)
		isListed = r.KeysDone
		if isListed {
			if reused := p.reused(); reused > 0 && !request.Early {
				c.app.Talk("volume %s already has %s from an earlier copy", request.Volume, volumeSize(reused))
			}
			close(listed)
		}
		return err
	})
}

// CopyEarly sends most files of the pending volumes while their directories are still in use, so that FillRemaining has little left
// to send. It creates no volume. The workloads of a synchronous group are stopped meanwhile.
func (f *Filler) CopyEarly(ctx context.Context, s *client.Session) error {
	for _, fill := range f.Pending {
		if fill.IsMissing() || !fill.IsUsed {
			continue
		}

		c := &Client{ctx: ctx, app: f.App, session: s, timeout: f.Timeout, isEarly: true}
		if err := c.awaitGroup(fill.Group); err != nil {
			return err
		}
		if err := c.fill(fill); err != nil {
			return fmt.Errorf("copy %s to volume %s: %w", fill.Directory, fill.Volume, err)
		}
	}
	return nil
}

// awaitGroup selects a group once its owner answers.
func (c *Client) awaitGroup(group string) error {
	began := time.Now()
	var obstacle error
	err := c.session.Await(c.ctx, func() (_ bool, err error) {
		c.status, err = c.session.Status()
		if err != nil {
			return false, err
		}

		_, obstacle = c.listVolumes(group)
		if obstacle != nil && c.timeout > 0 && time.Since(began) > c.timeout {
			return false, client.ErrTimeout
		}
		return obstacle == nil, nil
	})
	if errors.Is(err, client.ErrTimeout) {
		return fmt.Errorf("volume %s cannot be filled yet: %w", group, obstacle)
	}
	return err
}

// copyEarly makes the early passes for one volume. Each lists the directory anew.
func (c *Client) copyEarly(f *Fill, data *filetree.Data) error {
	for range earlyPassesMax {
		tree, err := listData(data)
		if err != nil {
			return err
		}

		p := tree.newPass()
		if len(p.offer()) == 0 {
			return nil
		}

		request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_FILL, Volume: f.Volume, Early: true}
		if _, err := c.sendPass(request, "copying "+f.Directory, p, func(to io.Writer) error { return p.writeEarly(to, f.Volume) }); err != nil {
			return err
		}

		sent := p.sent.Load()
		if sent > 0 {
			c.app.Talk("copied %s of %s to volume %s in advance", volumeSize(sent), f.Directory, f.Volume)
		}
		if sent < shortPass {
			return nil
		}
	}
	return nil
}
