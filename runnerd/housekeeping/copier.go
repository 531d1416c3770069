package housekeeping

import (
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/image"
)

// Copies of pushed images are checked at copiesInterval. After a failure, the delay grows to that from copiesRetry.
const (
	copiesInterval = time.Minute
	copiesRetry    = time.Second
)

// Copier keeps the copies of pushed images that meshd asks for. It works on a goroutine of its own.
type Copier struct {
	host    Host
	images  *image.Client
	list    atomic.Pointer[runnerpb.KeepImages] // nil until meshd has sent one
	gaveWay atomic.Pointer[time.Time]           // when remove was last called, or nil
	changed chan struct{}
}

// StartCopier returns a copier that works until quit is closed.
func StartCopier(host Host, images *image.Client, quit <-chan struct{}) *Copier {
	c := &Copier{host: host, images: images, changed: make(chan struct{}, 1)}

	ctx, cancel := context.WithCancel(context.Background())
	host.Go(func() { c.loop(ctx) })
	go func() {
		<-quit
		cancel()
	}()
	return c
}

// Receive takes in a new list. It returns an error if the list is malformed.
func (c *Copier) Receive(list *runnerpb.KeepImages) error {
	isMalformed := func(i *runnerpb.KeepImage) bool { return len(i.GetDigest()) != sha256.Size }
	if len(list.GetImages()) > runnerpb.KeepImagesMax || slices.ContainsFunc(list.GetImages(), isMalformed) {
		return errors.New("malformed list of images to keep")
	}

	c.list.Store(list)
	c.Wake()
	return nil
}

// Wake makes the copier check the images now.
func (c *Copier) Wake() {
	select {
	case c.changed <- struct{}{}:
	default:
	}
}

func (c *Copier) loop(ctx context.Context) {
	copies := c.images.Copies()
	delay, retry := copiesInterval, copiesRetry
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.changed:
		case <-time.After(delay):
		}

		list := c.list.Load()
		if list == nil || c.update(ctx, copies, list) {
			delay, retry = copiesInterval, copiesRetry
		} else {
			delay, retry = retry, min(2*retry, copiesInterval)
		}
	}
}

// update makes the copies match a list, and reports whether it has succeeded.
func (c *Copier) update(ctx context.Context, copies *image.Copies, list *runnerpb.KeepImages) bool {
	// A copy that gave way returns only once there is much more space, so that it is not fetched again and again.
	space := c.images.Space()
	isRoomy := int64(space.Free) >= 2*diskbudget.Caches.Of(int64(space.Total))
	if last := c.gaveWay.Load(); last != nil && time.Since(*last) < collectInterval {
		isRoomy = false // the space is for the image that has displaced it
	}

	var wanted []image.Digest
	var missing []*runnerpb.KeepImage
	var kept [][]byte
	for _, i := range list.Images {
		if !i.Needed && isTight(space) {
			continue
		}

		digest := image.Digest(i.Digest)
		wanted = append(wanted, digest)
		if copies.Keep(ctx, digest, false) == nil {
			kept = append(kept, i.Digest)
		} else if i.Fetch && (i.Needed || isRoomy) {
			missing = append(missing, i)
		}
	}

	// Other cells wait for this report, so it precedes the transfers.
	ok := c.report(kept)
	copies.RemoveOthers(wanted)

	for _, i := range missing {
		digest := image.Digest(i.Digest)
		if err := c.fetch(ctx, copies, digest, i.Needed); err != nil {
			slog.Warn("cannot copy a pushed image", "image", digest, "error", err)
			ok = false
			continue
		}

		kept = append(kept, digest[:])
		ok = c.report(kept) && ok
	}

	return ok
}

// fetch gets a copy from other cells. Only one that is needed may displace others.
func (c *Copier) fetch(ctx context.Context, copies *image.Copies, digest image.Digest, isNeeded bool) error {
	fetch := func() error { return copies.Keep(ctx, digest, true) }
	if isNeeded {
		return c.images.WithSpace(ctx, fetch)
	}
	return fetch()
}

// stored returns this host's copies, oldest first. Like remove, it may be called on any goroutine.
func (c *Copier) stored() (list []image.Image) {
	copies := c.images.Copies()
	for _, i := range c.list.Load().GetImages() {
		if described, exists := copies.Describe(image.Digest(i.Digest)); exists {
			list = append(list, described)
		}
	}

	slices.SortFunc(list, func(a, b image.Image) int { return a.StoredAt.Compare(b.StoredAt) })
	return list
}

// remove deletes the blobs that only one copy has.
func (c *Copier) remove(digest image.Digest) {
	var others []image.Digest
	for _, i := range c.list.Load().GetImages() {
		if image.Digest(i.Digest) != digest {
			others = append(others, image.Digest(i.Digest))
		}
	}

	c.images.Copies().RemoveOthers(others)
	c.gaveWay.Store(new(time.Now()))
	c.Wake()
}

func (c *Copier) report(kept [][]byte) (sent bool) {
	event := &runnerpb.Event{Body: &runnerpb.Event_KeptImages{KeptImages: &runnerpb.KeptImages{Digests: kept}}}
	c.host.Do(func() { sent = c.host.Send(event) })
	return sent
}
