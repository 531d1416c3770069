// Package livedir describes the live directories of a host: the directories on which mountd mounts the volumes that they have filled.
// docs/design/live-directories.md has the design.
//
// A live directory has three layers:
//
//   - The stub is an empty, immutable directory of root with mode 0. Only root can make one.
//   - The guard is a mount of the stub in which its owner has no ID, so that even root gets EACCES.
//   - The volume lies on top while the host has its current data.
package livedir

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"

	"colloid.net/internal/hostaccess"
	"colloid.net/internal/workload"
)

// DirectoriesMax limits the live directories of one host.
const DirectoriesMax = 128

// Directory is a path at which root has agreed to see a volume.
type Directory struct {
	Path   string `json:"path"`  // absolute, and without links
	Group  string `json:"group"` // as "colloid volumes" names it
	Volume string `json:"volume"`
	// FollowsLinks lets the host's programs follow the symbolic links in the volume, which a container may have made.
	FollowsLinks bool `json:"follow_symlinks,omitempty"`
	// Handle finds the stub after a directory above it has been renamed; see HandleOf. Format 2 has recorded none.
	Handle string `json:"handle,omitempty"`

	// DockerVolume is the name of the volume of Docker whose directory this is, or "".
	DockerVolume string `json:"docker_volume,omitempty"`
	// Original is the sibling of Path that has that volume's previous files, or "".
	Original string `json:"original,omitempty"`
}

// IsReadOnly reports whether the host may only read the volume. `docker volume prune` would empty one that was writable for a moment.
func (d Directory) IsReadOnly() bool { return d.DockerVolume != "" }

// IsInSecondFile reports whether the programs of format 2 must not see the directory. They would mount Docker's volume for writing,
// and would reject a whole file for one path that they do not allow.
func (d Directory) IsInSecondFile() bool {
	return d.IsReadOnly() || hostaccess.PathDanger(d.Path) != ""
}

// Validate returns an error unless the path may be live, and the names are safe as file names.
func (d Directory) Validate() error {
	if err := d.checkPath(); err != nil {
		return err
	}

	isOriginalValid := d.Original == "" || (d.IsReadOnly() && filepath.Dir(d.Original) == filepath.Dir(d.Path))
	areNamesValid := workload.ValidVolumeGroup(d.Group) && workload.ValidName(d.Volume)
	if !workload.ValidHostPath(d.Path) || !areNamesValid || !isOriginalValid {
		return fmt.Errorf("%.200q has an invalid path, group or volume", d.Path)
	}
	return nil
}

// List has the live directories of a host, no two of which overlap.
type List []Directory

// Parse decodes and validates a list.
func Parse(text []byte) (list List, err error) {
	if err := json.Unmarshal(text, &list); err != nil {
		return nil, err
	}
	if err := list.Validate(); err != nil {
		return nil, err
	}
	return list, nil
}

// Validate returns an error if the list is too long, or if a directory is invalid or overlaps another.
func (l List) Validate() error {
	if len(l) > DirectoriesMax {
		return fmt.Errorf("a host can have at most %d live directories", DirectoriesMax)
	}

	for i, d := range l {
		if err := d.Validate(); err != nil {
			return err
		}
		if other := l[:i].Overlapping(d.Path); other != nil {
			return fmt.Errorf("%s overlaps the live directory %s", d.Path, other.Path)
		}
	}
	return nil
}

func (l List) find(matches func(Directory) bool) *Directory {
	if at := slices.IndexFunc(l, matches); at >= 0 {
		return &l[at]
	}
	return nil
}

// At returns the directory with a path, or nil.
func (l List) At(path string) *Directory {
	return l.find(func(d Directory) bool { return d.Path == path })
}

// Overlapping returns a directory at, above or below a path, or nil.
func (l List) Overlapping(path string) *Directory {
	return l.find(func(d Directory) bool { return Overlap(d.Path, path) })
}

// WithVolume returns the directory of a volume, or nil.
func (l List) WithVolume(name string) *Directory {
	return l.find(func(d Directory) bool { return d.Volume == name })
}

// WithDockerVolume returns the directory of one of Docker's volumes, or nil.
func (l List) WithDockerVolume(name string) *Directory {
	return l.find(func(d Directory) bool { return d.IsReadOnly() && d.DockerVolume == name })
}

// Without returns a copy of the list that lacks the matching directories.
func (l List) Without(matches func(Directory) bool) List {
	return slices.DeleteFunc(slices.Clone(l), matches)
}

// Overlap reports whether one of two clean paths is or contains the other.
func Overlap(a, b string) bool { return workload.IsWithin(a, b) || workload.IsWithin(b, a) }
