package volumed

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
	"colloid.net/volumed/holder"
	"colloid.net/volumed/replica"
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

func (v *syncVolume) list(ctx context.Context) (listing holder.Listing, err error) {
	err = v.withSession(ctx, func(s *holder.Session) (err error) {
		listing, err = s.List()
		return err
	})
	return listing, err
}

// addSnapshots completes a reply with the snapshots in this cell's replica.
func (v *syncVolume) addSnapshots(reply *volumepb.Reply) {
	listing, err := v.list(v.ctx)
	reply.Snapshots = summariesOf(listing)
	reply.Incomplete = listing.IsIncomplete
	reply.Unlisted = describe(err)
}

// contents describes the mounted file system of a volume.
type contents struct {
	unix.Statfs_t
	withheld    uint64   // see holder.Grant
	volumes     []string // the names of its top directories
	unusedMount uint64   // see holder.Snapshot
}

// snapshot returns the description of a snapshot with these contents.
func (c *contents) snapshot(why replica.Purpose) holder.Snapshot {
	inodes := c.Files - c.Ffree
	return holder.Snapshot{
		Reason: why.Reason, Label: why.Label.GetId(), Release: why.Label.GetRelease(), IsGood: why.Label.GetGood(),
		Bytes: (c.Blocks - c.Bfree) * uint64(c.Bsize), Files: inodes - min(inodes, reservedInodes+uint64(len(c.volumes))),
	}
}

// measure writes the cached data of the mounted volume to its device, and describes its contents.
func (v *syncVolume) measure(ctx context.Context) (c contents, err error) {
	err = v.daemon.borrowMount(ctx, v.name, holder.Sync, func(root string, grant holder.Grant) error {
		if grant.IsUnused {
			c.unusedMount = grant.Mount
		}

		c.withheld = grant.Withheld
		volumes, err := volumesIn(root)
		if err != nil { // damage must prevent neither a snapshot nor a restore
			ratelog.Warn("cannot list the directories of a volume", "volume", v.name, "error", err)
		}

		c.volumes = volumes
		return os.NewSyscallError("statfs", unix.Statfs(root, &c.Statfs_t))
	})
	return c, err
}

// measureIfMounted is like measure, but returns zero for a volume that is too damaged to be mounted.
func (v *syncVolume) measureIfMounted(ctx context.Context) (contents, error) {
	c, err := v.measure(ctx)
	if errors.Is(err, holder.ErrNotMounted) {
		return contents{}, nil
	}
	return c, err
}

// sync writes the cached data of the mounted volume to its device.
func (v *syncVolume) sync(ctx context.Context) error {
	_, err := v.measure(ctx)
	return err
}

// snapshot takes a snapshot, or returns one that will do; see holder.Session.Take. The caller has the turn.
func (v *syncVolume) snapshot(ctx context.Context, why replica.Purpose) (taken holder.Snapshot, err error) {
	measure := v.measure
	if volumepb.IsUndo(why.Reason) {
		measure = v.measureIfMounted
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

	err = v.withSession(ctx, func(s *holder.Session) (err error) {
		taken, err = s.Take(wanted)
		return err
	})
	if errors.Is(err, holder.ErrNoSpace) {
		return taken, fmt.Errorf("snapshot: %w%s", err, spaceRemedy)
	}
	if err != nil {
		return taken, fmt.Errorf("snapshot: %w", err)
	}

	// A labelled snapshot may be an old one.
	if why.Label == nil || taken.Time.After(began) {
		v.last = lastCapture{began, taken.ID}
		v.schedule = task{}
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
func (v *syncVolume) snapshotIfDue(ctx context.Context, want *volumepb.History) {
	if want.Role != volumepb.Role_ROLE_OWN || want.EverySeconds == 0 {
		v.schedule = task{}
		return
	}

	now := time.Now()
	every := time.Duration(want.EverySeconds) * time.Second
	if now.Sub(v.created) < every || now.Before(v.schedule.due) {
		return
	}

	round := now.Truncate(every)
	if v.last.time.Truncate(every).Equal(round) {
		return
	}

	// After a restart or a failover, this round may already have its snapshot.
	listing, err := v.list(ctx)
	if count := len(listing.Snapshots); count > 0 {
		if newest := listing.Snapshots[count-1]; newest.Time.Truncate(every).Equal(round) {
			v.last = lastCapture{newest.Time, newest.ID}
			return
		}
	}
	if err == nil {
		_, err = v.snapshot(ctx, replica.Purpose{Round: round})
	}
	if err != nil && ctx.Err() == nil {
		ratelog.Warn("cannot take a scheduled snapshot yet", "volume", v.name, "error", err)
	}
	v.schedule.finish(err)
}

// requestedSnapshot answers OPERATION_SNAPSHOT.
func (v *syncVolume) requestedSnapshot(ctx context.Context, q *volumepb.Request, result *volumepb.Reply) error {
	why, err := purposeOf(q)
	if err != nil {
		return err
	}

	// A later snapshot might hold what the release has written.
	if why.Reason == volumepb.ReasonBeforeRelease {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, volumepb.FixTimeout, fmt.Errorf("the volume was busy for %v", volumepb.FixTimeout))
		defer cancel()
	}

	err = v.do(ctx, func(ctx context.Context, _ *volumepb.History) error {
		taken, err := v.snapshotFor(ctx, q, why)
		if err != nil {
			return err
		}

		result.Result = summaryOf(taken)
		result.Captured = result.Result.Time
		if v.last.id == taken.ID {
			result.Captured = max(result.Captured, v.last.time.UnixNano())
		}
		if q.Destination != 0 {
			result.Found, err = v.keepForBackup(ctx, q, taken.ID)
		}
		return err
	})
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (v *syncVolume) snapshotFor(ctx context.Context, q *volumepb.Request, why replica.Purpose) (taken holder.Snapshot, err error) {
	if q.Since != 0 && v.last.time.After(time.Unix(0, q.Since)) {
		listing, err := v.list(ctx)
		if err != nil {
			ratelog.Warn("cannot list the snapshots, so a new one is taken", "volume", v.name, "error", err)
		}

		if recent, exists := listing.Find(v.last.id); exists && !recent.IsUntrusted {
			return recent, nil
		}
	}
	if !q.Stop {
		return v.snapshot(ctx, why)
	}

	err = v.daemon.withMount(ctx, v.name, true, func(string) (err error) {
		taken, err = v.snapshot(ctx, why)
		return err
	})
	return taken, err
}

// keepForBackup keeps the snapshot that a destination is about to get, and the one that it got last. It reports whether that one
// can be the base of an incremental backup.
func (v *syncVolume) keepForBackup(ctx context.Context, q *volumepb.Request, id uint64) (hasBase bool, err error) {
	err = v.withSession(ctx, func(s *holder.Session) error {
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

func (v *syncVolume) deleteSnapshot(ctx context.Context, id []byte) error {
	if err := v.daemon.mayDelete(); err != nil {
		return err
	}

	err := v.withSession(ctx, func(s *holder.Session) error { return s.Delete(volumepb.SnapshotNumber(id)) })
	if err == nil {
		v.replica.Note("deleted snapshot %.6x", id)
	}
	return err
}
