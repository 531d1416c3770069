package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// sessionCluster implements restoreCluster.
type sessionCluster struct {
	session  *client.Session
	timeout  time.Duration // of each wait
	persists bool          // the restore may take hours, so it outlasts its connection
	ticket   uint64        // see volumes.Target

	released   map[string]*deploy.Deployment // by project
	registers  *client.Registers             // as last read
	incomplete bool                          // some files were restored without all their attributes
}

func (c *sessionCluster) persist(ctx context.Context, step func() error) error {
	if !c.persists {
		return step()
	}
	return c.session.Persist(ctx, c.timeout, step)
}

func (c *sessionCluster) record(p *restorePlan, outcome workload.RestorePhase) error {
	d, err := p.record(c.session, outcome)
	if err == nil {
		c.released[p.Project] = d
	}
	return err
}

func (c *sessionCluster) read(keys []string) (_ map[string][]*workload.Spec, err error) {
	c.registers, err = c.session.Read(keys...)
	if err != nil {
		return nil, err
	}

	values := map[string][]*workload.Spec{}
	for _, key := range keys {
		stored := c.registers.Get(key)
		specs := client.SpecsIn(stored)
		if len(specs) == 0 {
			continue
		}
		if err := stored.CheckSigned(); err != nil {
			return nil, err
		}
		values[key] = specs
	}

	return values, nil
}

func (c *sessionCluster) write(changes []write) error {
	deletions, specs := map[string]*workload.Spec{}, map[string]*workload.Spec{}
	for _, w := range changes {
		if w.spec == nil {
			deletions[w.key] = nil
		} else {
			specs[w.key] = w.spec
		}
	}

	// The cells check each write against the present state, so the deletions cannot share a transaction with their successors.
	if err := deploy.WriteRestoreStep(c.session, c.registers, deletions); err != nil {
		return err
	}
	return deploy.WriteRestoreStep(c.session, c.registers, specs)
}

func (c *sessionCluster) awaitExit(ctx context.Context, keys []string) error {
	var running, unreachable []string
	poll := func() (bool, error) {
		status, err := c.session.Status()
		if err != nil {
			return false, err
		}

		running, unreachable = findInstances(status, keys)
		return len(running) == 0, nil
	}

	// A cell that is cut off takes all instances for unreachable, and one that is behind may not know of the latest start.
	err := c.session.Await(ctx, client.Within(c.timeout, func() (bool, error) {
		if haveExited, err := poll(); !haveExited {
			return false, err
		}
		if err := confirmWithPeers(c.session); err != nil {
			return false, err
		}
		return poll()
	}))
	if errors.Is(err, client.ErrTimeout) {
		return exit.Errorf(exit.Failed, "timed out waiting for %s to exit", strings.Join(running, ", "))
	}

	if len(unreachable) > 0 && err == nil {
		c.session.App.Talk("warning: %s may still run on an unreachable host, and will stop when that host is back", strings.Join(unreachable, ", "))
	}
	return err
}

// placementTimeout limits how long projects that cannot start delay those that start last.
const placementTimeout = 2 * time.Minute

func (c *sessionCluster) awaitPlacement(ctx context.Context, keys []string) {
	isPending := func(w api.WorkloadStatus) bool {
		isSettled := w.State == api.WorkloadScheduled || w.State == api.WorkloadEnded || w.State == api.WorkloadUnsatisfied
		return slices.Contains(keys, w.Key) && (w.Restoring || (!isSettled && len(w.Instances) < w.Replicas))
	}

	// The remaining projects start in any case, and their release reports a lost connection.
	c.session.App.Talk("projects that did not fit on any host at the time of the backup start after the others")
	err := c.session.Await(ctx, client.Within(placementTimeout, func() (bool, error) {
		status, err := c.session.Status()
		return err == nil && !slices.ContainsFunc(status.Workloads, isPending), err
	}))
	if err != nil {
		c.session.App.Talk("warning: starting those projects now, because the wait for the others has failed: %v", err)
	}
}

func confirmWithPeers(s *client.Session) error {
	peers, err := s.CatchUp()
	if err != nil {
		return s.Explain("catch up with the other hosts", err)
	}
	if !peers.Confirms() {
		return exit.Errorf(exit.Failed, "the connected host is cut off from the other hosts\n  Choose another host with --ssh.")
	}
	return nil
}

// findInstances returns the names of the held workloads that run or could still start, and of those with an instance about
// which nothing can be known.
func findInstances(status *api.Status, keys []string) (running, unreachable []string) {
	for _, key := range keys {
		w := client.FindWorkload(status, key)
		if w == nil {
			continue // `colloid run` deletes its job
		}
		if !w.Restoring {
			running = append(running, client.NameOf(key)) // the status is behind
			continue
		}

		for _, i := range w.Instances {
			isHeld := i.State == api.InstanceReserved && i.Digest == w.Digest
			switch {
			case isHeld, i.ExitCode != nil && i.State != api.InstanceUnknown:
			case i.State == api.InstanceUnreachable:
				// One with volumes has lost them, and the reservation of a held revision never starts.
				if w.VolumeGroup == "" && i.Digest != w.Digest {
					unreachable = append(unreachable, client.NameOf(key))
				}
			default:
				running = append(running, client.NameOf(key))
			}
		}
	}

	return slices.Compact(running), slices.Compact(unreachable)
}

func (p *restorePlan) targetOf(v VolumeChange, timeout time.Duration) volumes.Target {
	t := volumes.Target{Name: v.Name, Directories: v.Directories, NoUndo: v.NoUndo, Timeout: timeout}
	t.Label = volumes.Label{ID: p.Saved.ID, Release: p.Release}
	if v.IsNew { // not even going back changes such a volume, so any later command can take the result
		t.IsNew = true
		t.Ticket = p.ID
	}
	if v.isUndo {
		t.Label.Release = p.Saved.Release
	}
	if p.From != "" {
		t.Project = p.Project
	}
	return t
}

func (c *sessionCluster) save(ctx context.Context, p *restorePlan, v VolumeChange) error {
	saved, err := p.targetOf(v, c.timeout).Save(ctx, c.session, p.Saved)
	if errors.Is(err, volumes.ErrIncomplete) {
		c.session.App.Talk("warning: volume %s is not saved, because %v", v.Name, err)
		p.isPartlySaved = true
		return nil
	}
	if err == nil {
		c.session.App.Talk("the current data of volume %s is saved as snapshot %s", v.Name, saved.ID)
	}
	return exit.Wrap("save the current data", err)
}

// othersTimeout limits the waits for a volume that a restore does not need. It may be the reason why a release has failed.
const othersTimeout = time.Minute

func (c *sessionCluster) saveOthers(ctx context.Context, p *restorePlan) {
	for _, name := range p.Others {
		target := volumes.Target{Name: name, Timeout: othersTimeout}
		if _, err := target.Save(ctx, c.session, p.Saved); err != nil {
			c.session.App.Talk("warning: cannot take a snapshot of volume %s: %v\n"+
				"  The restore does not change this volume, but undoing the restore will need --force.", name, err)
		}
	}
}

func (c *sessionCluster) findSaved(ctx context.Context, p *restorePlan, v VolumeChange) (volumes.Source, bool, error) {
	status, err := c.session.Status()
	if err != nil {
		return volumes.Source{}, false, err
	}

	snapshots, err := volumes.Snapshots(ctx, c.session, status, v.Name)
	if err != nil {
		return volumes.Source{}, false, exit.Wrap("find the data from before the restore", err)
	}

	for _, s := range snapshots {
		if s.Reason == volumepb.ReasonBeforeRestore && s.Label.ID == p.Saved.ID {
			return s.Source(v.Name), true, nil
		}
	}

	isResult := func(s *volumes.Snapshot) bool {
		return s.Reason == volumepb.ReasonAfterRestore && s.Label.ID == p.Saved.ID
	}
	isReplaced := slices.ContainsFunc(snapshots, isResult)
	if isReplaced && v.NoUndo {
		return volumes.Source{}, false, exit.Errorf(exit.Failed, "volume %s has been replaced with --no-undo, so the restore can only be "+
			"finished", v.Name)
	}
	if isReplaced {
		return volumes.Source{}, false, exit.Errorf(exit.Failed, "volume %s has been replaced, and no reachable host has the "+
			"snapshot of its earlier data\n"+
			"  Bring back the hosts that are down, or finish the restore.", v.Name)
	}

	// Data is replaced only once the saved snapshot is replicated, so one replica may be missing.
	if down := countUnreachable(status, v.Name); down > 1 {
		return volumes.Source{}, false, exit.Errorf(exit.Failed, "%d replicas of volume %s are down, "+
			"and may have its data from before the restore\n"+
			"  Bring those hosts back, and repeat the command.", down, v.Name)
	}
	return volumes.Source{}, false, nil
}

func countUnreachable(status *api.Status, volume string) (count int) {
	for _, v := range status.Volumes {
		for _, r := range v.Replicas {
			isAway := !r.Reachable || r.Offline
			if v.Name == volume && r.Member && isAway {
				count++
			}
		}
	}
	return count
}

// queueTimeout limits how long new volumes that get no host delay the others.
const queueTimeout = 30 * time.Second

func (c *sessionCluster) queue(ctx context.Context, plans []*restorePlan, check func(*restorePlan) error) {
	began := time.Now()
	for _, p := range plans {
		for _, v := range p.Volumes {
			if !v.IsNew || v.Source.Backup == "" {
				continue
			}

			target := p.targetOf(v, c.timeout)
			target.Check = func() error { return check(p) }
			try := func() (bool, error) {
				status, err := c.session.Status()
				if err != nil {
					return false, err
				}
				return target.Queue(ctx, c.session, status, v.Source)
			}

			err := c.persist(ctx, func() error { return c.session.Await(ctx, client.Within(max(1, queueTimeout-time.Since(began)), try)) })
			if err != nil && ctx.Err() == nil {
				c.session.App.Talk("warning: the download for volume %s begins only if this command keeps running: %v", v.Name, err)
			}
		}
	}
}

func (c *sessionCluster) cancel(ctx context.Context, p *restorePlan, v VolumeChange) error {
	return exit.Wrap("stop the download of "+v.Source.String(), p.targetOf(v, c.timeout).Cancel(ctx, c.session))
}

func (c *sessionCluster) replace(ctx context.Context, p *restorePlan, v VolumeChange, check func() error) error {
	target := p.targetOf(v, c.timeout)
	target.Check = check
	target.Ticket = cmp.Or(target.Ticket, c.ticket)

	err := target.Restore(ctx, c.session, v.Source)
	if volumes.IsDropped(err) {
		c.session.App.Talk("colloid: %v", err)
		c.incomplete = true
	} else if err != nil {
		return exit.Wrap("restore "+v.Source.String(), err)
	}

	c.session.App.Talk("volume %s now has %s", v.Name, describeSource(v))
	return nil
}

func describeSource(v VolumeChange) string {
	if v.Source.Volume != v.Name {
		return fmt.Sprintf("the data of %s from %v", v.Source.Volume, v.Source)
	}
	return fmt.Sprint("the data of ", v.Source)
}
