package workloads

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// checkAdoption looks at an existing volume that the project is about to mount anew. While no service mounts a volume, only
// the releases show whose it is.
func (b boundary) checkAdoption(s *client.Session, project client.LocalProject, v compose.Resource) error {
	if at := slices.IndexFunc(b.others, func(r record) bool { return r.mounts(v.Name) }); at >= 0 && v.IsExplicit {
		s.App.TalkOnce("the volume %s is shared with project %s", v.Name, b.others[at].project)
	}
	if v.IsExplicit {
		return nil
	}

	releases, err := s.Releases(b.project)
	if err != nil {
		return err
	}

	own, ownTime := lastUse(releases, v.Name)
	if own != nil {
		if err := project.CheckSpelling(own); err != nil {
			return exit.WithLine(err, fmt.Sprintf("  That project has left its data in the volume %s.", v.Name))
		}
	}

	for _, rival := range b.rivals(v.Name) {
		releases, err := s.Releases(rival)
		if err != nil {
			return err
		}

		switch other, otherTime := lastUse(releases, v.Name); {
		case other != nil && (own == nil || otherTime.After(ownTime)):
			return exit.Rejected(nameTaken("volume", v, rival))
		case own == nil && len(releases) > 0: // a job of `colloid run` leaves no release
			s.App.TalkOnce("warning: %s gets the existing volume %s, which may have the data of project %s\n"+
				"  If it has, give the volume another `name:`.", b.project, v.Name, rival)
		}
	}
	return nil
}

// isProvenGroup reports whether more than its prefix speaks for a group. The group shop-pr-1-data may be that of a preview, whose key
// has since been removed.
func (b boundary) isProvenGroup(s *client.Session, group string, all []compose.Resource) (bool, error) {
	isShared := slices.ContainsFunc(b.others, func(r record) bool { return r.group == group })
	if b.uses(group) || isShared || hasName(all, group) {
		return true, nil
	}

	releases, err := s.Releases(b.project)
	hasGroup := func(release api.Release) bool {
		for _, spec := range deploy.SpecsOf(release) {
			if spec.Group == group {
				return true
			}
		}
		return false
	}
	return slices.ContainsFunc(releases, hasGroup), err
}

// rivals returns the other projects from which Compose could derive a name.
func (b boundary) rivals(name string) (projects []string) {
	for i, c := range name {
		if c == '-' && name[:i] != b.project && workload.ValidName(name[:i]) {
			projects = append(projects, name[:i])
		}
	}
	return projects
}

// lastUse returns a definition from the newest release that mounts a volume, or nil, and the time of that release.
func lastUse(releases []api.Release, volume string) (*workload.Spec, time.Time) {
	for _, release := range releases {
		for _, spec := range deploy.SpecsOf(release) {
			if (record{Spec: spec}).mounts(volume) {
				return spec, release.Time
			}
		}
	}
	return nil, time.Time{}
}
