package workloads

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

// A VOLUME of an image becomes a replicated volume when its service is first deployed. From then on, only the stored spec says that the
// service has this volume. A service that exists gets none, because an empty volume would hide the files that its host has kept.

// storedOf returns the deployed spec of a workload of any kind, or nil. What a move from Docker holds has never run.
func (p *placedProject) storedOf(name string) *workload.Spec {
	spec := p.stored[deploy.KeyOf(p.stored, name)]
	if spec == nil || spec.IsBeingMoved() {
		return nil
	}
	return spec
}

// readAliases finds the named volumes that have taken over the data in an image's VOLUME before.
func (p *placedProject) readAliases() {
	p.aliases = map[string]string{}
	for _, r := range p.boundary.own {
		for _, v := range r.Volumes {
			if v.Alias != "" {
				p.aliases[v.Alias] = v.Name
			}
		}
	}

	// A new copy gets the volumes of its original, under its own prefix.
	for _, r := range p.boundary.others {
		isOriginal := len(p.stored) == 0 && r.project == p.original
		for _, v := range r.Volumes {
			alias, hasAlias := strings.CutPrefix(v.Alias, p.original+"-")
			name, isDerived := strings.CutPrefix(v.Name, p.original+"-")
			if isOriginal && hasAlias && isDerived {
				p.aliases[p.WorkloadName(alias)] = p.WorkloadName(name)
			}
		}
	}
}

// placeImageVolumes ties the services to the groups of their images' volumes, and lets each new named volume at the path of such a volume
// take over its data. wanted has the file's volumes.
func (p *placedProject) placeImageVolumes(s *client.Session, wanted []compose.Resource) error {
	mounts := p.VolumeMounts()
	for _, m := range mounts {
		if err := p.takeOver(s, m); err != nil {
			return err
		}
	}
	for alias, name := range p.aliases {
		p.groups[alias] = p.groups[name]
	}

	for _, key := range keysOfProject(p.stored, p.Name) {
		name, volumes := client.NameOf(key), p.stored[key].VolumesFromImage()
		p.KeepImageVolumes(name, volumes)

		for _, v := range volumes {
			isOwnMount := func(m compose.VolumeMount) bool {
				return m.Workload == name && m.Name == v.Name && m.Path == v.MountPath
			}
			if hasName(wanted, v.Name) && p.aliases[v.Name] == "" && !slices.ContainsFunc(mounts, isOwnMount) {
				return exit.Rejected(fmt.Sprintf("the volume %s has the data that %s keeps in its image's VOLUME %s\n"+
					"  Rename the volume or the directory from which the file derives the same name.", v.Name, name, v.MountPath))
			}
		}
	}
	return nil
}

// takeOver makes a named volume an alias, if it does not exist yet and the service has data at its path.
func (p *placedProject) takeOver(s *client.Session, m compose.VolumeMount) error {
	isOwnAndNamed := !m.IsAnonymous && !m.IsExternal
	if !isOwnAndNamed || m.IsPart || p.aliases[m.Name] != "" {
		return nil
	}

	isNew := p.groups[m.Name] == ""
	if stored := p.storedOf(m.Workload); stored != nil {
		for _, v := range stored.VolumesFromImage() {
			hasNoOtherData := isNew || v.Name == m.Name
			if v.MountPath == m.Path && v.Alias == "" && hasNoOtherData {
				p.aliases[m.Name] = v.Name
				s.App.TalkOnce("the volume %s gets the data of %s, and keeps that name in `colloid volumes`", m.Name, v.Name)
			}
		}
		return nil
	}

	// After `colloid delete`, only the name of a group shows where the data is.
	former := compose.AnonymousName(m.Workload, m.Path)
	if !isNew || !slices.Contains(p.unused, former) {
		return nil
	}

	p.aliases[m.Name] = former
	p.groups[former] = former
	s.App.TalkOnce("the volume %s gets the data that %s has left in %s", m.Name, m.Workload, m.Path)
	return p.checkUnused(s, former)
}

// checkUnused refuses a name that the project derives for a volume, if another project has left data under that name.
func (p *placedProject) checkUnused(s *client.Session, name string) error {
	if !slices.Contains(p.unused, name) {
		return nil
	}
	return p.boundary.checkAdoption(s, client.ProjectOf(p.Project), compose.Resource{Name: name})
}

// applyAliases gives the volumes of the converted services the names under which their data is stored.
func (p *placedProject) applyAliases() {
	for _, block := range p.blocks {
		for i, v := range block.Spec.Volumes {
			if name := p.aliases[v.Name]; name != "" {
				block.Spec.Volumes[i].Name = name
				block.Spec.Volumes[i].Alias = v.Name
			}
		}
	}
}

// missingVolumes returns the external volumes of a service that the cluster lacks, and that Docker does not have empty.
func (p *placedProject) missingVolumes(spec *workload.Spec) (names []string) {
	mounts := p.VolumeMounts()
	for _, v := range spec.Volumes {
		isExternal := slices.ContainsFunc(mounts, func(m compose.VolumeMount) bool { return m.Name == v.Name && m.IsExternal })
		isNew := slices.Contains(p.placed, v.Name) && p.groups[v.Name] == ""
		if isExternal && isNew && !p.docker.hasEmptyVolume(p.Project, v.Name) {
			names = append(names, v.Name)
		}
	}
	return names
}

// keepImageVolumes mounts the volumes that the service has got for its image before, and marks its anonymous volumes.
func (d *draft) keepImageVolumes() {
	p, name := d.project, d.Name()
	stored := cmp.Or(p.stored[deploy.KeyOf(p.stored, name)], new(workload.Spec))
	d.Spec.Volumes = slices.Clone(d.Spec.Volumes)

	for i, v := range d.Spec.Volumes {
		// A volume from a version without the mark stays as it is, because hosts of that version could not read the mark.
		if old := findVolume(stored, v.Name); old != nil {
			d.Spec.Volumes[i].Anonymous = old.Anonymous
		} else if p.isAnonymous(name, v) {
			d.Spec.Volumes[i].Anonymous = workload.AnonymousFile
		}
	}

	for _, v := range stored.VolumesFromImage() {
		if !slices.Contains(d.Mounts, v.MountPath) && findVolume(d.Spec, v.Name) == nil {
			d.addImageVolume(v.Name, v.MountPath, stored.Group)
		}
	}
}

// isAnonymous reports whether no name in the file leads to a volume of a workload.
func (p *placedProject) isAnonymous(name string, v workload.Volume) bool {
	isListed := func(m compose.VolumeMount) bool { return m.Workload == name && m.Name == v.Name && m.IsAnonymous }
	return v.Alias == "" && (v.IsFromImage() || slices.ContainsFunc(p.VolumeMounts(), isListed))
}

// unshareAnonymous keeps a one-off job away from the anonymous volumes of its service. Under Docker, the job gets new ones, with the
// image's files. Without a mount it sees those files too, unless they are read-only or another mount hides them.
func (p *placedProject) unshareAnonymous(block workload.Block) {
	spec, stored := block.Spec, cmp.Or(p.storedOf(block.Name), new(workload.Spec))
	mounts := mountPaths(block)
	spec.Volumes = slices.DeleteFunc(slices.Clone(spec.Volumes), func(v workload.Volume) bool {
		old := findVolume(stored, v.Name)
		hasBeenShared := old != nil && old.Anonymous == workload.NotAnonymous // by an earlier version
		isHidden := slices.ContainsFunc(mounts, func(mount string) bool { return mount != "" && strings.HasPrefix(v.MountPath, mount+"/") })
		needsMount := isHidden || spec.ReadOnlyRoot
		return p.isAnonymous(block.Name, v) && !hasBeenShared && !needsMount
	})

	if len(spec.Volumes) == 0 {
		spec.Group = ""
		spec.Replication, spec.ReplicationFactor = workload.ReplicationDefault, 0
		spec.Failover, spec.FailoverAfterSeconds, spec.MaxLossSeconds = workload.FailoverDefault, 0, 0
	}
}

func findVolume(spec *workload.Spec, name string) *workload.Volume {
	if at := slices.IndexFunc(spec.Volumes, func(v workload.Volume) bool { return v.Name == name }); at >= 0 {
		return &spec.Volumes[at]
	}
	return nil
}

// addImageVolume changes a service as a line under `volumes` would. group counts only if the service has no other volume.
func (d *draft) addImageVolume(name, path, group string) {
	spec := d.Spec
	spec.Volumes = append(spec.Volumes, workload.Volume{Name: name, MountPath: path, Anonymous: workload.AnonymousImage})
	spec.Group = cmp.Or(spec.Group, group)
	spec.Stateful = true
	spec.Oversubscribe = false
	spec.Update.StopFirst = false // a volume implies that

	d.Mounts = append(d.Mounts, path)
	if !spec.Job {
		d.Key = workload.Key(workload.KindStateful, d.Name())
	}
}

// getsImageVolumes reports whether the VOLUMEs of a workload's image become replicated volumes now.
func (d *draft) getsImageVolumes() bool {
	hasOneContainer := max(d.Spec.Replicas, d.Spec.StoppedReplicas) == 1 && !d.Spec.EveryCell && !d.Spec.StoppedEveryCell
	isNewService := d.project != nil && d.project.storedOf(d.Name()) == nil
	return isNewService && hasOneContainer && d.Spec.KeepsFiles()
}

// mountImageVolume gives a new service a volume at a path. Its name is that of an anonymous volume there, unless that name is taken.
func (d *draft) mountImageVolume(path string) (name string) {
	p := d.project
	isTaken := func(name string) bool {
		uses := func(r record) bool { return r.group == name || r.mounts(name) }
		return slices.Contains(p.placed, name) || slices.ContainsFunc(slices.Concat(p.boundary.own, p.boundary.others), uses)
	}

	name = compose.AnonymousName(d.Name(), path)
	for n := 2; isTaken(name); n++ {
		name = compose.AnonymousName(d.Name(), fmt.Sprint(path, "-", n))
	}

	p.placed = append(p.placed, name)
	d.addImageVolume(name, path, name)
	d.Notes = append(d.Notes, plan.Note{Part: plan.MountsAt(path), Message: fmt.Sprintf("%s: the image's VOLUME %s is the volume %s\n"+
		"  If the service does not need that data, add `tmpfs: [%[2]s]` to it.", d.Name(), path, name)})
	return name
}

// mountImageVolumes acts on the VOLUMEs at which a pinned workload mounts nothing.
func (d *draft) mountImageVolumes(s *client.Session) error {
	for _, path := range d.unmounted {
		switch {
		case d.Spec.Mounts(path): // it is below another VOLUME
		case d.getsImageVolumes():
			if err := d.project.checkUnused(s, d.mountImageVolume(path)); err != nil {
				return err
			}
		default:
			d.addNote("%s: the image's VOLUME %s stays on one host, and is neither replicated nor backed up", d.Name(), path)
		}
	}
	return nil
}

// imageVolumesOf returns the volumes that the services of a project have, or have had, for their images' VOLUMEs. The values are
// their aliases.
func imageVolumesOf(s *client.Session, project string) (map[string]string, error) {
	status, err := s.Status()
	if err != nil {
		return nil, err
	}
	h, err := deploy.ReadHistory(s, status, project)
	if err != nil {
		return nil, err
	}

	aliases := map[string]string{}
	add := func(specs map[string]*workload.Spec) {
		for _, key := range keysOfProject(specs, project) {
			for _, v := range specs[key].Volumes {
				if v.IsFromImage() || v.Alias != "" {
					aliases[v.Name] = v.Alias
				}
			}
		}
	}

	for _, release := range slices.Backward(h.Releases) {
		add(deploy.SpecsOf(release))
	}
	add(h.Stored)
	return aliases, nil
}
