package volumes

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// Fill is a volume whose first content is a directory or a file.
type Fill struct {
	workload.Fill
	Import Import // applies if IsOnHost
	Group  string // as "colloid volumes" names it
	plan.Use
	Storage Storage

	tree *localTree
	err  error // from Scan or Refuse

	isAttached bool // the directory is the volume itself
	wasFile    bool // from TypeOnHost

	walked string // the walkHash of the last pass, or ""
}

// Refuse takes the place of Scan for a path that must not be read. err becomes the result if the volume needs data. isAttached is set
// if the path is the volume's own live directory.
func (f *Fill) Refuse(err error, isAttached bool) { f.err, f.isAttached = err, isAttached }

// Omit takes the place of Scan for a path that counts as missing.
func (f *Fill) Omit() { f.tree = &localTree{} }

// Scan reads the directory, which need not exist. It does nothing for a path of a host.
func (f *Fill) Scan(project *filetree.Project) error {
	if f.IsOnHost {
		return nil
	}

	f.tree, f.err = scanTree(project, f.Directory)
	if f.err != nil {
		f.err = fmt.Errorf("read %s for volume %s: %w", f.Directory, f.Volume, f.err)
	}
	return f.err
}

// IsMissing reports whether there is nothing to copy. An empty directory still has an owner and a mode.
func (f *Fill) IsMissing() bool {
	if f.IsOnHost {
		return f.Import.Host == "" && f.Import.StartEmpty
	}
	return f.err == nil && f.tree.data == nil
}

// Filler copies local directories into the volumes that lack them. Only volumed knows whether a volume exists, and it
// never replaces one, so a Filler can be interrupted, repeated and run concurrently.
type Filler struct {
	App     *client.App
	Timeout time.Duration // for a volume to become available, and for its replication; 0 waits forever
	Pending []*Fill
	IsLive  bool    // the directories are in use, and need early passes
	Filled  []*Fill // those whose files it has copied
}

// FillExisting handles the volumes whose groups are in use already.
func (f *Filler) FillExisting(ctx context.Context, s *client.Session) error {
	if len(f.Pending) == 0 {
		return nil
	}
	_, err := f.fillAvailable(ctx, s)
	return err
}

// FillRemaining waits for the other groups, which their workloads must have requested, and fills their volumes.
func (f *Filler) FillRemaining(ctx context.Context, s *client.Session) error {
	f.Pending = slices.DeleteFunc(f.Pending, func(fill *Fill) bool {
		startsEmpty := fill.IsMissing() && !fill.IsAwaited && fill.IsNew
		if startsEmpty && !fill.IsOnHost {
			f.App.Talk("%s does not exist, so nothing is copied to volume %s", fill.Directory, fill.Volume)
		}
		if !fill.IsUsed && fill.IsAwaited && fill.IsNew {
			f.App.Talk("warning: volume %s is not filled yet, because no workload uses it now\n"+
				"  Deploy again when one does, or use `colloid run`.", fill.Volume)
		}
		return !fill.IsUsed || !fill.IsAwaited
	})

	if len(f.Pending) == 0 {
		return nil
	}

	since := time.Now()
	var obstacle, reported string
	err := s.Await(ctx, func() (_ bool, err error) {
		before := len(f.Pending)
		obstacle, err = f.fillAvailable(ctx, s)
		switch {
		case err != nil:
			return false, err
		case len(f.Pending) < before:
			since = time.Now()
		case f.Timeout > 0 && time.Since(since) > f.Timeout:
			return false, client.ErrTimeout
		case obstacle != reported && time.Since(since) > 2*time.Second:
			reported = obstacle
			f.App.Talk("%s", obstacle)
		}
		return len(f.Pending) == 0, nil
	})
	if err != nil && obstacle != "" {
		return exit.Errorf(exit.Failed, "%s\n  The volume's workloads do not start until you deploy again.", obstacle)
	}
	return err
}

// fillAvailable handles the pending volumes that it can reach now. obstacle says why another one has to wait.
func (f *Filler) fillAvailable(ctx context.Context, s *client.Session) (obstacle string, err error) {
	status, err := s.Status()
	if err != nil {
		return "", err
	}

	var waiting []*Fill
	for _, fill := range f.Pending {
		c := &Client{ctx: ctx, app: f.App, session: s, status: status, timeout: f.Timeout}
		if fill.IsOnHost && !fill.IsNew && !fill.IsAwaited {
			fill.compare(f.App, nil)
			continue
		}
		if fill.IsMissing() && !fill.IsAwaited {
			if fill.IsNew {
				waiting = append(waiting, fill) // FillRemaining reports it
			}
			continue
		}

		existing, err := c.listVolumes(fill.Group)
		fingerprint, exists := existing[fill.Volume]
		wasFilled := !fill.IsNew && fill.hasRunIn(status)
		switch {
		case err != nil && wasFilled && fill.isAttached:
		case err != nil && wasFilled && fill.IsOnHost:
			fill.compare(f.App, nil)
		case err != nil && wasFilled:
			f.App.Talk("warning: cannot compare %s with volume %s: %v", fill.Directory, fill.Volume, err)
		case err != nil:
			waiting = append(waiting, fill)
			obstacle = cmp.Or(obstacle, fmt.Sprintf("volume %s cannot be filled yet: %v%s", fill.Volume, err, fill.whyUnused(status)))
		case exists:
			fill.compare(f.App, fingerprint)
		case fill.IsRestore:
			f.App.Talk("warning: volume %s is not filled from %s, because it waits for `%s`",
				fill.Volume, fill.Directory, cmdline.Format("colloid volumes import %s FILE", fill.Group))
		default:
			if c.isSynchronous() && len(existing) > 0 && !fill.Import.IsHere { // a move has not started them yet
				f.App.Talk("the workloads of the synchronous volume %s are stopped while %s is added to it", c.Name, fill.Volume)
			}
			if err := c.fill(fill); err != nil {
				return "", fill.failure(err)
			}
			if !fill.IsMissing() {
				f.Filled = append(f.Filled, fill)
			}
		}
	}

	f.Pending = waiting
	return obstacle, nil
}

// listVolumes selects a group, and returns the fingerprints of the volumes that exist in it.
func (c *Client) listVolumes(group string) (map[string][]byte, error) {
	reply, err := c.listGroup(group)
	return reply.GetVolumes(), err
}

func (c *Client) listGroup(group string) (*volumepb.Reply, error) {
	matches := slices.DeleteFunc(slices.Clone(c.status.Volumes), func(v api.VolumeStatus) bool { return v.Name != group })
	switch {
	case len(matches) == 0:
		return nil, fmt.Errorf("%s has not been created", group)
	case len(matches) > 1:
		return nil, fmt.Errorf("a volume of each kind is named %s", group)
	case !matches[0].Serving:
		return nil, fmt.Errorf("%s is %s, and no host serves it", group, matches[0].State)
	}

	c.VolumeStatus = matches[0]
	return c.call(c.Owner, "", &volumepb.Request{Operation: volumepb.Operation_OPERATION_LIST})
}

// Members returns the names of the volumes that have data in a group, such as db-0.
func Members(ctx context.Context, s *client.Session, status *api.Status, group string) ([]string, error) {
	c := &Client{ctx: ctx, app: s.App, session: s, status: status}
	existing, err := c.listVolumes(group)
	return slices.Sorted(maps.Keys(existing)), err
}

// IsUnfinished reports whether deployed workloads wait for a volume that still has no data, as after an interrupted deploy.
func IsUnfinished(ctx context.Context, s *client.Session, status *api.Status, planned *plan.Fill) bool {
	fill := Fill{Use: planned.Use}
	needsCopy := fill.IsAwaited && fill.IsUsed && !fill.IsRestore
	mayWait := needsCopy && !fill.hasRunIn(status)
	return mayWait && IsAbsent(ctx, s, status, planned)
}

// IsAbsent reports whether the owner of a fill's group has answered that the volume has no data.
func IsAbsent(ctx context.Context, s *client.Session, status *api.Status, planned *plan.Fill) bool {
	members, err := Members(ctx, s, status, planned.Group)
	return err == nil && !slices.Contains(members, planned.Source.Volume)
}

// compare warns if the directory differs from the one that has filled the volume.
func (f *Fill) compare(a *client.App, fingerprint []byte) {
	switch {
	case f.IsOnHost && f.Import.Host != "":
		a.Talk("warning: %s is NOT imported, because volume %s already has data", f.Directory, f.Volume)
	case f.IsOnHost || f.isAttached:
	case errors.Is(f.err, fs.ErrPermission) && len(fingerprint) > 0: // root has copied it, as in a move from Docker
	case f.err != nil:
		a.Talk("warning: %v; the volume keeps its data", f.err)
	case f.tree.size.files == 0 || bytes.Equal(fingerprint, f.tree.fingerprint):
	case len(fingerprint) == 0:
		a.Talk("warning: %s is NOT copied, because volume %s has data of its own\n"+
			"  To send files, use `colloid cp`.", f.Directory, f.Volume)
	default:
		a.Talk("warning: %s has changed since it filled volume %s, and the changes are NOT copied\n"+
			"  To send files, use `colloid cp`, or mount configuration read-only.", f.Directory, f.Volume)
	}
}

// fill creates a volume that does not exist.
func (c *Client) fill(f *Fill) error {
	switch {
	case f.IsOnHost:
		return c.fillFromHost(f)
	case f.IsMissing() && f.IsFile && f.IsNew:
		return c.fillEmpty(f)
	}
	return c.copyTree(f)
}

// failure returns the error for a fill that has failed.
func (f *Fill) failure(err error) error {
	remedy := "Deploy again."
	if errors.Is(err, client.ErrNotAuthorized) {
		remedy = "Only an admin can fill a volume. Run `colloid up -d` with an admin's key."
	}
	return exit.Errorf(exit.Failed, "fill volume %s from %s: %w\n  %s", f.Volume, f.Directory, err, remedy)
}

// copyTree makes a pass over the scanned directory.
func (c *Client) copyTree(f *Fill) error {
	if f.err != nil {
		return f.err
	}
	if f.tree.data == nil {
		return fmt.Errorf("the volume waits for data, but the directory does not exist here\n"+
			"  Create it, use `%s`, or go to a machine that has the files.", cmdline.Format("colloid volumes import %s FILE", c.Name))
	}

	c.app.Talk("filling volume %s from %s (%d files, %s)", f.Volume, f.Directory, f.tree.size.files, volumeSize(f.tree.content))
	return c.copyData(f, f.tree.data, f.tree.content)
}

// workloadsIn returns the workloads that use the volume's group.
func (f *Fill) workloadsIn(status *api.Status) (workloads []*api.WorkloadStatus) {
	for _, key := range f.Workloads {
		if w := client.FindWorkload(status, key); w != nil {
			workloads = append(workloads, w)
		}
	}
	return workloads
}

// hasRunIn reports whether an instance that mounts the volume has got past waiting for data.
func (f *Fill) hasRunIn(status *api.Status) bool {
	for _, w := range f.workloadsIn(status) {
		isPastStart := func(i api.InstanceInfo) bool {
			started := []api.InstanceState{api.InstanceReady, api.InstanceUnready, api.InstancePaused, api.InstanceDraining, api.InstanceEnded}
			return slices.Contains(started, i.State)
		}
		if w.Good || slices.ContainsFunc(w.Instances, isPastStart) {
			return true
		}
	}

	return false
}

// whyUnused returns the reason why a workload does not open the group, with a separator, or "".
func (f *Fill) whyUnused(status *api.Status) string {
	for _, w := range f.workloadsIn(status) {
		if w.Reason != "" {
			return " (" + client.NameOf(w.Key) + ": " + client.WithHostNames(status, w.Reason) + ")"
		}
	}
	return ""
}
