package backups

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/workloads"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// target is what to restore. The zero value selects everything.
type target struct{ project, volume string }

// targetIn interprets a name as a project, a volume such as db-0, or a group with one volume. It returns the zero value
// if the backup has none of them.
func targetIn(b api.Backup, name string) target {
	if slices.Contains(b.Projects, name) {
		return target{project: name}
	}
	if _, exists := b.Volume(name); exists {
		return target{volume: name}
	}

	_, hasFirst := b.Volume(name + "-0")
	_, hasSecond := b.Volume(name + "-1")
	if hasFirst && !hasSecond {
		return target{volume: name + "-0"}
	}

	return target{}
}

// chooseBackup returns the backup with an ID, or else the newest that has all of name, which is empty for everything.
// It never chooses between clusters, because a cluster that has just replaced another soon has backups without the data.
func chooseBackup(backups []api.Backup, id, name string, now time.Time) (api.Backup, error) {
	if id != "" {
		i := slices.IndexFunc(backups, func(b api.Backup) bool { return b.ID == id })
		if i < 0 {
			return api.Backup{}, fmt.Errorf("there is no backup %.40q", id)
		}
		if name != "" && targetIn(backups[i], name) == (target{}) {
			return api.Backup{}, fmt.Errorf("backup %s has no volume or project %.80q", id, name)
		}
		return backups[i], nil
	}

	fitting := slices.DeleteFunc(slices.Clone(backups), func(b api.Backup) bool {
		t := targetIn(b, name)
		isAbsent := name != "" && t == target{}
		isIncomplete := t.volume == "" && len(b.Missing) > 0 // a single volume does not need the others
		return isAbsent || isIncomplete || b.IsFromTheFuture(now)
	})

	other := slices.IndexFunc(fitting, func(b api.Backup) bool { return b.Cluster != fitting[0].Cluster })
	switch {
	case other >= 0:
		return api.Backup{}, fmt.Errorf("several clusters have backups here, so choose one with --from, such as %s or %s",
			fitting[0].ID, fitting[other].ID)
	case len(fitting) > 0:
		return fitting[0], nil
	case len(backups) == 0:
		return api.Backup{}, errors.New("the destination has no backups")
	case name == "":
		return api.Backup{}, errors.New("no backup is complete, so choose one with --from")
	}

	return api.Backup{}, fmt.Errorf("no complete backup has a volume or project %.80q", name)
}

// decodeDefinition returns a workload of a backup, which may come from a hostile cell.
func decodeDefinition(saved api.BackupDefinition) (d workloads.Definition, err error) {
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
	volumes map[string]bool
	// workloads holds the keys, by name, of those that exist. Workloads that an interrupted restore has left do not count.
	workloads map[string]string
	// interrupted has the volume groups, without their slots, of those that it has left.
	interrupted map[string]bool
}

// plan lists the changes of one restore.
type plan struct {
	create  []workloads.Definition
	kept    []string // keys of workloads that exist, and keep their present definitions
	volumes []api.BackupVolume
	// replaced names the elements of volumes that exist, and skipped those of the backup that no workload would use.
	replaced, skipped []string
	// images has a workload for each file of the backup that holds a pushed image.
	images map[string]*workload.Spec
	// behind names, by project, the elements of create that are from an earlier release than the others.
	behind map[string][]string
}

// makePlan decides how to restore a target. Workloads that exist are never changed. Volumes are replaced only if they
// belong to the target; others are added if a workload that is created needs them.
func makePlan(b api.Backup, saved []api.BackupDefinition, t target, now cluster) (*plan, error) {
	p := &plan{images: map[string]*workload.Spec{}, behind: map[string][]string{}}
	groups := map[string]bool{} // of the target's workloads
	for _, s := range saved {
		d, err := decodeDefinition(s)
		if err != nil {
			return nil, fmt.Errorf("the backup's definition of %.100q is invalid: %w", s.Key, err)
		}
		if !t.includes(d, now) {
			continue
		}
		if len(d.Spec.Volumes) > 0 {
			groups[d.Spec.GroupName(d.Key)] = true
		}

		p.addImage(s.Image, d.Spec)

		_, name, _ := workload.SplitKey(d.Key)
		if key, exists := now.workloads[name]; exists {
			p.kept = append(p.kept, key)
			continue
		}
		if err := checkRestorable(b, s, d, now); err != nil {
			return nil, fmt.Errorf("%s cannot be restored from backup %s, because %w", client.NameOf(d.Key), b.ID, err)
		}

		p.addWorkload(s, d)
	}

	for _, v := range b.Volumes {
		group, _ := workload.SplitVolumeGroup(v.Name)
		isInProject := t.project != "" && groups[group]
		isTarget := t == target{} || t.volume == v.Name || isInProject
		isCreated := len(p.usersOf(v.Name)) > 0

		exists := now.volumes[v.Name]
		switch {
		case !workload.ValidVolumeGroup(v.Name):
		case isTarget && exists:
			p.replaced = append(p.replaced, v.Name)
			p.volumes = append(p.volumes, v)
		case isCreated && (!exists || now.interrupted[group]):
			if exists {
				p.replaced = append(p.replaced, v.Name)
			}
			p.volumes = append(p.volumes, v)
		case isTarget:
			p.skipped = append(p.skipped, v.Name)
		}
	}

	if t.volume != "" && len(p.skipped) > 0 {
		return nil, fmt.Errorf("no workload uses volume %s: apply one with --await-import, and restore the volume then", t.volume)
	}

	return p, nil
}

func (p *plan) addWorkload(saved api.BackupDefinition, d workloads.Definition) {
	p.create = append(p.create, d)
	if saved.Behind {
		p.behind[d.Spec.Project] = append(p.behind[d.Spec.Project], client.NameOf(d.Key))
	}
}

func (p *plan) addImage(file string, spec *workload.Spec) {
	if file != "" {
		p.images[file] = spec
	}
}

// includes reports whether a workload belongs to the target. A volume needs its workloads only to come into being.
func (t target) includes(d workloads.Definition, now cluster) bool {
	if t.volume != "" {
		group, _ := workload.SplitVolumeGroup(t.volume)
		return d.Spec.IsVolumeGroup(d.Key, t.volume) && (!now.volumes[t.volume] || now.interrupted[group])
	}
	return t.project == "" || d.Spec.Project == t.project
}

// checkRestorable keeps a workload from starting without its secrets or its data.
func checkRestorable(b api.Backup, saved api.BackupDefinition, d workloads.Definition, now cluster) error {
	if d.Spec.IsBeingRestored() {
		return errors.New("it was itself being restored at that time")
	}
	if d.Spec.EnvironmentDigest != [32]byte{} && len(saved.Environment) == 0 {
		return errors.New("that lacks its secrets and files")
	}

	for _, name := range b.Missing {
		if d.Spec.IsVolumeGroup(d.Key, name) && !now.volumes[name] {
			return fmt.Errorf("that lacks volume %s; restore that volume from an older backup first", name)
		}
	}

	return nil
}

// usersOf returns the workloads to create that mount a volume group.
func (p *plan) usersOf(volume string) []workloads.Definition {
	return slices.DeleteFunc(slices.Clone(p.create), func(d workloads.Definition) bool { return !d.Spec.IsVolumeGroup(d.Key, volume) })
}

// held returns versions of the workloads with volumes that make the cluster create those volumes, but do not start.
func (p *plan) held() (held []workloads.Definition) {
	for _, d := range p.create {
		var slots uint16
		for _, v := range p.volumes {
			if _, slot := workload.SplitVolumeGroup(v.Name); d.Spec.IsVolumeGroup(d.Key, v.Name) {
				slots = max(slots, slot+1)
			}
		}

		if slots == 0 {
			continue
		}

		// Stopped workloads and scheduled jobs would not ask for their volumes.
		spec := *d.Spec
		spec.Replicas = slots
		spec.StoppedReplicas = 0
		spec.Schedule = ""
		spec.TimeZone = ""
		spec.DependsOn = []workload.Dependency{{Name: workload.RestoreDependency}}

		// This mark outlasts an apply that follows an interrupted restore.
		spec.Volumes = slices.Clone(spec.Volumes)
		for i := range spec.Volumes {
			if v := &spec.Volumes[i]; v.Backing != workload.BackingHost {
				v.AwaitData = slots
				v.OnlyImport = true
			}
		}

		d.Spec = &spec
		held = append(held, d)
	}

	return held
}

// directoriesOf returns the volumes in a group that the workloads to create mount.
func (p *plan) directoriesOf(group string) []string {
	names := map[string]bool{}
	for _, d := range p.usersOf(group) {
		for _, v := range d.Spec.Volumes {
			if v.Backing != workload.BackingHost {
				names[v.Name] = true
			}
		}
	}

	return slices.Sorted(maps.Keys(names))
}

// describe returns one line for each change, and then the warnings.
func (p *plan) describe() (lines []string) {
	for _, v := range p.volumes {
		if slices.Contains(p.replaced, v.Name) {
			lines = append(lines, "REPLACE the data of volume "+v.Name+"; the present data is kept as a snapshot")
		} else {
			lines = append(lines, "create volume "+v.Name)
		}
	}

	for _, d := range p.create {
		line := "create " + client.NameOf(d.Key) + ", " + workload.Summary(d.Spec)
		if d.Spec.Job && d.Spec.Schedule == "" && d.Spec.Replicas > 0 {
			line += "; it runs again"
		}
		if names := d.Spec.HostDirectories(); len(names) > 0 {
			line += "; no backup has its host directory " + strings.Join(names, ", ")
		}
		lines = append(lines, line)
	}

	for _, key := range p.kept {
		lines = append(lines, "keep the present definition of "+client.NameOf(key))
	}

	for _, name := range p.skipped {
		lines = append(lines, "SKIP volume "+name+", which no workload uses; apply one with --await-import, and restore the volume then")
	}

	for _, project := range slices.Sorted(maps.Keys(p.behind)) {
		lines = append(lines, fmt.Sprintf("warning: project %s is restored as a MIXTURE of releases, because its last one had not taken over %s; "+
			"apply a version that works afterwards, or choose another backup with --from", project, strings.Join(p.behind[project], ", ")))
	}

	return lines
}
