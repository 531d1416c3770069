package syncvolume

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/archive"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/volume"
)

// reservedInodes is the number of inodes that an empty ext4 uses.
const reservedInodes = 11

// summaryOf describes a snapshot of a synchronous volume to a client.
func summaryOf(s holder.Snapshot) *volumepb.Summary {
	id := volumepb.SnapshotID(s.ID)
	summary := &volumepb.Summary{
		Id: id, Content: id, Time: s.Time.UnixNano(), Number: uint64(max(0, s.Time.UnixNano())), Reason: s.Reason,
		Bytes: s.Bytes, Files: s.Files, Used: true, Untrusted: s.IsUntrusted,
		Round: s.Round, Until: s.Until.UnixNano(), Protected: s.IsProtected, Frees: s.Frees, Damaged: s.MayLackBlocks,
		Serial: s.Serial,
	}
	if s.Label != "" {
		summary.Label = &volumepb.Label{Id: s.Label, Release: s.Release, Good: s.IsGood}
	}
	return summary
}

// summariesOf describes a listing, newest first. The numbers keep that order even if the owners' clocks have differed.
func summariesOf(listing holder.Listing) (summaries []*volumepb.Summary) {
	var number uint64
	for _, s := range listing.Snapshots {
		summary := summaryOf(s)
		number = max(number+1, summary.Number)
		summary.Number = number
		summaries = append(summaries, summary)
	}

	slices.Reverse(summaries)
	return summaries
}

func (g *group) list(ctx context.Context) (listing holder.Listing, err error) {
	err = g.withSession(ctx, func(s *holder.Session) (err error) {
		listing, err = s.List()
		return err
	})
	return listing, err
}

// addSnapshots completes a reply with the snapshots in this cell's replica.
func (g *group) addSnapshots(reply *volumepb.Reply) {
	listing, err := g.list(g.ctx)
	reply.Snapshots = summariesOf(listing)
	reply.Incomplete = listing.IsIncomplete
	reply.Unlisted = volume.Describe(err)
	if listing.Lineage == nil {
		return
	}

	reply.Lineage = &volumepb.Lineage{Start: listing.Lineage.Start, Last: listing.Lineage.Last}
	for _, mark := range listing.Lineage.Marks {
		reply.Lineage.Marks = append(reply.Lineage.Marks, uint32(mark))
	}
}

// contents describes the mounted file system of a volume.
type contents struct {
	unix.Statfs_t
	withheld    uint64   // see holder.Grant
	volumes     []string // the names of its top directories
	unusedMount uint64   // see holder.Snapshot

	isLive, isGuarded bool // see holder.Grant
}

// snapshot returns the description of a snapshot with these contents.
func (c *contents) snapshot(why filereplica.Purpose) holder.Snapshot {
	inodes := c.Files - c.Ffree
	return holder.Snapshot{
		Reason: why.Reason, Label: why.Label.GetId(), Release: why.Label.GetRelease(), IsGood: why.Label.GetGood(),
		Bytes: (c.Blocks - c.Bfree) * uint64(c.Bsize), Files: inodes - min(inodes, reservedInodes+uint64(len(c.volumes))),
	}
}

// measure writes the cached data of the mounted volume to its device, and describes its contents.
func (g *group) measure(ctx context.Context) (c contents, err error) {
	err = g.driver.borrowMount(ctx, g.name, holder.Sync, func(root string, grant holder.Grant) error {
		if grant.IsUnused {
			c.unusedMount = grant.Mount
		}

		c.withheld = grant.Withheld
		c.isLive, c.isGuarded = grant.IsLive, grant.IsGuarded
		volumes, err := archive.VolumesIn(root)
		if err != nil { // damage must prevent neither a snapshot nor a restore
			ratelog.Warn("cannot list the directories of a volume", "volume", g.name, "error", err)
		}

		c.volumes = volumes
		return os.NewSyscallError("statfs", unix.Statfs(root, &c.Statfs_t))
	})
	return c, err
}

// measureIfMounted is like measure, but returns zero for a volume that is too damaged to be mounted.
func (g *group) measureIfMounted(ctx context.Context) (contents, error) {
	c, err := g.measure(ctx)
	if errors.Is(err, holder.ErrNotMounted) {
		return contents{}, nil
	}
	return c, err
}

// sync writes the cached data of the mounted volume to its device.
func (g *group) sync(ctx context.Context) error {
	_, err := g.measure(ctx)
	return err
}

// snapshot takes a snapshot, or returns one that will do; see holder.Session.Take. The caller has the turn.
func (g *group) snapshot(ctx context.Context, why filereplica.Purpose) (taken holder.Snapshot, err error) {
	measure := g.measure
	if volumepb.IsUndo(why.Reason) {
		measure = g.measureIfMounted
	}

	began := time.Now()
	c, err := measure(ctx)
	if err != nil {
		return taken, fmt.Errorf("snapshot: %w", err)
	}

	wanted := c.snapshot(why)
	wanted.UnusedMount = c.unusedMount
	if !why.Round.IsZero() {
		wanted.Round = why.Round.Unix()
	}

	err = g.withSession(ctx, func(s *holder.Session) (err error) {
		taken, err = s.Take(wanted)
		return err
	})
	if errors.Is(err, holder.ErrNoSpace) {
		return taken, fmt.Errorf("snapshot: %w%s", err, volume.SpaceRemedy)
	}
	if err != nil {
		return taken, fmt.Errorf("snapshot: %w", err)
	}

	// A labelled snapshot may be an old one.
	if why.Label == nil || taken.Time.After(began) {
		g.last = lastCapture{began, taken.ID}
		g.schedule = task{}
	}
	return taken, nil
}

// lastCapture is the last snapshot that this process has taken of a synchronous volume, and when the volume last equalled it.
type lastCapture struct {
	time time.Time
	id   uint64
}

// snapshotIfDue follows the schedule. Snapshots are due at the multiples of their interval on the clock, so that a project's
// volumes get theirs at the same instant, and a backup finds them ready.
func (g *group) snapshotIfDue(ctx context.Context, want *volumepb.History) {
	if want.Role != volumepb.Role_ROLE_OWN || want.EverySeconds == 0 {
		g.schedule = task{}
		return
	}

	now := time.Now()
	every := time.Duration(want.EverySeconds) * time.Second
	if now.Sub(g.created) < every || now.Before(g.schedule.due) {
		return
	}

	round := now.Truncate(every)
	if g.last.time.Truncate(every).Equal(round) {
		return
	}

	// After a restart or a failover, this round may already have its snapshot.
	listing, err := g.list(ctx)
	if count := len(listing.Snapshots); count > 0 {
		if newest := listing.Snapshots[count-1]; newest.Time.Truncate(every).Equal(round) {
			g.last = lastCapture{newest.Time, newest.ID}
			return
		}
	}
	if err == nil {
		_, err = g.snapshot(ctx, filereplica.Purpose{Round: round})
	}
	if err != nil && ctx.Err() == nil {
		ratelog.Warn("cannot take a scheduled snapshot yet", "volume", g.name, "error", err)
	}
	g.schedule.finish(err)
}

// requestedSnapshot answers OPERATION_SNAPSHOT.
func (g *group) requestedSnapshot(ctx context.Context, q *volumepb.Request, result *volumepb.Reply) error {
	why, err := volume.PurposeOf(q)
	if err != nil {
		return err
	}

	// A later snapshot might hold what the release has written.
	if volumepb.PrecedesNewCode(why.Reason) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, volumepb.FixTimeout, fmt.Errorf("the volume was busy for %v", volumepb.FixTimeout))
		defer cancel()
	}

	err = g.do(ctx, func(ctx context.Context, _ *volumepb.History) error {
		taken, err := g.snapshotFor(ctx, q, why)
		if err != nil {
			return err
		}

		result.Result = summaryOf(taken)
		result.Captured = result.Result.Time
		if g.last.id == taken.ID {
			result.Captured = max(result.Captured, g.last.time.UnixNano())
		}
		if q.Destination != 0 {
			result.Found, err = g.keepForBackup(ctx, q, taken.ID)
		}
		return err
	})
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (g *group) snapshotFor(ctx context.Context, q *volumepb.Request, why filereplica.Purpose) (taken holder.Snapshot, err error) {
	if q.Since != 0 && g.last.time.After(time.Unix(0, q.Since)) {
		listing, err := g.list(ctx)
		if err != nil {
			ratelog.Warn("cannot list the snapshots, so a new one is taken", "volume", g.name, "error", err)
		}

		if recent, exists := listing.Find(g.last.id); exists && !recent.IsUntrusted {
			return recent, nil
		}
	}
	if why.Reason == volumepb.ReasonBeforeRestore {
		if err := g.excludeHost(ctx); err != nil {
			return taken, err
		}
	}
	if !q.Stop {
		return g.snapshot(ctx, why)
	}

	err = g.driver.withMount(ctx, g.name, stopWorkloads, func(string) (err error) {
		taken, err = g.snapshot(ctx, why)
		return err
	})
	return taken, err
}

// holdTimeout is how long the hold of a project's restore may take to reach the holder.
const holdTimeout = 30 * time.Second

// excludeHost takes a volume from the processes that use its live directories, until the restore of its project has ended. Such a
// restore saves the data long before it replaces it, and a write in between would be in neither.
func (g *group) excludeHost(ctx context.Context) error {
	for began := time.Now(); ; time.Sleep(restartWait / 20) {
		c, err := g.measureIfMounted(ctx)
		if err != nil || !c.isLive {
			return err
		}
		if c.isGuarded {
			break
		}
		if time.Since(began) > holdTimeout {
			return errors.New("the volume's live directory is still in use, because this host has not learned of the restore")
		}
	}

	d, err := g.detach(ctx)
	if err != nil {
		return err
	}
	defer d.close()

	d.reopen()
	return nil
}

// keepForBackup keeps the snapshot that a destination is about to get, and the one that it got last. It reports whether that one
// can be the base of an incremental backup.
func (g *group) keepForBackup(ctx context.Context, q *volumepb.Request, id uint64) (hasBase bool, err error) {
	err = g.withSession(ctx, func(s *holder.Session) error {
		if err := s.Keep(q.Destination, id, volumepb.SnapshotNumber(q.Base)); err != nil {
			return err
		}

		listing, err := s.List()
		base, exists := listing.Find(volumepb.SnapshotNumber(q.Base))
		hasBase = exists && !base.IsUntrusted
		return err
	})
	return hasBase, err
}

func (g *group) deleteSnapshot(ctx context.Context, id []byte) error {
	if err := g.host.MayDelete(); err != nil {
		return err
	}

	err := g.withSession(ctx, func(s *holder.Session) error { return s.Delete(volumepb.SnapshotNumber(id)) })
	if err == nil {
		g.replica.Note("deleted snapshot %.6x", id)
	}
	return err
}
