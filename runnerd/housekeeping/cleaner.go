package housekeeping

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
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
	answers chan *runnerpb.ImageUses

	// Only the loop accesses the rest.
	queries    uint64
	collecting bool
	collected  time.Time // when the last collection began
	changed    time.Time // the images' time of change that it saw
	diskFull   bool
	blocked    bool
}

// NewCleaner returns a cleaner that does nothing until Check is called.
func NewCleaner(host Host, images *image.Client, kept *oci.KeptFiles, log *audit.Log) *Cleaner {
	return &Cleaner{host: host, images: images, kept: kept, audit: log, answers: make(chan *runnerpb.ImageUses, 1), collected: time.Now()}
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
	shortage, isNew, idle := c.images.TakeShortage(), !changed.Equal(c.changed), time.Since(c.collected)
	forSpace := isTight(space) && (isNew || idle > tightInterval)
	forCount := isNew && count > spareImages
	isDue := shortage != nil || forSpace || forCount

	retries := c.blocked && idle > tightInterval
	if !isDue && !retries && idle < collectInterval {
		return
	}

	c.collecting = true
	c.collected = time.Now()
	c.changed = changed

	c.host.Go(func() {
		c.images.RemoveOldBlobs()
		c.collectFiles(space)
		removed, err := 0, error(nil)
		if count > 0 {
			removed, err = c.collect(shortage)
		}
		if err != nil {
			slog.Warn("cannot remove unused images", "error", err)
		}

		c.host.Post(func() {
			c.collecting = false
			isBlocked := errors.Is(err, ErrNoAnswer) && isTight(space)
			madeRoom := shortage != nil && removed > 0 // meshd repeats its failed prefetches after a Hello
			if madeRoom || isBlocked != c.blocked {
				c.blocked = isBlocked
				c.host.Relist()
			}
		})
	})
}

// ErrNoAnswer is the usual result of a query while the cell boots.
var ErrNoAnswer = errors.New("meshd does not say which images are needed: the host is booting or isolated, or a workload is invalid")

// collect removes images and returns their number. shortage may be nil.
func (c *Cleaner) collect(shortage *image.Shortage) (removed int, err error) {
	ctx := context.Background()
	images, err := c.images.List(ctx)
	if err != nil {
		return 0, err
	}

	uses, err := c.ask(images)
	if err != nil {
		return 0, err
	}

	candidates := removable(images, uses, time.Now())
	wanted := spaceToFree(shortage, c.images.Space().Free, candidates)
	for _, one := range candidates {
		space := c.images.Space()
		needsSpace := space.Free < wanted || isTight(space)
		isKept := one.onlyForSpace && !needsSpace
		if isKept || c.isUsedHere(one.Digest) {
			continue
		}
		if err := c.images.Remove(ctx, one.Digest); err != nil {
			slog.Warn("cannot remove an unused image", "image", one.Digest, "error", err)
			continue
		}

		slog.Info("removed an unused image", "image", one.Digest, "names", one.References)
		c.audit.Record(audit.Source{}, "remove image "+one.Digest.String(), "unused")
		removed++
	}

	return removed, nil
}

// spaceToFree returns how many bytes should be free after a shortage, which may be nil. It returns 0 if the image would
// not fit even without all candidates.
func spaceToFree(shortage *image.Shortage, free uint64, candidates []candidate) uint64 {
	if shortage == nil {
		return 0
	}
	if shortage.Wanted == 0 { // each further failure frees more
		return 2*free + 1
	}

	for i := range candidates {
		free += uint64(candidates[i].Size)
	}

	if free < shortage.Wanted {
		return 0
	}

	return shortage.Wanted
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
