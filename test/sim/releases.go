package sim

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/pushed"
)

const (
	// One in releasesOneIn random scenarios has Options.Releases.
	releasesOneIn = 7
	// copyTime is how long an attempt to copy a pushed image takes.
	copyTime = 3 * time.Second
	// copiesWithin is the deadline for the copies of images and releases in a cluster that has recovered.
	copiesWithin = 2 * time.Minute
)

// deploy writes a workload. With Options.Releases it does so like "colloid apply": it first stores the outcome of the
// previous release, and then records a new one.
func (n *Node) deploy(key string, value []byte) {
	w, run, project := n.world, n.run, schema.WorkloadName(key)
	if !w.options.Releases {
		n.Set(key, value, api.ExpectAny, nil)
		return
	}

	if earlier := n.releases(project); len(earlier) > 0 && n.Workload(key).Good {
		n.recordRelease(api.Release{Project: project, ID: earlier[0].ID, Outcome: api.ReleaseGood})
	}

	id := fmt.Sprintf("%016x", w.random.Uint64())
	if spec, err := workload.Decode(value); err == nil {
		w.releasedImages[id] = spec.ImageDigest
	}

	n.Set(key, value, api.ExpectAny, func(r cell.Response) {
		w.After(time.Millisecond, func() {
			if r.Status == api.OK && n.run == run {
				n.recordRelease(api.Release{Project: project, ID: id, Revisions: []api.Revision{{Key: key, Spec: value}}})
			}
		})
	})
}

func (n *Node) recordRelease(release api.Release) {
	payload, _ := json.Marshal(release)
	n.Command(cell.Request{Code: api.CodeRecordRelease, Payload: payload}, func(r cell.Response) {
		n.world.Tracef("n%d records release %s of %s: %d %s", n.Index, release.ID, release.Project, r.Status, r.Text)
	})
}

func (n *Node) releases(project string) (list []api.Release) {
	n.Command(cell.Request{Code: api.CodeReleases, Payload: []byte(project)}, func(r cell.Response) {
		_ = json.Unmarshal(r.Payload, &list)
	})
	return list
}

// copier models runnerd's copies of pushed images. Instances start without them, as if a registry had the images too.
type copier struct {
	node *Node
	// images is what the disk holds: true for a copy, and false for an image that was pushed and is in no list yet.
	images     map[[32]byte]bool
	list       *runnerpb.KeepImages
	isFetching bool
	cannotCopy bool // an injected bug, for testing the checker
}

func (c *copier) config() pushed.Config {
	if !c.node.world.options.Releases {
		return pushed.Config{}
	}

	c.list = nil
	return pushed.Config{Keep: func(list *runnerpb.KeepImages) bool {
		if c.node.host.away {
			return false
		}

		c.list = list
		c.node.world.After(time.Millisecond, c.update)
		return true
	}}
}

func (c *copier) isUp() bool { return c.node.cell != nil && !c.node.host.away }

// push takes in an operator's image.
func (c *copier) push(digest [32]byte) {
	if !c.images[digest] {
		c.images[digest] = false
		c.node.world.After(time.Millisecond, c.update)
	}
}

// update makes the copies match the list, and reports them.
func (c *copier) update() {
	n := c.node
	if c.list == nil || !c.isUp() {
		return
	}

	report := new(runnerpb.KeptImages)
	listed := map[[32]byte]bool{}
	for _, i := range c.list.Images {
		digest := [32]byte(i.Digest)
		listed[digest] = true
		if _, isHere := c.images[digest]; isHere {
			c.images[digest] = true
			report.Digests = append(report.Digests, i.Digest)
		} else if i.Fetch && !c.isFetching {
			c.isFetching = true
			n.world.After(copyTime, c.fetch)
		}
	}

	for digest, isCopy := range c.images {
		if isCopy && !listed[digest] {
			delete(c.images, digest)
			c.checkRemoval(digest)
		}
	}

	n.input(func(now clock.Instant) {
		n.cell.Do(now, func() { _ = n.assembly.Images.HelperKept(report) })
	})
}

// fetch copies the missing images from the holders that the cell considers alive.
func (c *copier) fetch() {
	c.isFetching = false
	if !c.isUp() || c.cannotCopy {
		return
	}

	for _, i := range c.list.GetImages() {
		digest := [32]byte(i.Digest)
		holders := c.node.assembly.Images.Holders(digest)
		supplies := func(n *Node) bool {
			answers := n.awake() && n.copier.isUp()
			return answers && n.copier.images[digest] && slices.Contains(holders, n.ID())
		}
		if i.Fetch && slices.ContainsFunc(c.node.world.nodes, supplies) {
			c.images[digest] = true
		}
	}

	c.update()
}

// checkRemoval fails the run if a cell has removed the last copy of an image that it knows to be in use.
func (c *copier) checkRemoval(digest [32]byte) {
	w := c.node.world
	w.examined("RELEASE")

	if slices.Contains(imagesInUse(c.node), digest) && w.copiesOf(digest) == 0 {
		w.fail("RELEASE", "n%d has removed the last copy of an image that is in use", c.node.Index)
	}
}

// imagesInUse returns the images of the workloads in a cell's store, and of the releases that it offers to operators.
func imagesInUse(n *Node) (digests [][32]byte) {
	for _, one := range n.wanted() {
		if !one.frozen {
			digests = append(digests, one.applied.ImageDigest, one.spec.ImageDigest)
		}
		for _, release := range n.releases(schema.WorkloadName(one.key)) {
			digests = append(digests, n.world.releasedImages[release.ID])
		}
	}

	return digests
}

func (w *World) copiesOf(digest [32]byte) (copies int) {
	for _, n := range w.nodes {
		if _, isHere := n.copier.images[digest]; isHere {
			copies++
		}
	}
	return copies
}

// checkReleases verifies that all cells end up with the same releases, and that each pushed image of a release or a
// workload is on three of them, unless all its copies were lost.
func checkReleases() *Checker {
	return &Checker{Name: "RELEASE", Settled: func(w *World) error {
		if !w.options.Releases {
			return nil
		}

		for began := w.now; ; {
			err := w.compareReleases()
			if err == nil || w.now-began >= copiesWithin || w.Run(time.Second) != nil {
				return err
			}
		}
	}}
}

func (w *World) compareReleases() error {
	first := w.firstUp()
	isSame := func(a, b api.Release) bool { return a.ID == b.ID && a.Outcome == b.Outcome }
	for _, wanted := range first.wanted() {
		w.examined("RELEASE")
		project := schema.WorkloadName(wanted.key)
		releases := first.releases(project)
		for _, n := range w.nodes {
			if !slices.EqualFunc(releases, n.releases(project), isSame) {
				return fmt.Errorf("n%d and n%d list different releases of %s", first.Index, n.Index, project)
			}
		}
	}

	for _, digest := range imagesInUse(first) {
		copies, want := w.copiesOf(digest), min(pushed.Copies, len(w.nodes))
		if copies > 0 && copies < want {
			return fmt.Errorf("a pushed image has %d copies, want %d", copies, want)
		}
	}

	return nil
}
