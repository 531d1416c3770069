// Package pushed is the controller that keeps pushed images, modules and executables on several cells. No registry has
// them, so they are primary data.
//
// The cell that received an image keeps a copy once a workload or a release names it, and publishes that. This is how
// the others learn that it was pushed. All cells rank themselves alike for each image. While copies are missing, the
// first cells without one fetch it, and a cell gives up its copy only when enough live cells before it have one.
package pushed

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/api"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

const (
	// Copies is how many cells keep each image.
	Copies = 3

	// settleTime gathers the changes of one command.
	settleTime = 200 * time.Millisecond
	// alarmAfter is how long the repair of missing copies may take before status reports it.
	alarmAfter = 5 * time.Minute

	// A cell's key for an image has one of these values. The numbers are those of schema.Fetch.
	valueKept    = "kept"
	valueCopying = "copying %d %d %d"
)

// Config connects the controller to the workloads and to runnerd.
type Config struct {
	// InUse returns the images that workloads and releases name, with true for those that must survive a tight disk.
	// known is false while the store may be outdated.
	InUse func() (needed map[[32]byte]bool, known bool)
	// Users returns the Workloads and InRegistry of an api.PushedImage.
	Users func(digest [32]byte) (keys []string, inRegistry bool)
	// Gained is called when more live cells have an image than before.
	Gained func(digest [32]byte)
	// Keep sends a list to runnerd, and reports whether it could. It is nil on a cell that stores no images.
	Keep func(*runnerpb.KeepImages) bool
}

// image is what the cluster knows about one pushed image.
type image struct {
	holders    map[wire.CellID]bool // including cells that are down
	copying    map[wire.CellID]api.Fetch
	live       int // the number of live holders at the last review
	isNamed    bool
	isNeeded   bool
	shortSince clock.Instant // since when it lacks copies, or 0
}

// Controller implements controller.Controller.
type Controller struct {
	controller.Base

	host    controller.Host
	config  Config
	images  map[[32]byte]*image
	kept    map[[32]byte]bool         // as runnerd last reported; nil before that
	fetches map[[32]byte]schema.Fetch // likewise
	sent    *runnerpb.KeepImages      // nil if runnerd has no list
	due     clock.Instant
}

// New returns a controller.
func New(host controller.Host, config Config) *Controller {
	return &Controller{host: host, config: config}
}

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c,
		Families:   []schema.FamilyID{schema.FamilyImage, schema.FamilyWorkload, schema.FamilyRelease},
	}
}

// Reset implements controller.Controller.
func (c *Controller) Reset() {
	c.images = map[[32]byte]*image{}
	c.due = clock.Never
}

// KeyChanged implements controller.Controller.
func (c *Controller) KeyChanged(family schema.FamilyID, name []byte) {
	c.schedule()
	if family != schema.FamilyImage {
		return
	}

	cell, digest, ok := schema.SplitImage(string(name))
	if !ok {
		return
	}

	i := cmp.Or(c.images[digest], &image{holders: map[wire.CellID]bool{}, copying: map[wire.CellID]api.Fetch{}, isNamed: true})
	c.images[digest] = i
	delete(i.holders, cell)
	delete(i.copying, cell)

	var f api.Fetch
	value, _ := c.host.Value(string(name))
	if string(value) == valueKept {
		i.holders[cell] = true
	} else if _, err := fmt.Sscanf(string(value), valueCopying, &f.Bytes, &f.Total, &f.Work); err == nil {
		i.copying[cell] = f
	}

	// An image that has lost its last copy is remembered for the alarm, until nothing needs it.
	if len(i.holders)+len(i.copying) == 0 && !i.isNeeded {
		delete(c.images, digest)
	}
}

func (c *Controller) schedule() {
	if c.config.Keep != nil {
		c.due = min(c.due, c.host.Now().Add(settleTime))
	}
}

// ClusterChanged implements controller.Controller.
func (c *Controller) ClusterChanged() { c.schedule() }

// Sweep implements controller.Controller.
func (c *Controller) Sweep() { c.schedule() }

// Republish implements controller.Controller.
func (c *Controller) Republish() { c.schedule() }

// Deadline implements controller.Controller.
func (c *Controller) Deadline() clock.Instant { return c.due }

// HelperHello makes the controller send its list again, because runnerd may have restarted.
func (c *Controller) HelperHello() {
	c.sent = nil
	c.fetches = nil
	c.schedule()
}

// HelperKept takes in runnerd's list of complete copies.
func (c *Controller) HelperKept(report *runnerpb.KeptImages) error {
	kept := map[[32]byte]bool{}
	for _, digest := range report.Digests {
		if len(digest) != sha256.Size || len(kept) == runnerpb.KeepImagesMax {
			return errors.New("malformed list of kept images")
		}
		kept[[32]byte(digest)] = true
	}

	c.kept = kept
	c.schedule()
	return nil
}

// HelperFetches takes in the progress of runnerd's transfers.
func (c *Controller) HelperFetches(fetches map[[32]byte]schema.Fetch) {
	c.fetches = fetches
	if len(c.images) > 0 {
		c.schedule()
	}
}

// progressOf returns the value that shows how far this cell's copy of an image has got, or nil. A deploy waits only for the
// second copy, so the progress of later ones is not published.
func (c *Controller) progressOf(digest [32]byte) []byte {
	isChosen := slices.ContainsFunc(c.sent.GetImages(), func(i *runnerpb.KeepImage) bool {
		return i.Fetch && bytes.Equal(i.Digest, digest[:])
	})

	f := c.fetches[digest]
	if !isChosen || f.Bytes == 0 || len(c.Holders(digest)) > 1 {
		return nil
	}
	return fmt.Appendf(nil, valueCopying, f.Bytes, f.Total, f.Work)
}

// Tick implements controller.Controller.
func (c *Controller) Tick() {
	if !c.due.Reached(c.host.Now()) {
		return
	}
	c.due = clock.Never
	c.publish()

	needed, known := c.config.InUse()
	if !known {
		return
	}
	delete(needed, [32]byte{}) // of processes that are not pinned
	c.review(needed)

	list := c.plan(needed)
	if c.sent != nil && proto.Equal(list, c.sent) {
		return
	}

	if c.config.Keep(list) {
		c.sent = list
	} else if c.host.Helper("runnerd").Working() { // its ring is full
		c.schedule()
	}
}

// publish makes this cell's keys match runnerd's report.
func (c *Controller) publish() {
	if c.kept == nil {
		return
	}

	self := c.host.Self().ID
	for _, digest := range sortedDigests(c.images) {
		if !c.kept[digest] {
			c.host.Publish(schema.ImageKey(self, digest), c.progressOf(digest))
		}
	}
	for _, digest := range sortedDigests(c.kept) {
		c.host.Publish(schema.ImageKey(self, digest), []byte(valueKept))
	}
}

// review notes which images are in use, and which of them lack or have gained copies.
func (c *Controller) review(needed map[[32]byte]bool) {
	for _, digest := range sortedDigests(c.images) {
		i := c.images[digest]
		i.isNeeded, i.isNamed = needed[digest]
		if len(i.holders)+len(i.copying) == 0 && !i.isNeeded {
			delete(c.images, digest)
			continue
		}

		live := len(c.Holders(digest))
		if live > i.live {
			c.config.Gained(digest)
		}
		i.live = live

		with, without := c.rank(digest)
		if i.isNeeded && len(with) < Copies && len(without) > 0 {
			i.shortSince = cmp.Or(i.shortSince, c.host.Now())
		} else {
			i.shortSince = 0
		}
	}
}

// plan returns the images that this cell should keep.
func (c *Controller) plan(needed map[[32]byte]bool) *runnerpb.KeepImages {
	self := c.host.Self().ID
	var pushed, others []*runnerpb.KeepImage
	for _, digest := range sortedDigests(needed) {
		keep := &runnerpb.KeepImage{Digest: digest[:], Needed: needed[digest]}
		if c.images[digest] == nil { // only runnerd knows whether it was pushed to this cell
			others = append(others, keep)
			continue
		}

		with, without := c.rank(digest)
		chosen := append(with, without...)
		keep.Fetch = slices.Contains(chosen[:min(len(chosen), Copies)], self)
		if keep.Fetch || len(with) < Copies {
			pushed = append(pushed, keep)
		}
	}

	all := append(pushed, others...)
	return &runnerpb.KeepImages{Images: all[:min(len(all), runnerpb.KeepImagesMax)]}
}

// rank orders the cells that can keep an image, separately for those with and without a copy. A cell that is drained or
// leaving is in neither list, so its copy is replaced before it goes.
func (c *Controller) rank(digest [32]byte) (with, without []wire.CellID) {
	scores := map[wire.CellID]uint64{}
	for m := range c.host.Members() {
		if !m.InService || m.Closed {
			continue
		}

		scores[m.ID] = c.host.Store().Hash(binary.BigEndian.AppendUint64(digest[:], uint64(m.ID)))
		hasRunnerd := m.Contact.Flags&(schema.FlagOCI|schema.FlagWasm|schema.FlagProcess) != 0
		if c.images[digest].holders[m.ID] {
			with = append(with, m.ID)
		} else if hasRunnerd {
			without = append(without, m.ID)
		}
	}

	byScore := func(a, b wire.CellID) int { return cmp.Compare(scores[a], scores[b]) }
	slices.SortFunc(with, byScore)
	slices.SortFunc(without, byScore)
	return with, without
}

// Holders returns the live cells that have a complete copy of an image, which may include this one.
func (c *Controller) Holders(digest [32]byte) []wire.CellID {
	i := c.images[digest]
	if i == nil {
		return nil
	}

	return slices.DeleteFunc(slices.Sorted(maps.Keys(i.holders)), func(id wire.CellID) bool {
		m, isKnown := c.host.Member(id)
		return !isKnown || m.State == schema.Dead || m.State == schema.Gone
	})
}

// Status implements controller.Controller.
func (c *Controller) Status(status *api.Status) {
	for _, digest := range sortedDigests(c.images) {
		i := c.images[digest]
		if !i.isNamed {
			continue
		}

		described := api.PushedImage{Digest: fmt.Sprintf("sha256:%x", digest), Cells: []string{}}
		described.Workloads, described.InRegistry = c.config.Users(digest)
		for _, id := range c.Holders(digest) {
			described.Cells = append(described.Cells, id.String())
		}
		for _, f := range i.copying {
			described.Copying.Bytes = max(described.Copying.Bytes, f.Bytes)
			described.Copying.Total = max(described.Copying.Total, f.Total)
			described.Copying.Work += f.Work
		}
		status.Images = append(status.Images, described)

		// Without a source there is no repair to wait for. An isolated cell cannot tell which of the others are alive.
		isLost := i.isNeeded && len(described.Cells) == 0 && !c.host.Self().Isolated
		isOverdue := i.shortSince != 0 && c.host.Now().Sub(i.shortSince) >= alarmAfter
		comesFromRegistry := described.InRegistry && len(described.Cells) == 0 // its workloads report a failed pull
		if (isLost || isOverdue) && !comesFromRegistry {
			status.Raise(alarmOf(described).ForItem(described.Digest).Everywhere())
		}
	}
}

func alarmOf(i api.PushedImage) api.Alarm {
	if len(i.Cells) == 0 {
		return api.AlarmImageCopies.Critical(fmt.Sprintf("no running host has a copy of the pushed image %.19s", i.Digest),
			"Bring back a host that has the image. Or build or push it again on another machine, and deploy it from there.")
	}

	return api.AlarmImageCopies.Warning(
		fmt.Sprintf("the pushed image %.19s is only on %s", i.Digest, strings.Join(i.Cells, " and ")),
		"Check that the other hosts have free disk space. "+
			"If they do, run `journalctl -u colloid-runnerd` there to see why the copy fails.")
}

func sortedDigests[V any](set map[[32]byte]V) [][32]byte {
	return slices.SortedFunc(maps.Keys(set), func(a, b [32]byte) int { return bytes.Compare(a[:], b[:]) })
}
