package housekeeping

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"colloid.net/internal/audit"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend/oci"
	"colloid.net/runnerd/image"
)

const (
	// spareImages is how many unused images stay while the disk has space, so that a workload that is deleted and
	// applied again, or a repeated job, needs no pull.
	spareImages = 5
	// A loaded image that no revision names yet stays for loadedFresh, since an apply may follow, and unless the disk
	// is tight for loadedGrace.
	loadedFresh = time.Hour
	loadedGrace = 24 * time.Hour

	// Images are collected after one was added, and otherwise at these intervals.
	collectInterval = time.Hour
	tightInterval   = time.Minute

	queryTimeout = 5 * time.Second
)

// Cleaner removes unused images, and notices a full disk. List, Prune and Remove must be called outside the host's loop, and its
// other methods on the loop.
type Cleaner struct {
	host    Host
	images  *image.Client
	kept    *oci.KeptFiles
	audit   *audit.Log
	copier  *Copier
	turn    sync.Mutex // held by the collection that is running
	answers chan *runnerpb.ImageUses

	// Only the loop accesses the rest.
	queries    uint64
	collecting bool
	collected  time.Time // when the last collection began
	changed    time.Time // the images' time of change that it saw
	diskFull   bool
	blocked    bool
}

// NewCleaner returns a cleaner that works when Check is called, and when an image does not fit.
func NewCleaner(host Host, images *image.Client, copier *Copier, kept *oci.KeptFiles, log *audit.Log) *Cleaner {
	c := &Cleaner{host: host, images: images, copier: copier, kept: kept, audit: log,
		answers: make(chan *runnerpb.ImageUses, 1), collected: time.Now()}
	images.OnShortage(c.makeRoom)
	return c
}

// IsDiskFull reports whether the free space was below the floor for images at the last check.
func (c *Cleaner) IsDiskFull() bool { return c.diskFull }

// IsBlocked reports whether the disk is tight, but meshd does not say which images are needed.
func (c *Cleaner) IsBlocked() bool { return c.blocked }

// Check updates the disk alarm, and starts a collection if one is due.
func (c *Cleaner) Check() {
	space := c.images.Space()
	if isFull := space.Free < space.Floor; isFull != c.diskFull {
		c.diskFull = isFull
		c.host.Relist()
	}

	// Only meshd knows which images the cluster needs.
	if c.collecting || !c.host.IsConnected() {
		return
	}

	count, changed := c.images.Count()
	isNew, idle := !changed.Equal(c.changed), time.Since(c.collected)
	forSpace := isTight(space) && (isNew || idle > tightInterval)
	forCount := isNew && count > spareImages
	isDue := forSpace || forCount

	retries := c.blocked && idle > tightInterval
	if !isDue && !retries && idle < collectInterval {
		return
	}

	c.collecting = true
	c.collected = time.Now()
	c.changed = changed

	c.host.Go(func() {
		c.turn.Lock()
		defer c.turn.Unlock()

		c.images.RemoveOldBlobs()
		c.collectFiles(space)
		var err error
		if count > 0 {
			err = c.collect()
		}
		if err != nil {
			slog.Warn("cannot remove unused images", "error", err)
		}

		c.host.Post(func() {
			c.collecting = false
			isBlocked := errors.Is(err, ErrNoAnswer) && isTight(space)
			if isBlocked != c.blocked {
				c.blocked = isBlocked
				c.host.Relist()
			}
		})
	})
}

// ErrNoAnswer is the usual result of a query while the cell boots.
var ErrNoAnswer = errors.New("meshd does not say which images are needed: the host is booting or isolated, or a workload is invalid")

// collect removes the images that are not worth keeping.
func (c *Cleaner) collect() error {
	candidates, err := c.candidates(nil)
	for _, one := range candidates {
		if !one.onlyForSpace || isTight(c.images.Space()) {
			c.evict(one)
		}
	}
	return err
}

// makeRoom frees space for a pull or a load; see image.Client.OnShortage.
func (c *Cleaner) makeRoom(wanted uint64) (hasFreed bool) {
	before := c.images.Space().Free
	c.turn.Lock()
	defer c.turn.Unlock()

	candidates, err := c.candidates(c.copier.stored())
	if err != nil {
		slog.Warn("cannot remove unused images", "error", err)
		return false
	}

	wanted = spaceToFree(wanted, before, candidates)
	for _, one := range candidates {
		// A copy may be the last one of an earlier release, so the caller first tries with what is free by now.
		if c.images.Space().Free >= wanted || (one.isCopy && c.images.Space().Free > before) {
			break
		}
		c.evict(one)
	}
	return c.images.Space().Free > before
}

// candidates returns the images that may be removed, followed by those of some copies that may.
func (c *Cleaner) candidates(copies []image.Image) ([]candidate, error) {
	images, err := c.images.List(context.Background())
	if err != nil {
		return nil, err
	}

	uses, err := c.ask(slices.Concat(images, copies))
	if err != nil {
		return nil, err
	}

	list := removable(images, uses, time.Now())
	for at, use := range uses[len(images):] {
		if use == runnerpb.ImageUse_IMAGE_IN_HISTORY || use == runnerpb.ImageUse_IMAGE_UNUSED {
			list = append(list, candidate{Image: copies[at], isCopy: true})
		}
	}
	return list, nil
}

func (c *Cleaner) evict(one candidate) {
	if c.isUsedHere(one.Digest) {
		return
	}

	if one.isCopy {
		c.copier.remove(one.Digest)
	} else if err := c.images.Remove(context.Background(), one.Digest); err != nil {
		slog.Warn("cannot remove an unused image", "image", one.Digest, "error", err)
		return
	}

	slog.Info("removed an unused image", "image", one.Digest, "names", one.References, "copy", one.isCopy)
	c.audit.Record(audit.Source{}, "remove image "+one.Digest.String(), "unused")
}

// spaceToFree returns how many bytes should be free after a shortage. It returns 0 if the image would not fit even without all
// candidates.
func spaceToFree(wanted, free uint64, candidates []candidate) uint64 {
	if wanted == 0 { // each further failure frees more
		return 2*free + 1
	}

	for i := range candidates {
		free += uint64(candidates[i].Size)
	}

	if free < wanted {
		return 0
	}
	return wanted
}

func (c *Cleaner) isUsedHere(digest image.Digest) bool {
	used := true // if the supervisor has stopped
	c.host.Do(func() { used = len(c.host.Users(digest)) > 0 || c.host.IsPinned(digest) })
	return used
}

// ask returns meshd's answer for each image.
func (c *Cleaner) ask(images []image.Image) (uses []runnerpb.ImageUse, err error) {
	for part := range slices.Chunk(images, runnerpb.ImageQueryMax) {
		query := new(runnerpb.ImageQuery)
		for i := range part {
			query.Digests = append(query.Digests, part[i].Digest[:])
		}

		c.host.Do(func() {
			c.queries++
			query.Number = c.queries
			select {
			case <-c.answers: // to a query that timed out
			default:
			}

			c.host.Send(&runnerpb.Event{Body: &runnerpb.Event_ImageQuery{ImageQuery: query}})
		})

		select {
		case answer := <-c.answers:
			if len(answer.Uses) != len(part) {
				return nil, fmt.Errorf("meshd answered for %d of %d images", len(answer.Uses), len(part))
			}
			uses = append(uses, answer.Uses...)
		case <-time.After(queryTimeout):
			return nil, ErrNoAnswer
		}
	}

	return uses, nil
}

// Answered delivers meshd's answer to the latest query.
func (c *Cleaner) Answered(answer *runnerpb.ImageUses) {
	if answer.Number != c.queries {
		return
	}
	select {
	case c.answers <- answer:
	default:
	}
}

// candidate is an image that may be removed.
type candidate struct {
	image.Image
	use          runnerpb.ImageUse
	onlyForSpace bool // it stays unless the disk is tight
	isCopy       bool // it is the copy of a pushed image, and not the unpacked one
}

// removable returns the images that may be removed, in the order in which to do so: those that no revision names come
// first, and of those the oldest.
func removable(images []image.Image, uses []runnerpb.ImageUse, now time.Time) (list []candidate) {
	for at := range images {
		i, use := &images[at], uses[at]
		isHistory, isUnused := use == runnerpb.ImageUse_IMAGE_IN_HISTORY, use == runnerpb.ImageUse_IMAGE_UNUSED
		isNeeded := !isHistory && !isUnused // an answer that this version does not know keeps the image
		if i.Users > 0 || isNeeded {
			continue
		}

		// No registry may have a loaded image, so only a later version of it allows its removal.
		if i.Loaded && !isSuperseded(i, images) {
			continue
		}

		isFresh := i.Loaded && !i.Replaced && now.Sub(i.LoadedAt) < loadedFresh
		if isFresh && isUnused { // another tag of its repository may be another program
			continue
		}

		// An image for a rollback, or one that may be about to be applied, goes only if the space is needed.
		isRecent := i.Loaded && now.Sub(i.LoadedAt) < loadedGrace
		list = append(list, candidate{Image: *i, use: use, onlyForSpace: isHistory || isRecent})
	}

	slices.SortFunc(list, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(b.use, a.use), a.StoredAt.Compare(b.StoredAt))
	})

	// The newest unused images are the spare ones.
	spare := spareImages
	for at := len(list) - 1; at >= 0 && spare > 0; at-- {
		if list[at].use == runnerpb.ImageUse_IMAGE_UNUSED {
			list[at].onlyForSpace = true
			spare--
		}
	}

	return list
}

// isSuperseded reports whether later loads have taken the names of a loaded image, or brought another tag of each of
// its repositories. One that never had a name, such as a module, is never superseded.
func isSuperseded(old *image.Image, images []image.Image) bool {
	if len(old.References) == 0 {
		return old.Replaced
	}

	for _, reference := range old.References {
		inRepository := func(other string) bool { return repositoryOf(other) == repositoryOf(reference) }
		isLater := func(i image.Image) bool {
			return i.Loaded && i.LoadedAt.After(old.LoadedAt) && slices.ContainsFunc(i.References, inRepository)
		}
		if !slices.ContainsFunc(images, isLater) {
			return false
		}
	}

	return true
}

func repositoryOf(reference string) string {
	_, repository, err := image.Normalize(reference)
	if err != nil {
		return reference
	}
	return repository
}
