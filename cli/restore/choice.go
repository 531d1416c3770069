package restore

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/backups"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
	"colloid.net/ipc/api"
)

// latest stands for the newest backup that has all of a project or volume.
const latest = "latest"

// choice holds the flags that select a state.
type choice struct {
	from, cell string
	atText     string
	at         time.Time // zero for no limit

	acceptsDamage bool // see volumes.Source
	isRebuild     bool // from stands for the whole cluster, and may not be the operator's own choice
}

// Register implements volumes.Finder.
func (c *choice) Register(command *cobra.Command) {
	command.Flags().StringVar(&c.atText, "at", "", AtUsage)
	command.Flags().StringVar(&c.from, "from", "", "use this `BACKUP` of \"colloid backups ls\", or the "+latest)
	command.Flags().StringVar(&c.cell, "cell", "", "use the backup destination of this `HOST` (default: the connected host, if it has a destination)")
}

func (c *choice) parse() (err error) {
	if c.atText != "" {
		c.at, err = ParseAt(c.atText, time.Now())
	}
	return err
}

// choose returns the backup that the flags select for a project or a volume, or else the one that decides which
// projects exist.
func (c choice) choose(listed []api.Backup, name, cluster string) (api.Backup, error) {
	id := c.from
	if id == latest {
		id = ""
	}
	if c.at.IsZero() {
		if id == "" && continues(listed, name, cluster) {
			listed = backupsOf(listed, cluster)
		}
		return chooseBackup(listed, id, name, time.Now())
	}

	// A backup takes its snapshots some time after it has begun.
	isLater := func(v api.BackupVolume) bool { return v.Time.After(c.at) }
	listed = slices.DeleteFunc(slices.Clone(listed), func(b api.Backup) bool {
		return b.Time.After(c.at) || slices.ContainsFunc(b.Volumes, isLater)
	})
	if len(listed) == 0 {
		return api.Backup{}, errors.New("no backup is that old")
	}

	// The backups of a cluster that this one has replaced reach further back.
	if b, err := chooseBackup(backupsOf(listed, cluster), "", name, time.Now()); err == nil {
		return b, nil
	}
	return chooseBackup(listed, "", name, time.Now())
}

func backupsOf(listed []api.Backup, cluster string) []api.Backup {
	return slices.DeleteFunc(slices.Clone(listed), func(b api.Backup) bool { return b.Cluster != cluster })
}

// continues reports whether a cluster's own backups have the real data of a project or a volume, although other clusters have
// backups too. That is so if it has restored the data or was the first to save it, and not if it has only deployed the same files.
// Without a name, it must hold for all projects of the other clusters' newest backup.
func continues(listed []api.Backup, name, cluster string) bool {
	own := backupsOf(listed, cluster)
	other := slices.IndexFunc(listed, func(b api.Backup) bool { return b.Cluster != cluster })
	if len(own) == 0 || other < 0 {
		return false
	}

	has := func(b api.Backup, name string) bool {
		_, hasVolume := b.Volume(name)
		return hasVolume || b.HasIntact(name)
	}
	isForeign := func(name string) bool {
		wasRestored := slices.ContainsFunc(own, func(b api.Backup) bool { return has(b, name) && slices.Contains(b.Restored, name) })
		for _, b := range slices.Backward(listed) {
			if has(b, name) {
				return b.Cluster != cluster && !wasRestored
			}
		}
		return true
	}

	if name == "" {
		return !slices.ContainsFunc(listed[other].Projects, isForeign)
	}
	return !isForeign(name)
}

// foundState is a state with the unit that reads its backup, if it is in one.
type foundState struct {
	State
	unit   *backups.Unit
	listed []api.Backup // by that unit
}

// FindState returns the state of some volumes of a project at a time.
func FindState(ctx context.Context, s *client.Session, project string, names []string, at time.Time) (State, error) {
	found, err := choice{at: at}.findState(ctx, s, project, names)
	return found.State, err
}

// findState returns the newest state of some volumes up to c.at. name is that of their project, or of the only volume.
func (c choice) findState(ctx context.Context, s *client.Session, name string, names []string) (foundState, error) {
	status, err := s.Status()
	if err != nil {
		return foundState{}, err
	}

	snapshots, err := readSnapshots(ctx, s, status, names)
	if err != nil {
		s.App.Talk("warning: some snapshots cannot be considered: %v", err)
	}

	onHosts := foundState{State: snapshots.At(c.at)}
	saved, err := c.findBackup(ctx, s, status, name)
	switch {
	case err == nil && isBetter(saved.State, onHosts.State, names, status.Cell.Cluster):
		return saved, nil
	case len(onHosts.Volumes) == 0:
		return onHosts, exit.Errorf(exit.Failed, "the hosts have no snapshot of %s up to %s, and no backup can be used instead: %w\n"+
			"  Choose another time. `colloid volumes history` lists the snapshots of a volume.", name,
			c.at.Local().Format(time.RFC3339), cmp.Or(err, errors.New("the backup has none of the volumes")))
	case errors.As(err, new(unreadableError)):
		s.App.Talk("warning: a backup may have a newer state, but cannot be read: %v", err)
	}

	return onHosts, nil
}

// unreadableError means that there are backups, but that they cannot be used now.
type unreadableError struct{ error }

func (c choice) findBackup(ctx context.Context, s *client.Session, status *api.Status, name string) (foundState, error) {
	if len(status.Backups) == 0 {
		return foundState{}, errors.New("no host has a backup destination that you may read")
	}

	u, err := backups.FindUnit(ctx, s, c.cell)
	if err == nil {
		err = u.CheckTrusted()
	}
	if err != nil {
		return foundState{}, unreadableError{err}
	}

	listed, err := u.List()
	if err != nil {
		return foundState{}, unreadableError{err}
	}

	b, err := c.choose(listed, name, status.Cell.Cluster)
	isPassedOver := func(newer api.Backup) bool {
		return newer.Time.After(b.Time) && !newer.Time.After(c.at) && lacksPartOf(newer, name)
	}
	if err == nil && slices.ContainsFunc(listed, isPassedOver) {
		s.App.Talk("warning: skipping newer backups in which %s is incomplete", name)
	}
	return foundState{stateOf(b, u.Cell), u, listed}, err
}

// stateOf returns all volumes of a backup, which the unit of a cell reads.
func stateOf(b api.Backup, cell string) State {
	st := State{Time: b.Time, Backup: &b, Volumes: map[string]VolumeState{}}
	for _, v := range b.Volumes {
		source := volumes.BackupSource(b.ID, v, cell)
		st.Volumes[v.Name] = VolumeState{Source: source, Time: cmp.Or(v.Time, b.Time), Bytes: v.Bytes}
	}
	return st
}

// isBetter reports whether a backup has a volume that the hosts lack, or a newer state. The hosts thin their snapshots
// sooner than a destination does.
func isBetter(saved, onHosts State, names []string, cluster string) bool {
	if len(onHosts.Volumes) == 0 {
		return true
	}

	var hasMore, hasLess, isNewer, isOlder bool
	for _, name := range names {
		theirs, isSaved := saved.Volumes[name]
		ours, isOnHosts := onHosts.Volumes[name]
		hasMore = hasMore || (isSaved && !isOnHosts)
		hasLess = hasLess || (isOnHosts && !isSaved)
		isNewer = isNewer || theirs.Time.After(ours.Time)
		isOlder = isOlder || theirs.Time.Before(ours.Time)
	}

	isSuccessor := isNewer && !isOlder && saved.Backup.Cluster == cluster
	return !hasLess && (hasMore || isSuccessor)
}
