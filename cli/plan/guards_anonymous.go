package plan

import (
	"fmt"
	"slices"

	"colloid.net/cli/accept"
	"colloid.net/internal/workload"
)

// OldFiles is an anonymous volume that hides newer files of its service's image.
type OldFiles struct {
	Path string
	// Doubt says why the image could not be compared with the previous one. It is "" if their files differ.
	Doubt string
}

// markImplicitVolumes protects a step's volumes from a CLI that would not find them in the file.
func (st *Step) markImplicitVolumes() {
	isImplicit := func(v workload.Volume) bool { return v.IsFromImage() || v.Alias != "" }
	st.Spec.HasImplicitVolumes = st.Spec.HasImplicitVolumes || slices.ContainsFunc(st.Spec.Volumes, isImplicit)
}

// awaitNoData lets the image fill the volumes that a step renews, although a copy has filled them before.
func (st *Step) awaitNoData() {
	for i, v := range st.Spec.Volumes {
		if slices.Contains(st.Renews, v.Name) {
			st.Spec.Volumes[i].AwaitData = 0
			st.Spec.Volumes[i].OnlyImport = false
		}
	}
}

// dropsImageVolume reports whether a Compose file mounts something else in place of a volume that the image has declared.
func (st *Step) dropsImageVolume(v workload.Volume) bool {
	return st.Origin == FromCompose && v.IsFromImage() && !hasVolume(st.Spec, v.Name)
}

// checkDroppedVolumes refuses to hide the data in an image's VOLUME. No line of the file shows that the service has that data.
func checkDroppedVolumes(_ *judge, st *Step) (refusals []accept.Refusal) {
	for _, old := range st.previous {
		for _, v := range old.Volumes {
			if !st.dropsImageVolume(v) {
				continue
			}

			refusals = append(refusals, accept.Refusal{
				Kind: accept.DropVolume, Object: v.Name,
				Cause:  fmt.Sprintf("%s would start without its data in %s, because the file mounts something else there", st.Name(), v.MountPath),
				Remedy: fmt.Sprintf("To keep that data in the volume %s, remove the mount, or mount a new named volume there.", v.Name),
			})
		}
	}
	return refusals
}

// checkSharedImageVolumes refuses further containers for a service whose image's VOLUME is replicated. Each would get a volume of
// its own, and so need a host of its own.
func checkSharedImageVolumes(_ *judge, st *Step) (messages []string) {
	isSingle := max(st.Spec.Replicas, st.Spec.StoppedReplicas) <= 1 && !st.Spec.EveryCell && !st.Spec.StoppedEveryCell
	if isSingle {
		return nil
	}

	for _, v := range st.Spec.VolumesFromImage() {
		messages = append(messages, st.Name()+": "+cannotScale(v))
	}
	return messages
}

func cannotScale(v workload.Volume) string {
	return fmt.Sprintf("it can have only one container, because its image's VOLUME %s is the volume %s\n"+
		"  If the service does not need that data, add `tmpfs: [%[1]s]` to it in the Compose file.", v.MountPath, v.Name)
}

// checkOldFiles refuses to run a new image on the files that an earlier one has put into an anonymous volume. After `down`, Docker
// would make a new volume. Colloid empties none by itself, because the images of some databases have files at the path of their data.
func checkOldFiles(_ *judge, st *Step) (refusals []accept.Refusal) {
	for _, old := range st.OldFiles {
		r := accept.Refusal{Kind: accept.OldFiles, Object: st.Name()}
		if old.Doubt != "" {
			r.Cause = fmt.Sprintf("%s: cannot tell whether the anonymous volume at %s hides files of the new image: %s", st.Name(), old.Path, old.Doubt)
			r.Remedy = "Fix that cause, and repeat the command."
		} else {
			r.Cause = fmt.Sprintf("%s: the new image has other files in %s, but the anonymous volume there keeps the old ones", st.Name(), old.Path)
			r.Remedy = "To take a snapshot, and then replace all of the volume's content with the image's files, add -V."
		}
		refusals = append(refusals, r)
	}
	return refusals
}

// checkExternalVolumes refuses to create a volume that the file expects to exist. A mistyped name would start an empty database.
func checkExternalVolumes(j *judge, st *Step) (refusals []accept.Refusal) {
	if st.AwaitsImport || j.goal.CopyOf != "" {
		return nil
	}

	for _, name := range st.MissingVolumes {
		if source, isFilled := st.Sources[name]; !isFilled || source.IsMissing {
			refusals = append(refusals, accept.Refusal{
				Kind: accept.NewVolume, Object: name,
				Cause:  fmt.Sprintf("%s: the external volume %s does not exist, so the service would start without data", st.Name(), name),
				Remedy: "Check the name against `colloid volumes`. To fill a new volume from an archive, deploy with --await-import.",
			})
		}
	}
	return refusals
}
