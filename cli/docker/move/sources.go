package move

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/filetree"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// source is the data that fills a volume.
type source struct {
	path      string
	volume    string // Docker's name, or "" for a bind mount
	isFile    bool   // see workload.Fill
	isMissing bool   // the file names a path that does not exist
}

func (s source) String() string {
	if s.volume != "" {
		return "Docker's volume " + s.volume
	}
	return s.path
}

// resolve returns a path without links, as far as the operator can see it.
func resolve(path string) string { return filetree.ResolveNew(path) }

// pathOf returns the path on the host that a container mounts, or "" if it is unknown or a tmpfs.
func (s *survey) pathOf(m engine.Mount) string {
	switch m.Type {
	case "volume":
		return s.docker.Volumes[m.Name].Path()
	case "bind":
		return filepath.Clean(m.Source)
	}
	return ""
}

// mountsAt returns what the containers of a service mount at a target.
func (s *survey) mountsAt(d plan.Desired, target string) (found []engine.Mount) {
	for _, c := range s.containersOf(d) {
		for _, m := range c.Mounts {
			if path.Clean(m.Destination) == target && m.Type != "tmpfs" {
				found = append(found, m)
			}
		}
	}
	return found
}

// volumeNamed returns the volume that Docker Compose would mount for one of the file's named volumes, or nil. The volumes of a
// project that has moved are out of date, and do not count.
func (s *survey) volumeNamed(name string) *engine.Volume {
	for _, config := range s.project.Model().Volumes {
		v, exists := s.docker.Volumes[config.Name]
		if exists && compose.NativeName(config.Name) == name && s.listed.WithVolume(v.Name) == nil {
			return &v
		}
	}
	return nil
}

// findSources matches each volume with what the containers mount at its path, because that is the data which the services use now,
// whatever the file has come to call it. Only a volume that no container mounts is matched by its name.
func (s *survey) findSources() {
	s.sources = map[string]source{}
	isMounted := map[string]bool{}
	for _, d := range s.workloads {
		for _, v := range d.Spec.Volumes {
			for _, m := range s.mountsAt(d, v.MountPath) {
				isMounted[v.Name] = true
				s.matchMount(d, v, m)
			}
		}
	}

	for _, d := range s.workloads {
		for _, v := range d.Spec.Volumes {
			if !isMounted[v.Name] {
				s.matchName(d, v)
			}
		}
	}
}

func (s *survey) matchMount(d plan.Desired, v workload.Volume, m engine.Mount) {
	declared, isPath := d.Sources[v.Name]
	found := source{path: s.pathOf(m), volume: m.Name, isFile: declared.IsFile}

	// Docker shows the whole volume for a mount with a subpath, and only the part for a bind mount.
	isPart := v.Subpath != "" && found.path != s.docker.Volumes[m.Name].Mountpoint
	switch {
	case found.path == "":
		s.refuseDriver(m.Name)
		return
	case isPart && (!isPath || resolve(found.path) != resolve(filepath.Join(declared.Directory, v.Subpath))):
		s.refuse("%s has %s at %s under Docker, but the Compose file mounts something else there\n"+
			"  Use the file and the variables with which Docker runs the project.", d.Name(), found, v.MountPath)
		return
	case isPart:
		found = source{path: declared.Directory}
	}

	if owner := s.docker.Volumes[m.Name].Labels[engine.LabelProject]; owner != "" && owner != s.project.Spelling {
		s.warn("the project %s can no longer use %s", owner, found)
	}
	s.addSource(v.Name, found)
}

func (s *survey) matchName(d plan.Desired, v workload.Volume) {
	if declared, isPath := d.Sources[v.Name]; isPath {
		_, err := os.Lstat(declared.Directory) // root's reader reports any other error
		s.addSource(v.Name, source{path: declared.Directory, isFile: declared.IsFile, isMissing: errors.Is(err, fs.ErrNotExist)})
		return
	}

	named := s.volumeNamed(v.Name)
	switch {
	case named == nil:
	case named.Path() == "":
		s.refuseDriver(named.Name)
	default:
		s.addSource(v.Name, source{path: named.Path(), volume: named.Name})
	}
}

func (s *survey) refuseDriver(volume string) {
	s.refuse("cannot read Docker's volume %s, because its files are not in a directory of this host\n"+
		"  Mount those files on the host, and use a bind mount in the Compose file and under Docker.", volume)
}

// addSource records the source of a volume, if the project may read it.
func (s *survey) addSource(volume string, from source) {
	if err := s.admit(from); err != nil {
		s.refuse("%v", err)
		return
	}

	// Root's reader follows only root's links, and the operator has just agreed to where the others lead.
	if from.volume == "" {
		from.path = resolve(from.path)
	}

	if other, exists := s.sources[volume]; exists && resolve(other.path) != resolve(from.path) {
		s.refuse("the volume %s would have to get the data of both %s and %s\n"+
			"  Use the file with which Docker runs the project. A service with data can be moved only with one container.", volume, other, from)
		return
	}
	s.sources[volume] = from
}

// admit returns nil if the move may read a source as root.
func (s *survey) admit(from source) error {
	files, actual := s.project.Sources(), resolve(from.path)
	hasLabel := s.docker.Volumes[from.volume].Labels[engine.LabelProject] == s.project.Spelling
	isInProject := workload.IsWithin(actual, resolve(files.Root))
	belongsToProject := hasLabel || isInProject
	if from.isMissing || belongsToProject || s.isMounted(from) {
		return nil
	}

	err := files.Consent(actual)
	if errors.As(err, new(*client.ConsentError)) {
		return errors.New("nothing shows that " + from.String() + " belongs to the project\n" +
			"  To copy that data, add " + cmdline.Format("--allow-path %s", actual) + ".")
	}
	return err
}

// isMounted reports whether one of the project's containers has all of a source. A link in a bind mount's path may have been
// changed since the container started, and so proves nothing.
func (s *survey) isMounted(from source) bool {
	covers := func(m engine.Mount) bool {
		if from.volume != "" {
			return m.Name == from.volume
		}
		return s.pathOf(m) != "" && workload.IsWithin(resolve(from.path), s.pathOf(m))
	}
	return slices.ContainsFunc(s.own, func(c engine.Container) bool { return slices.ContainsFunc(c.Mounts, covers) })
}
