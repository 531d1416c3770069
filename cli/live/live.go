// Package live attaches the directories of a project to its volumes, and detaches them again. docs/design/live-directories.md has
// the design.
//
// Each command has two halves. The operator's half reads the project and asks the cluster. Root's half changes this host, and runs
// through sudo if necessary. No daemon takes part in that change: mountd only reads the list that root's half writes.
package live

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/internal/workload"
)

func listPath(a *client.App) string {
	return livedir.ListPath(cmp.Or(a.Variable(paths.EnvironmentDirectory), paths.SystemConfigDirectory))
}

// Read returns the live directories of this machine.
func Read(a *client.App) (livedir.List, error) {
	list, err := livedir.Read(listPath(a))
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%w\n  Correct that file.", err)
	}
	return list, nil
}

// IsAttached reports whether a local path is the live directory of a volume.
func IsAttached(a *client.App, path, volume string) bool {
	list, _ := Read(a) // `up` reports a broken list
	d := list.At(filetree.ResolveNew(path))
	if d == nil || d.Volume != volume {
		return false
	}

	table, _ := hostaccess.LocalMounts() // and a table that cannot be read
	return livedir.Near(table, d.Path) == d.Path
}

// Candidate is a directory of a project that stands for one of its volumes.
type Candidate struct {
	livedir.Directory
	Name    string // as the Compose file has it, such as ./data
	Project string // the project's directory, without links
	// Obstacle is the reason why the directory cannot be live, as far as the project shows that, or nil.
	Obstacle error
}

// Candidates returns the directories that stand for the volumes of some workloads of a project, ordered by path.
func Candidates(project *compose.Project, specs map[string]*workload.Spec) (all []Candidate) {
	isWritten := map[string]bool{}
	for key, spec := range specs {
		block, _ := project.PartialService(client.NameOf(key))
		for _, v := range spec.Volumes {
			isWritten[v.Name] = isWritten[v.Name] || !v.ReadOnly
			at := slices.IndexFunc(block.Fills, func(f workload.Fill) bool { return f.Volume == v.Name && !f.IsOnHost })
			if at >= 0 && !slices.ContainsFunc(all, func(c Candidate) bool { return c.Volume == v.Name }) {
				all = append(all, newCandidate(project, block.Fills[at], key, spec))
			}
		}
	}

	for i, c := range all {
		if c.Obstacle == nil && !isWritten[c.Volume] {
			all[i].Obstacle = errors.New("no service writes to it")
		}
	}

	slices.SortFunc(all, func(a, b Candidate) int { return cmp.Compare(a.Path, b.Path) })
	return all
}

func newCandidate(project *compose.Project, fill workload.Fill, key string, spec *workload.Spec) Candidate {
	top := project.Model().WorkingDir
	relative, _ := filepath.Rel(top, fill.Directory) // both are absolute

	c := Candidate{Name: "./" + filepath.ToSlash(relative), Project: filetree.ResolveNew(top)}
	c.Directory = livedir.Directory{Path: filepath.Join(c.Project, relative), Group: spec.VolumeGroup(key, 0), Volume: fill.Volume}

	info, err := os.Lstat(c.Path)
	switch {
	case !filepath.IsLocal(relative) || relative == ".":
		c.Name, c.Obstacle = fill.Directory, errors.New("it is not inside the project's directory")
	case filetree.ResolveNew(c.Path) != c.Path || (err == nil && info.Mode().Type() == os.ModeSymlink):
		c.Obstacle = errors.New("its path has a symbolic link")
	case fill.IsFile || (err == nil && !info.IsDir()):
		c.Obstacle = errors.New("it is a single file")
	case !spec.IsSync():
		c.Obstacle = errors.New("its volume is not synchronous")
	case max(spec.Replicas, spec.StoppedReplicas) > 1:
		c.Obstacle = errors.New("each replica has a volume of its own")
	case !project.WorksWithout(c.Path):
		c.Obstacle = errNeeded
	default:
		c.Obstacle = c.Validate()
	}
	return c
}

var errNeeded = errors.New("the project needs that directory to load or to build, and a live directory can be locked")

// deployedCandidates returns the candidates of all deployed services of a project.
func deployedCandidates(s *client.Session, project *compose.Project) ([]Candidate, error) {
	keys, err := s.Members(client.ProjectOf(project))
	if err != nil {
		return nil, err
	}
	if len(keys) == 0 {
		return nil, client.NotDeployed(project.Name)
	}

	registers, err := s.Read(keys...)
	if err != nil {
		return nil, err
	}
	return Candidates(project, registers.Specs()), nil
}

// Attachable returns the directories of a project that are not live, but could be on this machine. After any error there are none.
func Attachable(s *client.Session, project *compose.Project) []Candidate {
	list, err := Read(s.App)
	if err != nil || !hostIsReady() {
		return nil
	}
	if cell, isSystem, _ := s.LocalCell(); cell == "" || !isSystem {
		return nil
	}

	all, _ := deployedCandidates(s, project)
	return slices.DeleteFunc(all, func(c Candidate) bool {
		return !c.IsPossible() || list.Overlapping(c.Path) != nil || list.WithVolume(c.Volume) != nil
	})
}

// IsPossible reports whether a directory that is not live could be, as far as an ordinary user of this machine can tell.
func (c Candidate) IsPossible() bool {
	table, _ := hostaccess.LocalMounts()
	return c.Obstacle == nil && hostIsReady() && checkMounts(table, c.Path) == nil
}

// guardUnit mounts the guards at boot.
const guardUnit = "colloid-guard.service"

// hostIsReady reports whether this machine could guard a live directory at boot.
func hostIsReady() bool {
	_, noSystemd := os.Stat("/run/systemd/system")
	_, noUnit := os.Stat("/usr/lib/systemd/system/" + guardUnit)
	return noSystemd == nil && noUnit == nil
}

// checkMounts returns an error if a mount keeps a directory from being moved.
func checkMounts(table hostaccess.Mounts, path string) error {
	if table.Of(path).Point == path {
		return errors.New("it is a mount point")
	}
	if below := table.Below(path); len(below) > 0 {
		return fmt.Errorf("something is mounted on %s", below[0].Point)
	}
	return nil
}

// Source says what a live directory means for a local path that would fill a volume.
type Source struct {
	// Refusal is nil if the path may be read. Otherwise the path must fill no volume, and Refusal is the error if one needs data.
	Refusal error
	IsOwn   bool // the path is the live directory of that very volume
}

// CheckSource returns an error if no deploy may go on with a fill. project is nil for a native file.
func CheckSource(a *client.App, project *compose.Project, fill workload.Fill) (Source, error) {
	list, err := Read(a)
	if err != nil {
		return Source{}, err
	}
	table, err := hostaccess.LocalMounts()
	if err != nil {
		return Source{}, err
	}

	path := filetree.ResolveNew(fill.Directory)
	listed, near := list.Overlapping(path), livedir.Near(table, path)
	own := list.WithVolume(fill.Volume)

	switch {
	case own != nil && own.Path == path && near != path:
		return Source{}, fmt.Errorf("the live directory %s has been moved or replaced, so that path lacks the services' files\n"+
			"  Run `colloid volumes attach` here. To leave the path as it is, run `colloid volumes detach --no-data`.", path)

	case own != nil && own.Path == path:
		if project != nil && !project.WorksWithout(path) {
			return Source{}, fmt.Errorf("%s is live, but %w\n"+
				"  Move those files out of the directory, or run `colloid volumes detach`.", path, errNeeded)
		}
		return Source{IsOwn: true, Refusal: fmt.Errorf("%s is the live directory of volume %s, which no longer exists\n"+
			"  Restore the project. Or, to start without that data, run `colloid volumes detach --no-data`.", path, fill.Volume)}, nil

	case listed != nil:
		return Source{Refusal: fmt.Errorf("%s cannot fill volume %s, because %s is the live directory of volume %s\n"+
			"  To copy a project, use --data-from. To use the directory as it is, run `colloid volumes detach` first.",
			path, fill.Volume, listed.Path, listed.Volume)}, nil

	case near != "":
		return Source{}, fmt.Errorf("%s is a live directory that has been moved\n"+
			"  Run `colloid volumes attach` here. If the move has changed the project's name, give both commands the old name with -p.", near)

	case own != nil && isMissing(own.Path):
		return Source{}, fmt.Errorf("the live directory %s no longer exists\n"+
			"  If the project has moved here, run `colloid volumes attach`.", own.Path)
	}
	return Source{}, nil
}

func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, os.ErrNotExist)
}
