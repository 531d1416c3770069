// Package movedlist keeps a host's list of the projects that have moved from Docker, and the links through which the command
// docker reaches them. It also finds Docker's own program and engine.
package movedlist

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/cli/client/paths"
	"colloid.net/cli/docker/engine"
	"colloid.net/internal/safepath"
)

// Project is a Compose project that has moved from this host's Docker to this host's cluster.
type Project struct {
	Name       string      `json:"name"`      // as Compose writes it
	Directory  string      `json:"directory"` // absolute
	Engine     string      `json:"engine"`    // the address of the Docker that had the project; see [Engine]
	Containers []Container `json:"containers"`
	Volumes    []string    `json:"volumes"` // Docker's names
	// Allowed has the paths outside the project that the operator has let it use in the move. Root's cron jobs may use them too.
	Allowed []string `json:"allowed,omitempty"`
}

// Container is a name that Docker has given to a replica of a service.
type Container struct {
	Name    string `json:"name"`
	Service string `json:"service"` // as in the Compose file
	Number  int    `json:"number"`  // counts a service's containers from 1
	Image   string `json:"image"`   // the name of the image at the time of the move
}

// List has the moved projects of a host, sorted by name.
type List []Project

// Path returns the file of the list. Only root writes that file, because it decides where root's scripts send their
// commands. A cell in $COLLOID_DIR has a list of its own.
func Path(getenv func(string) string) string {
	directory := getenv(paths.EnvironmentDirectory)
	if directory == "" {
		directory = paths.SystemConfigDirectory
	}
	return filepath.Join(directory, "moved.json")
}

// Read returns this host's list, which is empty if there is no file.
func Read(getenv func(string) string) (List, error) {
	text, err := os.ReadFile(Path(getenv))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the list of moved projects: %w", err)
	}

	var list List
	if err := json.Unmarshal(text, &list); err != nil {
		return nil, fmt.Errorf("read %s: %w\n  Correct the file.", Path(getenv), err)
	}
	return list, nil
}

// Add lists a project, in place of any other with its name. The caller must be able to write the file.
func Add(getenv func(string) string, p Project) error {
	if p.Name == "" || !filepath.IsAbs(p.Directory) {
		return errors.New("a moved project needs a name and an absolute directory")
	}

	return update(getenv, func(list List) List { return append(list.without(p.Name), p) })
}

// Remove takes a project off the list, if it is there. The caller must be able to write the file.
func Remove(getenv func(string) string, name string) error {
	return update(getenv, func(list List) List { return list.without(name) })
}

func update(getenv func(string) string, change func(List) List) error {
	path := Path(getenv)
	unlock, err := lock(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer unlock()

	list, err := Read(getenv)
	if err != nil {
		return err
	}

	list = change(list)
	slices.SortFunc(list, func(a, b Project) int { return strings.Compare(a.Name, b.Name) })
	text, _ := json.MarshalIndent(append(List{}, list...), "", "  ") // it has only strings and numbers
	return safepath.WriteFile(path, append(text, '\n'), 0o644)
}

func (l List) without(name string) List {
	return slices.DeleteFunc(l, func(p Project) bool { return p.Name == name })
}

func (l List) find(matches func(Project) bool) *Project {
	if at := slices.IndexFunc(l, matches); at >= 0 {
		return &l[at]
	}
	return nil
}

// Project returns the project with a name, or nil.
func (l List) Project(name string) *Project {
	return l.find(func(p Project) bool { return p.Name == name })
}

// InDirectory returns the project that was moved in a directory, or nil.
func (l List) InDirectory(directory string) *Project {
	return l.find(func(p Project) bool { return isSameFile(p.Directory, directory) })
}

// WithVolume returns the project that had a volume of Docker, or nil.
func (l List) WithVolume(name string) *Project {
	return l.find(func(p Project) bool { return slices.Contains(p.Volumes, name) })
}

// Container returns the container with a name and its project, or nil. As in Docker, the name may begin with a slash.
func (l List) Container(name string) (*Project, *Container) {
	name = strings.TrimPrefix(name, "/")
	for i, p := range l {
		if at := slices.IndexFunc(p.Containers, func(c Container) bool { return c.Name == name }); at >= 0 {
			return &l[i], &p.Containers[at]
		}
	}
	return nil, nil
}

// On returns the projects that have moved from the engine at an address.
func (l List) On(address string) List {
	return slices.DeleteFunc(slices.Clone(l), func(p Project) bool { return engine.Canonical(p.Engine) != engine.Canonical(address) })
}

func isSameFile(a, b string) bool {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	return firstErr == nil && secondErr == nil && os.SameFile(first, second)
}
