package compose

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/internal/workload"
)

// A read-only directory is usually a copy. A [Webroot] gets files that a program of the host writes, such as an ACME challenge, and
// those cannot wait for a copy. When its project moves from Docker, it becomes a volume, which the move makes live. The volume's
// name tells later commands so, when the directory may have other files.

// liveSuffix ends the name of such a volume.
const liveSuffix = "-live"

// hasOnlyDirectories counts a link as a file, because the host's programs could not follow it in a live directory.
func hasOnlyDirectories(path string) bool {
	return filepath.WalkDir(path, func(_ string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			return errors.New("a file")
		}
		return err
	}) == nil
}

// canBeVolume reports whether no replicas share a source, and no copy of a directory above it has to read it.
func (p *Project) canBeVolume(source string) bool {
	for _, config := range p.model.AllServices() {
		hasReplicas := config.GetScale() > 1 || orZero(config.Deploy).Mode == "global"
		for _, m := range config.Volumes {
			other := filepath.Clean(m.Source)
			coversSource := m.Type == types.VolumeTypeBind && isWithin(source, other)
			if coversSource && (hasReplicas || other != source) {
				return false
			}
		}
	}
	return true
}

// MakeLive turns some of the [Project.Webroots] into volumes. Call it before Convert.
func (p *Project) MakeLive(sources []string) {
	p.live = append(p.live, sources...)
	p.knownData, p.partial = nil, nil
}

// KeepLive repeats an earlier MakeLive. wasLive reports whether a source has become the volume with a name, at a target.
func (p *Project) KeepLive(wasLive func(source, volume, target string) bool) {
	for _, m := range p.binds() {
		if !slices.Contains(p.live, m.Source) && wasLive(m.Source, p.nameVolume(m.Source, liveSuffix), absolute("/", m.Target)) {
			p.MakeLive([]string{m.Source})
		}
	}
}

// KeepDeployedLive is KeepLive for the volumes that the project's deployed workloads have.
func (p *Project) KeepDeployedLive(specs map[string]*workload.Spec) {
	p.KeepLive(func(_, volume, target string) bool {
		for _, spec := range specs {
			if slices.ContainsFunc(spec.Volumes, func(v workload.Volume) bool { return v.Name == volume && v.MountPath == target }) {
				return true
			}
		}
		return false
	})
}

// volumeOf returns the name of a data source's volume. It does not depend on the prefix of a rule, which may be edited.
func (p *Project) volumeOf(source string) string {
	if slices.Contains(p.live, source) {
		return p.nameVolume(source, liveSuffix)
	}
	return p.nameVolume(source, "")
}

func (p *Project) nameVolume(source, suffix string) string {
	name := strings.ReplaceAll(strings.TrimPrefix(p.display(source), "./"), "../", "")
	return p.WorkloadName(strings.TrimPrefix(name, "/") + suffix)
}
