package plan

import (
	"fmt"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// Fill is a volume whose first content comes from a [Source].
type Fill struct {
	Group  string // as "colloid volumes" names it
	Source workload.Fill
	Use
}

// Use says how the workloads of a plan use a volume.
type Use struct {
	Workloads []string // the keys of those that mount it

	IsNew     bool // no workload has mounted the volume so far
	MayExist  bool // its group is left from deleted workloads
	IsWritten bool // a workload mounts it for writing
	IsAwaited bool // its workloads do not start without its data
	IsRestore bool // only an import may provide that data
	IsUsed    bool // a workload is about to use it, so that its group will be opened
}

// chooseAwaitedData marks the volumes that must not start empty. A volume keeps its mark, so that the same file gives the same
// revision on a machine that lacks the directory.
func (p *planner) chooseAwaitedData(g volumeGroup) {
	var specs []*workload.Spec
	for _, st := range g.members {
		specs = append(specs, st.Spec)
		for i := range st.Spec.Volumes {
			if err := p.awaitData(st, &st.Spec.Volumes[i]); err != nil {
				p.reject(st, err)
			}
		}
	}

	// Any workload that mounts a volume would create it, so all of them need the mark.
	for _, spec := range specs {
		for i := range spec.Volumes {
			inheritMark(&spec.Volumes[i], specs)
		}
	}
}

func (p *planner) awaitData(st *Step, v *workload.Volume) error {
	group := st.Spec.VolumeGroup(st.Key, 0)
	existing := FindVolume(p.view.Status, group)
	isNew := true // each attempt at a move begins with empty groups
	if p.goal.Move == nil {
		isMounted := inheritMark(v, p.view.usersOf(st.Spec.GroupName(st.Key)))
		isNew = existing == nil || !isMounted
	}

	if st.AwaitsImport && isNew {
		v.AwaitData = max(v.AwaitData, st.Spec.Replicas, 1)
		v.OnlyImport = true
		p.note(CodeNewVolume, st, nil, fmt.Sprintf("%s: does not start until volume %s has data\n  Run `%s`.",
			st.Name(), v.Name, cmdline.Format("colloid volumes import %s FILE", group)))
	}

	// The volume's content is a poor sign that it stands for a file, because containers write it. Only the filled volumes of format 1
	// rely on that sign, since the mark would replace their containers.
	source, hasSource := st.Sources[v.Name]
	isPresumedFile := isNew && source.Type == SourceUnseen && source.IsFile
	isInUse := !isNew && v.AwaitData > 0
	isSeenFile := source.Type == SourceFile && !isInUse
	v.IsFile = v.IsFile || isSeenFile || isPresumedFile

	if !hasSource || st.AwaitsImport {
		return nil
	}

	// A volume that exists may have been filled already, and then needs nothing from the directory.
	if source.Err != nil && existing == nil {
		return source.Err
	}

	fill := p.fillOf(group, source.Fill)
	if fill.Source.Directory != source.Directory {
		return fmt.Errorf("volume %s cannot be filled from both %s and %s", v.Name, fill.Source.Directory, source.Directory)
	}

	// The mark holds the workload back until the copy is complete, also if the command is interrupted.
	if isNew && (!source.IsMissing || source.IsFile) {
		v.AwaitData = max(v.AwaitData, 1)
	}

	fill.Workloads = append(fill.Workloads, st.Key)
	fill.IsNew = isNew
	fill.MayExist = existing != nil && len(existing.Workloads) == 0
	fill.IsWritten = fill.IsWritten || !v.ReadOnly
	fill.IsRestore = fill.IsRestore || v.OnlyImport
	fill.IsAwaited = fill.IsAwaited || v.AwaitData > 0
	fill.IsUsed = fill.IsUsed || (st.Spec.Replicas > 0 && st.Spec.Schedule == "")
	return nil
}

// fillOf returns the fill of a volume, and adds it to the plan if it is the first.
func (p *planner) fillOf(group string, source workload.Fill) *Fill {
	for _, fill := range p.Fills {
		if fill.Group == group && fill.Source.Volume == source.Volume {
			return fill
		}
	}

	fill := &Fill{Group: group, Source: source}
	p.Fills = append(p.Fills, fill)
	return fill
}

// inheritMark makes a volume wait for its data, or stand for a file, if it does so in a user of its group. It reports whether
// any of them mounts the volume.
func inheritMark(v *workload.Volume, users []*workload.Spec) (isMounted bool) {
	for _, spec := range users {
		for _, other := range spec.Volumes {
			if other.Name == v.Name {
				v.AwaitData = max(v.AwaitData, other.AwaitData)
				v.OnlyImport = v.OnlyImport || other.OnlyImport
				v.IsFile = v.IsFile || other.IsFile
				isMounted = true
			}
		}
	}

	return isMounted
}
