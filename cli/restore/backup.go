package restore

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/backups"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// chooseBackup returns the backup with an ID, or else the newest that has all of name. With no name, any will do.
// It never chooses between clusters, because a cluster that has just replaced another soon has backups without the data.
func chooseBackup(listed []api.Backup, id, name string, now time.Time) (api.Backup, error) {
	if id != "" {
		i := slices.IndexFunc(listed, func(b api.Backup) bool { return b.ID == id })
		if i < 0 {
			return api.Backup{}, fmt.Errorf("there is no backup %.40q", id)
		}
		if name != "" && backups.TargetIn(listed[i], name) == (backups.Target{}) {
			return api.Backup{}, fmt.Errorf("backup %s has no volume or project %.80q", id, name)
		}
		return listed[i], nil
	}

	// The volume of a deleted workload has a name like that of its project, and must not stand in for the project.
	isProject := slices.ContainsFunc(listed, func(b api.Backup) bool { return slices.Contains(b.Projects, name) })
	fitting := slices.DeleteFunc(slices.Clone(listed), func(b api.Backup) bool {
		hasVolume := !isProject && backups.TargetIn(b, name).Volume != ""
		fits := name == "" || b.HasIntact(name) || hasVolume
		return !fits || b.IsFromTheFuture(now)
	})

	other := slices.IndexFunc(fitting, func(b api.Backup) bool { return b.Cluster != fitting[0].Cluster })
	switch {
	case other >= 0:
		return api.Backup{}, fmt.Errorf("several clusters have backups at this destination\n"+
			"  Choose a backup with --from, such as %s or %s.",
			fitting[0].ID, fitting[other].ID)
	case len(fitting) > 0:
		return fitting[0], nil
	case len(listed) == 0:
		return api.Backup{}, errors.New("the destination has no backups")
	case name == "":
		return api.Backup{}, errors.New("all backups are dated in the future\n" +
			"  Check your machine's clock, or choose a backup with --from.")
	}

	return api.Backup{}, fmt.Errorf("no backup has a complete copy of a volume or project named %.80q", name)
}

// lacksPartOf reports whether a backup has failed to save a project or a volume.
func lacksPartOf(b api.Backup, name string) bool {
	return slices.Contains(b.Incomplete, name) || slices.Contains(b.Missing, name)
}

// sources is the choice of backups for a restore.
type sources struct {
	// newest decides which projects exist, so that an older backup brings back no project that was deleted.
	newest api.Backup
	// older has the newest intact backup of each project that is incomplete in newest, or the zero value if there is none.
	older map[string]api.Backup
}

// chooseSources returns the backups that the flags select for one project, or for all if project is empty.
func (c choice) chooseSources(listed []api.Backup, project, cluster string) (s sources, err error) {
	s.newest, err = c.choose(listed, project, cluster)
	if err != nil || project != "" {
		return s, err
	}

	s.older = map[string]api.Backup{}
	for _, project := range s.newest.Incomplete {
		s.older[project] = api.Backup{}
		at := slices.IndexFunc(listed, func(b api.Backup) bool { return precedes(b, s.newest) && b.HasIntact(project) })
		if at >= 0 {
			s.older[project] = listed[at]
		}
	}

	return s, nil
}

func precedes(a, b api.Backup) bool { return a.Cluster == b.Cluster && a.Time.Before(b.Time) }

// of returns the backup from which a project comes, or the zero value.
func (s sources) of(project string) api.Backup {
	if b, isOlder := s.older[project]; isOlder {
		return b
	}
	return s.newest
}

// projects returns all projects to restore. Those of the newest backup come first, so that they win where two projects claim
// the same volume, route or port.
func (s sources) projects(now cluster) []string {
	projects := slices.Clone(s.newest.Projects)
	for _, v := range s.newest.Volumes {
		if user := firstUser(now.workloads, v.Name); user != "" {
			projects = append(projects, user)
		}
	}

	slices.SortFunc(projects, func(a, b string) int { return cmp.Or(s.of(b).Time.Compare(s.of(a).Time), cmp.Compare(a, b)) })
	return slices.Compact(projects)
}

// decodeDefinition returns a workload of a backup, which may come from a hostile cell.
func decodeDefinition(saved api.BackupDefinition) (d Definition, err error) {
	d.Key = saved.Key
	d.Spec, err = workload.Decode(saved.Spec)
	if err != nil {
		return d, err
	}
	if err := workload.CheckKey(d.Key, d.Spec); err != nil {
		return d, err
	}

	if len(saved.Environment) == 0 {
		return d, nil
	}

	environment, err := workload.DecodeEnvironment(saved.Environment)
	if err != nil {
		return d, fmt.Errorf("decode its secrets and files: %w", err)
	}

	d.Environment = *environment
	d.Spec, err = workload.Join(d.Spec, environment.Launch)
	return d, err
}

// cluster is the present state that a restore depends on.
type cluster struct {
	volumes   map[string]bool
	workloads map[string]*workload.Spec // by key
}

// keyOf returns the key of the workload with a name, or "".
func (c cluster) keyOf(name string) string {
	for key := range c.workloads {
		if client.NameOf(key) == name {
			return key
		}
	}
	return ""
}

func (c cluster) keysOf(project string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.workloads)), func(key string) bool {
		spec := c.workloads[key]
		return spec.ProjectName(key) != project || spec.Client != ""
	})
}

func (c cluster) hasProject(project string) bool { return len(c.keysOf(project)) > 0 }

// savedSpecs returns the workloads of a backup by key, without their launch settings.
func savedSpecs(saved []api.BackupDefinition) (map[string]*workload.Spec, error) {
	specs := map[string]*workload.Spec{}
	for _, s := range saved {
		// A backup unit saves only specs that it can decode, so no project can cause this error.
		spec, err := workload.Decode(s.Spec)
		if err != nil {
			return nil, fmt.Errorf("the backup's definition of %.100q is invalid: %w", s.Key, err)
		}
		specs[s.Key] = spec
	}

	return specs, nil
}

// selection is what one project gets from a backup or from the hosts' snapshots.
type selection struct {
	Restoration
	warnings []string
	// missing has the project's volumes that the backup has failed to save.
	missing []string
	// images has a workload for each file of the backup that holds a pushed image.
	images map[string]*workload.Spec
}

// selectProject decides what a project gets from a backup that the unit of a cell reads.
func selectProject(b api.Backup, cell string, saved []api.BackupDefinition, project string, now cluster) (*selection, error) {
	specs, err := savedSpecs(saved)
	if err != nil {
		return nil, err
	}

	p := &selection{images: map[string]*workload.Spec{}}
	p.Restoration = Restoration{Project: project, Summary: summaryOf(b.ID), State: stateOf(b, cell)}
	users := map[string]*workload.Spec{} // of volumes
	for _, key := range now.keysOf(project) {
		users[key] = now.workloads[key]
	}

	var behind []string // the workloads that are from an earlier release than the others
	for _, s := range saved {
		if specs[s.Key].ProjectName(s.Key) != project {
			continue
		}

		d, err := decodeDefinition(s)
		if err != nil {
			return nil, fmt.Errorf("the backup's definition of %.100q is invalid: %w", s.Key, err)
		}

		p.State.Definitions = append(p.State.Definitions, s)
		if s.Image != "" {
			p.images[s.Image] = d.Spec
		}
		if present := now.workloads[d.Key]; present == nil || len(present.Volumes) == 0 {
			users[d.Key] = d.Spec
		}

		name := client.NameOf(d.Key)
		if now.keyOf(name) != "" {
			continue
		}
		if err := checkRestorable(b, s, d, now); err != nil {
			return nil, fmt.Errorf("%s cannot be restored from backup %s, because %w", name, b.ID, err)
		}

		p.Create = append(p.Create, d)
		if s.Behind {
			behind = append(behind, name)
		}
	}

	maps.DeleteFunc(p.State.Volumes, func(name string, _ VolumeState) bool { return firstUser(users, name) == "" })
	if len(p.State.Definitions)+len(p.State.Volumes) == 0 {
		return nil, fmt.Errorf("backup %s has no project %.80q\n  For a single volume, use `colloid volumes restore`.", b.ID, project)
	}

	for _, name := range b.Missing {
		if firstUser(users, name) != "" {
			p.missing = append(p.missing, name)
		}
	}

	if len(behind) > 0 {
		p.warnings = append(p.warnings, fmt.Sprintf("warning: project %s is restored as a MIXTURE of releases, "+
			"because its last release had not reached %s\n"+
			"  Apply a version that works afterwards, or choose another backup with --from.", project,
			strings.Join(behind, ", ")))
	}
	return p, nil
}

// checkMissing refuses an incomplete backup, unless the operator allows gaps. Old code and old volumes beside one with new data
// would be a state that never existed.
func (p *selection) checkMissing() error {
	if len(p.missing) == 0 {
		return nil
	}

	gap := fmt.Sprintf("backup %s lacks volume %s", p.State.Backup.ID, strings.Join(p.missing, ", "))
	if !p.AllowsGaps {
		return exit.Errorf(exit.Failed, "%s, so nothing was changed\n"+
			"  Choose another backup with --from, or add --force to restore the rest of the project.", gap)
	}

	p.warnings = append(p.warnings, "warning: "+gap+", which is NOT restored")
	return nil
}

// firstUser returns the first project that mounts a volume, or "".
func firstUser(specs map[string]*workload.Spec, volume string) string {
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		if workload.ValidVolumeGroup(volume) && specs[key].IsVolumeGroup(key, volume) {
			return specs[key].ProjectName(key)
		}
	}
	return ""
}

// checkRestorable keeps a workload from starting without its secrets or its data.
func checkRestorable(b api.Backup, saved api.BackupDefinition, d Definition, now cluster) error {
	if d.Spec.IsBeingRestored() {
		return errors.New("the project was being restored when that backup was made")
	}
	if d.Spec.EnvironmentDigest != [32]byte{} && len(saved.Environment) == 0 {
		return errors.New("the backup lacks its secrets and files")
	}

	for _, name := range b.Missing {
		if d.Spec.IsVolumeGroup(d.Key, name) && !now.volumes[name] {
			return fmt.Errorf("the backup lacks volume %s\n  Restore the project from an older backup first.", name)
		}
	}

	return nil
}
