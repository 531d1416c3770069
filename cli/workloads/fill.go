package workloads

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/filetree"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// fillTimeout is how long `colloid run` waits for a new volume that it has to fill.
const fillTimeout = 10 * time.Minute

// chooseAwaitedData reads the directories that fill volumes, and marks the volumes that must not start empty. A volume
// keeps its mark, so that the same file gives the same revision on a machine that lacks the directory.
func chooseAwaitedData(agreed client.Agreed, stored map[string]*workload.Spec, all []Desired) error {
	status := agreed.Status()
	c := &dataChoice{status: status, stored: stored, fills: map[string]*volumes.Fill{}}
	for i := range all {
		d := &all[i]
		for n := range d.Spec.Volumes {
			if err := c.choose(d, &d.Spec.Volumes[n]); err != nil {
				return Rejected(fmt.Sprintf("%s: %s: %v", d.Place, client.NameOf(d.Key), err))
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

func (c *dataChoice) choose(d *Desired, v *workload.Volume) error {
	source, hasSource := d.sources[v.Name]
	directory := source.Directory

	group := d.Spec.VolumeGroup(d.Key, 0)
	exists := d.hasGroupIn(c.status)
	isMounted := inheritMark(v, c.stored, d.Spec.GroupName(d.Key))
	isNew := !exists || !isMounted
	if d.awaitImport && isNew {
		v.AwaitData = max(v.AwaitData, d.Spec.Replicas, 1)
		v.OnlyImport = true
		d.addNote("%s: does not start until volume %s has data\n  Run `%s`.",
			client.NameOf(d.Key), v.Name, cmdline.Format("colloid volumes import %s FILE", group))
	}

	if !hasSource || d.awaitImport {
		return nil
	}

	fill := c.fills[group+"/"+v.Name]
	if fill == nil {
		fill = &volumes.Fill{Fill: source, Import: d.imports, Group: group, IsNew: isNew}
		fill.MayExist = exists && len(FindVolume(c.status, group).Workloads) == 0

		// A volume that exists may have been filled already, and then needs nothing from the directory.
		if err := fill.Scan(d.files); err != nil && (!exists || errors.Is(err, filetree.ErrPrivate)) {
			return err
		}
		c.fills[group+"/"+v.Name] = fill
		d.fills = append(d.fills, fill)
	}

	if fill.Directory != directory {
		return fmt.Errorf("volume %s cannot be filled from both %s and %s", v.Name, fill.Directory, directory)
	}

	// The mark holds the workload back until the copy is complete, also if this command is interrupted.
	if isNew && (!fill.IsMissing() || fill.IsFile) {
		v.AwaitData = max(v.AwaitData, 1)
	}

	fill.Workloads = append(fill.Workloads, d.Key)
	fill.IsWritten = fill.IsWritten || !v.ReadOnly
	fill.IsRestore = fill.IsRestore || v.OnlyImport
	fill.IsAwaited = fill.IsAwaited || v.AwaitData > 0
	fill.IsUsed = fill.IsUsed || (d.Spec.Replicas > 0 && d.Spec.Schedule == "")
	return nil
}

// hasGroupIn reports whether the volumes of the workload's first replica exist.
func (d *Desired) hasGroupIn(status *api.Status) bool {
	group := d.Spec.VolumeGroup(d.Key, 0)
	return slices.ContainsFunc(status.Volumes, func(v api.VolumeStatus) bool { return v.Name == group })
}

// inheritMark makes a volume of a group wait for its data if it does so in one of the workloads, and reports whether any
// of them mounts it.
func inheritMark(v *workload.Volume, workloads map[string]*workload.Spec, group string) (isMounted bool) {
	for key, spec := range workloads {
		for _, other := range spec.Volumes {
			if other.Name == v.Name && spec.GroupName(key) == group {
				v.AwaitData = max(v.AwaitData, other.AwaitData)
				v.OnlyImport = v.OnlyImport || other.OnlyImport
				isMounted = true
			}
		}
	}

	return isMounted
}

// markSharers gives every workload that mounts a volume the volume's mark, because any of them would create it.
func markSharers(all []Desired) error {
	applied := map[string]*workload.Spec{}
	for _, d := range all {
		applied[d.Key] = d.Spec
	}

	for i := range all {
		d := &all[i]
		for n := range d.Spec.Volumes {
			inheritMark(&d.Spec.Volumes[n], applied, d.Spec.GroupName(d.Key))
		}
		var err error
		d.Encoded, err = workload.Encode(d.Spec)
		if err != nil {
			return Rejected(fmt.Sprintf("%s: %s: %v", d.Place, client.NameOf(d.Key), err))
		}
	}

	return nil
}

// NewFiller returns the filler for the volumes that get their first data from local directories.
func NewFiller(a *client.App, all []Desired, timeout time.Duration) *volumes.Filler {
	filler := &volumes.Filler{App: a, Timeout: timeout}
	for _, d := range all {
		filler.Pending = append(filler.Pending, d.fills...)
	}
	return filler
}
