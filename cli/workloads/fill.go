package workloads

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// fillTimeout is how long `colloid run` waits for a new volume that it has to fill.
const fillTimeout = 10 * time.Minute

// chooseAwaitedData reads the directories that fill volumes, and marks the volumes that must not start empty. A volume
// keeps its mark, so that the same file gives the same revision on a machine that lacks the directory.
func chooseAwaitedData(agreed client.Agreed, stored map[string]*workload.Spec, all []desired) error {
	status := agreed.Status()
	c := &dataChoice{status: status, stored: stored, fills: map[string]*volumes.Fill{}}
	for i := range all {
		d := &all[i]
		for n := range d.spec.Volumes {
			if err := c.choose(d, &d.spec.Volumes[n]); err != nil {
				return rejected(fmt.Sprintf("%s: %s: %v", d.place, client.NameOf(d.key), err))
			}
		}
	}

	return markSharers(all)
}

// dataChoice is the state of chooseAwaitedData.
type dataChoice struct {
	status *api.Status
	stored map[string]*workload.Spec
	fills  map[string]*volumes.Fill // by group and volume
}

func (c *dataChoice) choose(d *desired, v *workload.Volume) error {
	directory, hasSource := d.sources[v.Name]
	if v.Backing == workload.BackingHost {
		if hasSource {
			d.addNote("%s: %s is not copied to the host directory %s", client.NameOf(d.key), directory, v.Name)
		}
		return nil
	}

	group := d.spec.VolumeGroup(d.key, 0)
	exists := d.hasGroupIn(c.status)
	isMounted := inheritMark(v, c.stored, d.spec.GroupName(d.key))
	isNew := !exists || !isMounted
	if d.awaitImport && isNew {
		v.AwaitData = max(v.AwaitData, d.spec.Replicas, 1)
		v.OnlyImport = true
		d.addNote("%s: does not start until volume %s has data: run `colloid volume import %s FILE`", client.NameOf(d.key), v.Name, group)
	}

	if !hasSource || d.awaitImport {
		return nil
	}

	fill := c.fills[group+"/"+v.Name]
	if fill == nil {
		fill = &volumes.Fill{Group: group, Volume: v.Name, Directory: directory, IsNew: isNew}
		// A volume that exists may have been filled already, and then needs nothing from the directory.
		if err := fill.Scan(); err != nil && !exists {
			return err
		}
		c.fills[group+"/"+v.Name] = fill
		d.fills = append(d.fills, fill)
	}

	if fill.Directory != directory {
		return fmt.Errorf("volume %s cannot be filled from both %s and %s", v.Name, fill.Directory, directory)
	}

	// The mark holds the workload back until the copy is complete, also if this command is interrupted.
	if isNew && !fill.IsMissing() {
		v.AwaitData = max(v.AwaitData, 1)
	}

	fill.Workloads = append(fill.Workloads, d.key)
	fill.IsRestore = fill.IsRestore || v.OnlyImport
	fill.IsAwaited = fill.IsAwaited || v.AwaitData > 0
	fill.IsUsed = fill.IsUsed || (d.spec.Replicas > 0 && d.spec.Schedule == "")
	return nil
}

// hasGroupIn reports whether the volumes of the workload's first replica exist.
func (d *desired) hasGroupIn(status *api.Status) bool {
	group := d.spec.VolumeGroup(d.key, 0)
	return slices.ContainsFunc(status.Volumes, func(v api.VolumeStatus) bool { return v.Name == group })
}

// inheritMark makes a volume of a group wait for its data if it does so in one of the workloads, and reports whether any
// of them mounts it.
func inheritMark(v *workload.Volume, workloads map[string]*workload.Spec, group string) (isMounted bool) {
	for key, spec := range workloads {
		for _, other := range spec.Volumes {
			if other.Name == v.Name && spec.GroupName(key) == group && other.Backing != workload.BackingHost {
				v.AwaitData = max(v.AwaitData, other.AwaitData)
				v.OnlyImport = v.OnlyImport || other.OnlyImport
				isMounted = true
			}
		}
	}

	return isMounted
}

// markSharers gives every workload that mounts a volume the volume's mark, because any of them would create it.
func markSharers(all []desired) error {
	applied := map[string]*workload.Spec{}
	for _, d := range all {
		applied[d.key] = d.spec
	}

	for i := range all {
		d := &all[i]
		for n := range d.spec.Volumes {
			inheritMark(&d.spec.Volumes[n], applied, d.spec.GroupName(d.key))
		}
		var err error
		d.encoded, err = workload.Encode(d.spec)
		if err != nil {
			return rejected(fmt.Sprintf("%s: %s: %v", d.place, client.NameOf(d.key), err))
		}
	}

	return nil
}

func newFiller(a *client.App, all []desired, timeout time.Duration) *volumes.Filler {
	filler := &volumes.Filler{App: a, Timeout: timeout}
	for _, d := range all {
		filler.Pending = append(filler.Pending, d.fills...)
	}
	return filler
}
