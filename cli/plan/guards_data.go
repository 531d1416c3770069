package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// checkMounts requires each writable volume of a service to stay mounted at its path, unless it is removed on purpose.
func checkMounts(j *judge, st *Step) (messages []string) {
	if len(checkProject(j, st)) > 0 {
		return nil // the mounts are another project's
	}

	for _, old := range st.previous {
		// Even with --force, a host refuses to move a workload from its data to another group.
		remedy := "use --force"
		if len(st.Spec.Volumes) > 0 && st.Spec.Group != old.Group {
			remedy = "delete the workload first, which keeps the old volume"
		}

		for _, v := range old.Volumes {
			isSame := func(other workload.Volume) bool { return other.Name == v.Name && other.MountPath == v.MountPath }
			hasData := !old.Job && !v.ReadOnly && !st.dropsImageVolume(v)
			if hasData && !slices.ContainsFunc(st.Spec.Volumes, isSame) && !slices.Contains(st.removedVolumes(old.Spec), v) {
				messages = append(messages, fmt.Sprintf("%s: volume %s would no longer be mounted at %s, so the workload would start without that data\n"+
					"  Check the volume's name and path, or %s.", st.Name(), v.Name, v.MountPath, remedy))
			}
		}
	}

	return messages
}

// removedVolumes returns the volumes whose line was deleted from a Compose service. A typo cannot do that: it would
// leave either the name or the path.
func (st *Step) removedVolumes(old *workload.Spec) []workload.Volume {
	if st.Origin != FromCompose && st.Replaces == "" { // only a Compose service changes its kind
		return nil
	}

	isNew := func(v workload.Volume) bool { return !hasVolume(old, v.Name) }
	if slices.ContainsFunc(st.Spec.Volumes, isNew) {
		return nil // the name of an anonymous volume changes with its path
	}

	return slices.DeleteFunc(slices.Clone(old.Volumes), func(v workload.Volume) bool {
		return hasVolume(st.Spec, v.Name) || slices.Contains(st.Mounts, v.MountPath) || st.dropsImageVolume(v)
	})
}

func hasVolume(spec *workload.Spec, name string) bool {
	return slices.ContainsFunc(spec.Volumes, func(v workload.Volume) bool { return v.Name == name })
}

// noteRemovedVolumes names the data that a service will run without.
func noteRemovedVolumes(_ *judge, st *Step) (messages []string) {
	for _, old := range st.previous {
		for _, v := range st.removedVolumes(old.Spec) {
			messages = append(messages, fmt.Sprintf("warning: %s no longer mounts the volume %s at %s; "+
				"the volume keeps its data, and can be mounted again", st.Name(), v.Name, v.MountPath))
		}
	}
	return messages
}

// anonymousVolumes returns the paths at which a service has had data that stays on one host.
func (st *Step) anonymousVolumes() (paths []string) {
	for _, old := range st.previous {
		paths = append(paths, old.AnonymousVolumes()...)
	}
	return paths
}

// checkHiddenData keeps an empty volume from covering the data in an image's VOLUME.
func checkHiddenData(_ *judge, st *Step) (messages []string) {
	for _, path := range st.anonymousVolumes() {
		covers := func(v workload.Volume) bool { return strings.HasPrefix(path+"/", v.MountPath+"/") }
		if slices.ContainsFunc(st.Spec.Volumes, covers) {
			messages = append(messages, fmt.Sprintf("%s: the new volume would not have the data that is in %.200q now\n"+
				"  Save what you need with `colloid cp`, and then use --force.", st.Name(), path))
		}
	}
	return messages
}

// checkKindChange refuses to place a service anew if that could take it away from the data in its image's VOLUMEs.
func checkKindChange(j *judge, st *Step) []string {
	paths := st.anonymousVolumes()
	if st.Replaces == "" || len(paths) == 0 || len(j.view.Status.Cells) <= 1 {
		return nil
	}

	return fault("%s: adding a first volume or removing the last one may move the service to another host, without its data in %q\n"+
		"  Save that data with `colloid cp` and mount a volume there, or use --force.", st.Name(), paths)
}

// checkHostMounts refuses to show a service the same path on another host, where it would not find its data.
func checkHostMounts(j *judge, st *Step) (messages []string) {
	for _, old := range j.replaced(st).hostMounts() {
		for _, m := range st.Spec.HostMounts {
			changesHost := old.Host != "" && m.Host != "" && m.Host != old.Host
			if m.Target == old.Target && !old.ReadOnly && changesHost {
				messages = append(messages, fmt.Sprintf("%s: its data in %s would stay behind on %s\n  Stop it, copy the files to %s, and then use --force.",
					st.Name(), old.Path, old.Host, m.Host))
			}
		}
	}
	return messages
}

// checkInstallations refuses a new mount of a path for which another project waits, because its host has been reinstalled. The
// host would create an empty directory there.
func checkInstallations(j *judge, st *Step) (messages []string) {
	for _, m := range st.Spec.HostMounts {
		isSame := func(old workload.HostMount) bool { return old.Host == m.Host && old.Path == m.Path }
		if m.Host == "" || m.Cell != j.view.cellOf(m.Host) || slices.ContainsFunc(j.replaced(st).hostMounts(), isSame) {
			continue
		}

		isEarlier := func(old workload.HostMount) bool { return contains(old, m) && old.Cell != 0 && old.Cell != m.Cell }
		for _, key := range slices.Sorted(maps.Keys(j.before)) {
			if slices.ContainsFunc(j.before[key].HostMounts, isEarlier) {
				messages = append(messages, fmt.Sprintf("%s: %s may be empty, because %s has mounted it from an earlier installation of %s\n"+
					"  Put the data back on that host, and then use --force.", st.Name(), m.Path, nameOf(key), m.Host))
			}
		}
	}
	return messages
}

// checkHostNames requires the host of each path to be exactly one member.
func checkHostNames(j *judge, st *Step) []string {
	counts := map[string]int{}
	for _, cell := range j.view.Status.Cells {
		if cell.State != api.MemberGone {
			counts[cell.Hostname]++
		}
	}

	for _, m := range st.Spec.HostMounts {
		if m.Host != "" && counts[m.Host] != 1 {
			return fault("cannot find %s, because %d hosts are named %s; the hosts' names are %s",
				m.Path, counts[m.Host], m.Host, strings.Join(slices.Sorted(maps.Keys(counts)), ", "))
		}
	}
	return nil
}

// checkFiles keeps a directory from taking the place of a file. That happens if the source of a bind mount is missing on the
// operator's machine.
func checkFiles(_ *judge, st *Step) (messages []string) {
	for _, v := range st.Spec.Volumes {
		source, hasSource := st.Sources[v.Name]
		if !hasSource || source.IsOnHost || source.Type == SourceFile {
			continue
		}

		isFile := func(name string) bool { return withoutDetails(name) == "file "+v.MountPath }
		if slices.ContainsFunc(st.previous, func(old revision) bool { return slices.ContainsFunc(old.sealed, isFile) }) {
			messages = append(messages, fmt.Sprintf("%s: the file %s would become a directory, because %s is not a file on this machine\n"+
				"  Provide it, or use --force.", st.Name(), v.MountPath, source.Directory))
		}
	}

	return messages
}

// checkUnreadGroups refuses to create a group while its data may be in one that could not be read and that no workload uses.
func checkUnreadGroups(j *judge, st *Step) []string {
	unused := slices.DeleteFunc(slices.Clone(st.UnreadGroups), func(group string) bool { return len(j.view.usersOf(group)) > 0 })
	if len(unused) == 0 {
		return nil
	}

	return fault("%s would start on a new volume, but its data may be in an unused group: %s\n"+
		"  If you know that the group has this project's data, and not a preview's, add `x-colloid: {group: %s}` to the service.\n"+
		"  To start empty, deploy with --force.",
		st.Name(), strings.Join(unused, ", "), unused[0])
}

// checkSecondWriter refuses a job that runs a service's program while that service writes to the same data. The lock files of
// databases do not keep a second copy out, because both have the same process ID in their containers.
func checkSecondWriter(j *judge, st *Step) []string {
	service := j.view.statusOf(st.Duplicates)
	if st.Duplicates == "" || service == nil || len(service.Instances) == 0 || !st.Spec.WritesData() {
		return nil
	}

	written := st.Spec.Unreplicated()
	if i := slices.IndexFunc(st.Spec.Volumes, func(v workload.Volume) bool { return !v.ReadOnly }); i >= 0 {
		written = []string{"volume " + st.Spec.Volumes[i].Name}
	}

	name := nameOf(st.Duplicates)
	return fault("%s is running, and a second copy of it could corrupt %s\n  Give the command to run, or stop it with `%s`.",
		name, written[0], cmdline.Format("colloid scale %s=0 --wait", name))
}

// checkOrphans refuses to start a new workload on a volume to which an orphan still writes, as when a service has been renamed.
func checkOrphans(j *judge, st *Step) []string {
	for _, key := range j.goal.Orphans {
		if slices.ContainsFunc(j.view.Workloads[key].Specs, func(old *workload.Spec) bool { return st.inheritsVolume(key, old) }) {
			return fault("%s is no longer in the project, but writes to a volume that a new service mounts\n"+
				"  Deploy with --remove-orphans to stop the old service first.", nameOf(key))
		}
	}
	return nil
}

// inheritsVolume reports whether the step creates a workload that writes to a volume to which another one writes too.
func (st *Step) inheritsVolume(key string, other *workload.Spec) bool {
	if st.Result != Created || other.Replicas == 0 || st.Spec.GroupName(st.Key) != other.GroupName(key) {
		return false
	}

	for _, v := range st.Spec.Volumes {
		isWritten := func(o workload.Volume) bool { return o.Name == v.Name && !o.ReadOnly }
		if !v.ReadOnly && slices.ContainsFunc(other.Volumes, isWritten) {
			return true
		}
	}

	return false
}

// checkImportsAreIdle refuses to import a path to which a workload still writes, because its later writes would be lost.
func checkImportsAreIdle(j *judge, st *Step) (messages []string) {
	for _, old := range st.previous {
		for _, path := range old.Unreplicated() {
			imports := func(fill *Fill) bool {
				return fill.Source.IsOnHost && fill.IsNew && workload.IsWithin(path, fill.Source.Directory)
			}
			if old.Replicas > 0 && slices.ContainsFunc(j.Fills, imports) {
				messages = append(messages, fmt.Sprintf("%s still writes to %s\n  Run `%s` first.",
					st.Name(), path, cmdline.Format("colloid stop %s --wait", st.Name())))
			}
		}
	}
	return messages
}

// checkFailover finds a step that turns off the automatic failover of a synchronous volume. The hosts refuse a change of its kind.
func checkFailover(j *judge, st *Step) []string {
	hadFailover := slices.ContainsFunc(j.replaced(st).Specs, failsOverWithoutLoss)
	if !hadFailover || !st.Spec.IsSync() || failsOverWithoutLoss(st.Spec) {
		return nil
	}

	return fault("warning: %s will no longer fail over by itself\n"+
		"  To keep failover, leave replication_factor at 3 or more, and do not set no_failover.", st.Name())
}

func failsOverWithoutLoss(spec *workload.Spec) bool {
	factor := cmp.Or(spec.ReplicationFactor, workload.ReplicationFactorDefault)
	return spec.IsSync() && factor >= 3 && !spec.NoFailover
}
