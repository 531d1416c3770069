package restore

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/backups"
	"colloid.net/cli/client"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// chooseBackup returns the backup with an ID, or else the newest that has all of name, which is empty for everything.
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

	fitting := slices.DeleteFunc(slices.Clone(listed), func(b api.Backup) bool {
		t := backups.TargetIn(b, name)
		isAbsent := name != "" && t == backups.Target{}
		needsNothingElse := t.Volume != "" || slices.Contains(b.Intact, name)
		isIncomplete := len(b.Missing) > 0 && !needsNothingElse
		return isAbsent || isIncomplete || b.IsFromTheFuture(now)
	})

	other := slices.IndexFunc(fitting, func(b api.Backup) bool { return b.Cluster != fitting[0].Cluster })
	switch {
	case other >= 0:
		return api.Backup{}, fmt.Errorf("several clusters have backups here, so choose one with --from, such as %s or %s",
			fitting[0].ID, fitting[other].ID)
	case len(fitting) > 0:
		return fitting[0], nil
	case len(listed) == 0:
		return api.Backup{}, errors.New("the destination has no backups")
	case name == "":
		return api.Backup{}, errors.New("no backup is complete, so choose one with --from")
	}

	return api.Backup{}, fmt.Errorf("no complete backup has a volume or project %.80q", name)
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

	d.Spec.Conversion = workload.ConversionNone
	d.Spec.ConversionID = 0
	if len(saved.Environment) == 0 {
		return d, nil
	}

	environment, err := workload.DecodeEnvironment(saved.Environment)
	if err != nil {
		return d, err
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

// selection divides a restore among the projects.
type selection struct {
	restorations []Restoration
	warnings     []string
	// images has a workload for each file of the backup that holds a pushed image.
	images map[string]*workload.Spec
}

// makePlan decides what one project, or each for "", gets from a backup that the unit of a cell reads.
func makePlan(b api.Backup, cell string, saved []api.BackupDefinition, only string, now cluster) (*selection, error) {
	p := &selection{images: map[string]*workload.Spec{}}
	projects := map[string]*Restoration{}
	users := map[string]*workload.Spec{} // of volumes
	maps.Copy(users, now.workloads)

	include := func(project string) *Restoration {
		if projects[project] == nil {
			state := stateOf(b, cell)
			state.Volumes = map[string]VolumeState{}
			projects[project] = &Restoration{Project: project, Summary: summaryOf(b.ID), State: state}
		}
		return projects[project]
	}

	behind := map[string][]string{} // by project, the workloads that are from an earlier release than the others
	for _, s := range saved {
		d, err := decodeDefinition(s)
		if err != nil {
			return nil, fmt.Errorf("the backup's definition of %.100q is invalid: %w", s.Key, err)
		}

		project, name := d.Spec.ProjectName(d.Key), client.NameOf(d.Key)
		if only != "" && project != only {
			continue
		}

		q := include(project)
		q.State.Definitions = append(q.State.Definitions, s)
		if s.Image != "" {
			p.images[s.Image] = d.Spec
		}
		if users[d.Key] == nil || len(users[d.Key].Volumes) == 0 {
			users[d.Key] = d.Spec
		}
		if now.keyOf(name) != "" {
			continue
		}

		if err := checkRestorable(b, s, d, now); err != nil {
			return nil, fmt.Errorf("%s cannot be restored from backup %s, because %w", name, b.ID, err)
		}
		q.Create = append(q.Create, d)
		if s.Behind {
			behind[project] = append(behind[project], name)
		}
	}

	// A volume that several projects share is replaced once.
	all := stateOf(b, cell).Volumes
	for _, name := range slices.Sorted(maps.Keys(all)) {
		switch project := firstUser(users, name, only); {
		case project != "":
			include(project).State.Volumes[name] = all[name]
		case only == "" && workload.ValidVolumeGroup(name):
			p.warnings = append(p.warnings, "SKIP volume "+name+", which no workload uses; apply one with --await-import, "+
				"and run `colloid volume restore` then")
		}
	}

	if len(projects) == 0 && only != "" {
		return nil, fmt.Errorf("backup %s has no project %.80q; for a single volume, use `colloid volume restore`", b.ID, only)
	}

	for _, project := range slices.Sorted(maps.Keys(projects)) {
		p.restorations = append(p.restorations, *projects[project])
		if names := behind[project]; len(names) > 0 {
			p.warnings = append(p.warnings, fmt.Sprintf("warning: project %s is restored as a MIXTURE of releases, because its last one "+
				"had not taken over %s; apply a version that works afterwards, or choose another backup with --from", project,
				strings.Join(names, ", ")))
		}
	}

	return p, nil
}

// firstUser returns the first project that mounts a volume, or "". If only is not empty, it ignores all others.
func firstUser(specs map[string]*workload.Spec, volume, only string) string {
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		project := specs[key].ProjectName(key)
		isIncluded := only == "" || project == only
		if isIncluded && workload.ValidVolumeGroup(volume) && specs[key].IsVolumeGroup(key, volume) {
			return project
		}
	}
	return ""
}

// checkRestorable keeps a workload from starting without its secrets or its data.
func checkRestorable(b api.Backup, saved api.BackupDefinition, d Definition, now cluster) error {
	if d.Spec.IsBeingRestored() {
		return errors.New("it was itself being restored at that time")
	}
	if d.Spec.EnvironmentDigest != [32]byte{} && len(saved.Environment) == 0 {
		return errors.New("that lacks its secrets and files")
	}

	for _, name := range b.Missing {
		if d.Spec.IsVolumeGroup(d.Key, name) && !now.volumes[name] {
			return fmt.Errorf("that lacks volume %s; restore the project from an older backup first", name)
		}
	}

	return nil
}
