package workloads

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/internal/workload"
)

// checkUpdate rejects changes that are valid but probably typos, and whose damage no health check would notice: the new
// instances become ready without their data, or a VIP no longer reaches them. --force skips it.
func checkUpdate(st Step) error {
	if st.IsRestored {
		return nil
	}

	var previous []*workload.Spec
	for _, v := range client.LiveValues(cmp.Or(st.replaced, st.held)) {
		if old, err := workload.Decode(v.Value); err == nil {
			previous = append(previous, old)
		}
		if err := checkFiles(v.Sealed, st); err != nil {
			return err
		}
	}

	for _, old := range previous {
		for _, path := range old.AnonymousVolumes() {
			if slices.ContainsFunc(st.Spec.Volumes, func(v workload.Volume) bool { return strings.HasPrefix(path+"/", v.MountPath+"/") }) {
				return fmt.Errorf("the new volume would not have the data that is in %.200q now\n"+
					"  Save what you need with `colloid cp`, and then use --force.", path)
			}
		}

		if err := checkHostMounts(old, st.Spec); err != nil {
			return err
		}
		if err := checkMounts(old, st.Spec, st.removedVolumes(old)); err != nil {
			return err
		}
	}

	return checkTargets(previous, st.Spec)
}

// checkKindChange refuses to place a service anew if that could take it away from the data in its image's VOLUMEs.
func checkKindChange(s *client.Session, st Step) error {
	if st.replaced == nil {
		return nil
	}

	var paths []string
	for _, v := range client.LiveValues(st.replaced) {
		if old, err := workload.Decode(v.Value); err == nil {
			paths = append(paths, old.AnonymousVolumes()...)
		}
	}
	if len(paths) == 0 {
		return nil
	}

	status, err := s.Status(false)
	if err != nil || len(status.Cells) <= 1 {
		return err
	}

	return Rejected(fmt.Sprintf("%s: adding a first volume or removing the last one may move the service to another host, "+
		"without its data in %q\n"+
		"  Save that data with `colloid cp` and mount a volume there, or use --force.", client.NameOf(st.Key), paths))
}

// checkFiles keeps a directory from taking the place of a file, which sealed describes. That happens if the source of a
// bind mount is missing on this machine.
func checkFiles(sealed []string, st Step) error {
	spec, _ := workload.Join(st.Spec, st.Launch) // validated before it was split
	for _, v := range spec.Volumes {
		isFile := func(name string) bool { return strings.HasPrefix(name, "file "+v.MountPath+" mode=") }
		source := st.sources[v.Name]
		if source.IsOnHost {
			continue
		}

		info, err := os.Stat(source.Directory)
		staysFile := err == nil && !info.IsDir()
		if source.Directory != "" && !staysFile && slices.ContainsFunc(sealed, isFile) {
			return fmt.Errorf("the file %s would become a directory, because %s is not a file on this machine\n"+
				"  Provide it, or use --force.", v.MountPath, source.Directory)
		}
	}

	return nil
}

// removedVolumes returns the volumes whose line was deleted from a Compose service. A typo cannot do that: it would
// leave either the name or the path.
func (st Step) removedVolumes(old *workload.Spec) []workload.Volume {
	if !st.FromCompose {
		return nil
	}

	isNew := func(v workload.Volume) bool { return !hasVolume(old, v.Name) }
	if slices.ContainsFunc(st.Spec.Volumes, isNew) {
		return nil // the name of an anonymous volume changes with its path
	}

	return slices.DeleteFunc(slices.Clone(old.Volumes), func(v workload.Volume) bool {
		return hasVolume(st.Spec, v.Name) || slices.Contains(st.mounts, v.MountPath)
	})
}

func hasVolume(spec *workload.Spec, name string) bool {
	return slices.ContainsFunc(spec.Volumes, func(v workload.Volume) bool { return v.Name == name })
}

// WarnOfRemovedVolumes names the data that services will run without.
func WarnOfRemovedVolumes(a *client.App, steps []Step) {
	for _, st := range steps {
		for _, value := range client.LiveValues(cmp.Or(st.replaced, st.held)) {
			old, err := workload.Decode(value.Value)
			if err != nil {
				continue
			}

			for _, v := range st.removedVolumes(old) {
				a.Talk("warning: %s no longer mounts the volume %s at %s; the volume keeps its data, and can be mounted again",
					client.NameOf(st.Key), v.Name, v.MountPath)
			}
		}
	}
}

// checkMounts requires each writable volume of a service to stay mounted at its path, unless it is among removed.
func checkMounts(old, spec *workload.Spec, removed []workload.Volume) error {
	// Even with --force, the cell refuses to move a workload from its data to another group.
	remedy := "use --force"
	if len(spec.Volumes) > 0 && spec.Group != old.Group {
		remedy = "delete the workload first, which keeps the old volume"
	}

	for _, v := range old.Volumes {
		if slices.Contains(removed, v) {
			continue
		}

		kept := func(other workload.Volume) bool { return other.Name == v.Name && other.MountPath == v.MountPath }
		if !old.Job && !v.ReadOnly && !slices.ContainsFunc(spec.Volumes, kept) {
			return fmt.Errorf("volume %s would no longer be mounted at %s, so the workload would start without that data\n"+
				"  Check the volume's name and path, or %s.", v.Name, v.MountPath, remedy)
		}
	}

	return nil
}

// checkTargets requires a VIP to target a port that the workload declares or probes. A workload that declares no ports
// may use any, but not switch to an unknown one.
func checkTargets(previous []*workload.Spec, spec *workload.Spec) error {
	for _, v := range spec.VIPs {
		target := spec.TargetOf(v)
		probed := v.Protocol == workload.TCP && spec.Health.Port == target
		declared := probed ||
			slices.ContainsFunc(spec.Ports, func(p workload.Port) bool { return p.Container == target && p.Protocol == v.Protocol })

		existed, unchanged := false, false
		for _, old := range previous {
			for _, other := range old.VIPs {
				sameListener := other.Address == v.Address && other.Port == v.Port && other.Protocol == v.Protocol
				if sameListener && !other.Edges {
					existed = true
					unchanged = unchanged || old.TargetOf(other) == target
				}
			}
		}

		// A target that was in use before is no typo, even if it is undeclared.
		mustDeclare := !v.Edges && (existed || len(spec.Ports) > 0)
		if mustDeclare && !declared && !unchanged {
			return fmt.Errorf("vip %s targets port %d, which the workload does not declare\n"+
				"  Correct target=, or declare the port (`port` in a workload, `expose` in Compose).",
				netip.AddrPortFrom(netip.AddrFrom16(v.Address).Unmap(), v.Port), target)
		}
	}

	return nil
}

// checkRenames refuses to start a new workload on a volume to which an orphan still writes.
func checkRenames(s *client.Session, steps []Step, orphans []string) error {
	renamed, err := findRenamed(s, steps, orphans)
	if err != nil || len(renamed) == 0 {
		return err
	}

	return Rejected(client.NameOf(renamed[0]) + " is no longer in the project, but writes to a volume that a new service mounts; " +
		"nothing was written\n" +
		"  Use --remove-orphans to stop the old service first.")
}

// findRenamed returns the orphans that write to the same volume as a new workload, as when a service has been renamed.
func findRenamed(s *client.Session, steps []Step, orphans []string) (renamed []string, err error) {
	for _, key := range orphans {
		held, err := s.Get(key)
		if err != nil {
			return nil, err
		}

		for _, v := range client.LiveValues(held) {
			old, err := workload.Decode(v.Value)
			if err == nil && slices.ContainsFunc(steps, func(st Step) bool { return st.inheritsVolume(key, old) }) {
				renamed = append(renamed, key)
				break
			}
		}
	}

	return renamed, nil
}

// inheritsVolume reports whether the step creates a workload that writes to a volume to which another one writes too.
func (st Step) inheritsVolume(key string, other *workload.Spec) bool {
	if st.ApplyResult != Created || other.Replicas == 0 || st.Spec.GroupName(st.Key) != other.GroupName(key) {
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
