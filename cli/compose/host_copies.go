package compose

import (
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/internal/workload"
)

// FromHost is the origin of a source that is an absolute path of a host. Only root on that host reads it.
const FromHost workload.Origin = "host"

// HostCopy is the mount of an absolute path that no service writes to.
type HostCopy struct {
	Workload, Source, Target string
	Mounts                   []string // all paths at which the service mounts anything
	// Volume is the name of the volume that the path becomes unless it is a copy. It is empty if `replicate` does not cover the path.
	Volume string
}

// ReplicateLine returns the line that makes a volume of a path, which is spelled as in the Compose file.
func ReplicateLine(source string) string {
	return extension + ": {replicate: " + yamlList([]string{source}) + "}"
}

// Display returns a path as a Compose file would name it.
func (p *Project) Display(path string) string { return p.display(path) }

// mayCopy reports whether a path of a host could travel with the workloads. A system path can be nothing else without a rule.
func (p *Project) mayCopy(source string, rule pathRule) bool {
	isWritten := func(m types.ServiceVolumeConfig) bool {
		return !m.ReadOnly && (isWithin(m.Source, source) || isWithin(source, m.Source))
	}

	isChosen := rule.meaning == meansReplicate || (rule.meaning == "" && workload.IsSystemPath(filepath.ToSlash(source)))
	return isChosen && !slices.ContainsFunc(p.binds(), isWritten)
}

// copyFromHost translates the mount of a host's path, and reports true, if that path is a copy.
func (s *service) copyFromHost(m types.ServiceVolumeConfig, rule pathRule) (isCopy bool, err error) {
	p := s.project
	if !p.mayCopy(m.Source, rule) {
		return false, nil
	}

	c := HostCopy{Workload: p.WorkloadName(s.Name), Source: filepath.ToSlash(m.Source), Target: m.Target}
	if rule.meaning == meansReplicate {
		c.Volume = p.volumeOf(p.dataSourceOf(m.Source))
	}
	for _, other := range s.mountsOf(s.ServiceConfig) {
		c.Mounts = append(c.Mounts, absolute("/", other.Target))
	}

	isCopy = c.Volume == ""
	if p.IsHostCopy != nil {
		isCopy, err = p.IsHostCopy(c)
	}
	if !isCopy || err != nil {
		return false, err
	}

	// Only the text of `colloid convert` depends on this guess.
	isFile := path.Ext(c.Source) != ""
	if info, err := os.Stat(m.Source); err == nil {
		isFile = !info.IsDir()
	}

	origin := workload.FromDirectory
	if isFile {
		origin = workload.FromFile
	}

	s.hostCopies = append(s.hostCopies, m.Target)
	s.note(m.Target, "%s is sent to %s as a copy, which follows the files of the host that has that path", c.Source, m.Target)
	s.put("volumes", "file", m.Target, "from", string(origin), c.Source)
	return true, nil
}

// markHostCopies keeps the readers of a block from taking a host's path for one of the operator's machine.
func (s *service) markHostCopies(block workload.Block) {
	for i, source := range block.Sources {
		if slices.Contains(s.hostCopies, source.Path) {
			block.Sources[i].Origin = FromHost
		}
	}
}
