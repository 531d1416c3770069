package compose

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/internal/workload"
)

// challenges is the directory of a webroot in which an ACME client puts its answers.
const challenges = ".well-known/acme-challenge"

// Webroot is a read-only directory that seems to wait for files from a program of the host, such as certbot.
type Webroot struct {
	Source string
	Name   string // as the Compose file has it
	// HasContent is set if the directory has more than empty files and challenges.
	HasContent bool
	// Obstacle is the reason why the directory cannot be a volume, or "".
	Obstacle string
}

// Webroots returns the sources that would be copies, although they are webroots or have only empty files. isNamed reports whether the
// configuration of an ACME client names a mount's source, or its target, as a webroot.
func (p *Project) Webroots(isNamed func(source, target string) bool) (all []Webroot) {
	for _, m := range p.binds() {
		isListed := slices.ContainsFunc(all, func(w Webroot) bool { return w.Source == m.Source })
		if isListed || !isReadOnlyDirectory(m) {
			continue
		}

		_, err := os.Stat(filepath.Join(m.Source, challenges))
		isCertain := err == nil || isNamed(m.Source, m.Target)
		w := Webroot{Source: m.Source, Name: p.display(m.Source), HasContent: hasContent(m.Source)}
		if (w.HasContent && !isCertain) || !p.wouldCopy(m) {
			continue
		}

		w.Obstacle = p.whyNoVolume(m.Source)
		if w.Obstacle == "" || isCertain {
			all = append(all, w)
		}
	}
	return all
}

// MountsReadOnlyDirectory reports whether the project could have a webroot.
func (p *Project) MountsReadOnlyDirectory() bool {
	return slices.ContainsFunc(p.binds(), isReadOnlyDirectory)
}

func isReadOnlyDirectory(m types.ServiceVolumeConfig) bool {
	if !m.ReadOnly {
		return false
	}

	info, err := os.Stat(m.Source)
	return err == nil && info.IsDir()
}

// wouldCopy reports whether a read-only mount of a directory would be neither a volume nor a path of a host.
func (p *Project) wouldCopy(m types.ServiceVolumeConfig) bool {
	if !p.isOnHost(m.Source) {
		return p.dataSourceOf(m.Source) == ""
	}

	// Under `replicate`, a path without any file becomes a volume anyway.
	rule := p.ruleOf(m.Source)
	isOpen := rule.meaning == "" || (rule.meaning == meansReplicate && !hasOnlyDirectories(m.Source))
	isShown := slices.Contains(p.live, m.Source) || workload.IsPublicPath(filepath.ToSlash(m.Source))
	return isOpen && !isShown && p.mayCopy(m.Source, pathRule{meaning: meansReplicate})
}

func (p *Project) whyNoVolume(source string) string {
	switch {
	case p.isOnHost(source) && workload.IsSystemPath(filepath.ToSlash(source)):
		return "it belongs to the host's system"
	case !p.canBeVolume(source):
		return "several replicas mount it, or a service mounts a directory above it"
	}
	return ""
}

// hasContent reports whether a directory has more than empty files. A link counts as content, because the host's programs could
// not follow it in a live directory. An unreadable entry counts too.
func hasContent(top string) bool {
	return filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && path == filepath.Join(top, challenges):
			return fs.SkipDir
		case entry.IsDir():
			return nil
		}

		info, err := entry.Info()
		if err == nil && (!info.Mode().IsRegular() || info.Size() > 0) {
			return errors.New("content")
		}
		return err
	}) != nil
}

// BindSources returns the sources of all bind mounts.
func (p *Project) BindSources() (sources []string) {
	for _, m := range p.binds() {
		sources = append(sources, m.Source)
	}

	slices.Sort(sources)
	return slices.Compact(sources)
}
