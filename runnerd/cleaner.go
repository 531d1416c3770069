package runnerd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"colloid.net/internal/audit"
	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/runnerpb"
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

// cleaner removes unused images, and notices a full disk. Only the supervisor goroutine accesses the fields below answers.
type cleaner struct {
	s       *Supervisor
	answers chan *runnerpb.ImageUses

	queries    uint64
	collecting bool
	collected  time.Time // when the last collection began
	changed    time.Time // the images' time of change that it saw
	diskFull   bool
	blocked    bool // the disk is tight, but meshd does not say which images are needed
}

func (c *cleaner) start(s *Supervisor) {
	c.s = s
	c.answers = make(chan *runnerpb.ImageUses, 1)
	c.collected = time.Now()
	if s.containerImages() != nil {
		go (&layerWatch{s: s}).run()
	}
}

// isTight reports whether a disk is so full that caches give way.
func isTight(space image.Space) bool {
	return int64(space.Free) < diskbudget.Caches.Of(int64(space.Total))
}

// check updates the disk alarm, and starts a collection if one is due.
func (c *cleaner) check() {
	space := c.s.images.Space()
	if isFull := space.Free < space.Floor; isFull != c.diskFull {
		c.diskFull = isFull
		c.s.relist()
	}

	// Only meshd knows which images the cluster needs.
	if c.collecting || c.s.session == nil {
		return
	}

	count, changed := c.s.images.Count()
	shortage, isNew, idle := c.s.images.TakeShortage(), !changed.Equal(c.changed), time.Since(c.collected)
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

	c.s.work.Go(func() {
		c.s.images.RemoveOldBlobs()
		c.collectFiles(space)
		removed, err := 0, error(nil)
		if count > 0 {
			removed, err = c.collect(shortage)
		}
		if err != nil {
			slog.Warn("cannot remove unused images", "error", err)
		}

		c.s.post(func() {
			c.collecting = false
			isBlocked := errors.Is(err, errNoAnswer) && isTight(space)
			madeRoom := shortage != nil && removed > 0 // meshd repeats its failed prefetches after a Hello
			if madeRoom || isBlocked != c.blocked {
				c.blocked = isBlocked
				c.s.relist()
			}
		})
	})
}

// errNoAnswer is the usual result of a query while the cell boots.
var errNoAnswer = errors.New("meshd does not say which images are needed: the host is booting or isolated, or a workload is invalid")

// collect removes images and returns their number. shortage may be nil.
func (c *cleaner) collect(shortage *image.Shortage) (removed int, err error) {
	ctx := context.Background()
	images, err := c.s.images.List(ctx)
	if err != nil {
		return 0, err
	}

	uses, err := c.ask(images)
	if err != nil {
		return 0, err
	}

	candidates := removable(images, uses, time.Now())
	wanted := spaceToFree(shortage, c.s.images.Space().Free, candidates)
	for _, one := range candidates {
		space := c.s.images.Space()
		needsSpace := space.Free < wanted || isTight(space)
		isKept := one.onlyForSpace && !needsSpace
		if isKept || c.isUsedHere(one.Digest) {
			continue
		}
		if err := c.s.images.Remove(ctx, one.Digest); err != nil {
			slog.Warn("cannot remove an unused image", "image", one.Digest, "error", err)
			continue
		}

		slog.Info("removed an unused image", "image", one.Digest, "names", one.References)
		c.s.audit.Record(audit.Source{}, "remove image "+one.Digest.String(), "unused")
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

func (c *cleaner) isUsedHere(digest image.Digest) bool {
	used := true // if the supervisor has stopped
	c.s.do(func() { used = len(c.s.instancesOf(digest)) > 0 || c.s.prefetch.Pinned(digest) })
	return used
}

// ask returns meshd's answer for each image.
func (c *cleaner) ask(images []image.Image) (uses []runnerpb.ImageUse, err error) {
	for part := range slices.Chunk(images, runnerpb.ImageQueryMax) {
		query := new(runnerpb.ImageQuery)
		for i := range part {
			query.Digests = append(query.Digests, part[i].Digest[:])
		}

		c.s.do(func() {
			c.queries++
			query.Number = c.queries
			select {
			case <-c.answers: // to a query that timed out
			default:
			}

			if c.s.session != nil {
				c.s.session.Send(&runnerpb.Event{Body: &runnerpb.Event_ImageQuery{ImageQuery: query}})
			}
		})

		select {
		case answer := <-c.answers:
			if len(answer.Uses) != len(part) {
				return nil, fmt.Errorf("meshd answered for %d of %d images", len(answer.Uses), len(part))
			}
			uses = append(uses, answer.Uses...)
		case <-time.After(queryTimeout):
			return nil, errNoAnswer
		}
	}

	return uses, nil
}

// answered delivers meshd's answer to the latest query.
func (c *cleaner) answered(answer *runnerpb.ImageUses) {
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
