package live

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/internal/workload"
)

// originals is the directory of a project that receives the directories which attach replaces, and the suffix of the others.
const originals = "before-colloid"

// Remedies that several obstacles have.
const (
	sharingAdvice = "To share a directory between projects, run `colloid volumes detach`, and list its absolute path under `host` in x-colloid."
	smallerAdvice = "Keep the data in a directory of its own, such as ./data."
)

// Candidate is a directory of this host that stands for one of a project's volumes.
type Candidate struct {
	livedir.Directory
	Name    string // as the Compose file has it, such as ./data
	Project string // the project's directory, without links
	// Obstacle is the reason why the directory cannot be live, with its remedy, or nil. Examine adds what only root can tell.
	Obstacle error
	// IsAccepted is set if the project has moved from Docker although the directory could not be live.
	IsAccepted bool

	hasOldHolder bool   // see Examine
	link         string // the first symbolic link in the directory; see Examine
}

// unnamedError is the obstacle of a path to which the operator must agree by typing it. The Compose file may come from anyone.
type unnamedError struct{ path, reason string }

func (e unnamedError) Error() string {
	return fmt.Sprintf("%s\n  If you trust the project with that path, run `%s` once Colloid has the project.",
		e.reason, cmdline.Format("colloid volumes attach %s", e.path))
}

// Refusal returns the refusal for a candidate with an obstacle.
func (c Candidate) Refusal() accept.Refusal {
	return accept.Because(fmt.Errorf("%s cannot be live, and would keep old data: %w", c.Name, c.Obstacle)).Until(accept.StaleDirectory, c.Path)
}

func (c Candidate) isInProject() bool { return isInProject(c.Project, c.Path) }

func isInProject(project, path string) bool {
	return project != "/" && path != project && workload.IsWithin(path, project)
}

// isKeptBeside reports whether the original of a directory stays beside it, and does not go to the project's directory for originals.
func isKeptBeside(table hostaccess.Mounts, project string, d livedir.Directory) bool {
	isInOneMount := table.Of(project).ID == table.Of(filepath.Dir(d.Path)).ID // no rename leaves a mount
	return d.IsReadOnly() || !isInProject(project, d.Path) || !isInOneMount
}

// asideOf returns the path to which the original of a directory goes, unless that is taken.
func asideOf(table hostaccess.Mounts, project string, d livedir.Directory) string {
	if isKeptBeside(table, project, d) {
		return d.Path + "." + originals
	}
	return filepath.Join(project, originals, d.Path[len(project):])
}

// checkUnneeded returns an error if the project would no longer load or build while a directory is locked.
func checkUnneeded(table hostaccess.Mounts, project *compose.Project, d livedir.Directory) error {
	top := filetree.ResolveNew(project.Model().WorkingDir)
	if isKeptBeside(table, top, d) {
		return project.CheckWorksWithout(d.Path, asideOf(table, top, d))
	}
	return project.CheckWorksWithout(d.Path, filepath.Join(top, originals))
}

// finder turns the volumes of some workloads of a project into candidates.
type finder struct {
	project *compose.Project
	specs   map[string]*workload.Spec
	sources []movedlist.Source
	table   hostaccess.Mounts
}

// Candidates returns the directories that stand for the volumes of some workloads of a project, ordered by path. sources are the
// paths that have filled them in a move. Such a path counts where the Compose file names none.
func Candidates(project *compose.Project, specs map[string]*workload.Spec, sources []movedlist.Source) (all []Candidate) {
	project.KeepDeployedLive(specs)
	f := finder{project: project, specs: specs, sources: sources}
	f.table, _ = hostaccess.LocalMounts() // root reports a table that cannot be read

	for _, key := range slices.Sorted(maps.Keys(specs)) {
		if len(specs[key].Volumes) == 0 {
			continue
		}

		block, _ := project.PartialService(client.NameOf(key))
		for _, v := range specs[key].Volumes {
			isKnown := slices.ContainsFunc(all, func(c Candidate) bool { return c.Volume == v.Name })
			if c, exists := f.find(key, v.Name, block.Fills); exists && !isKnown {
				all = append(all, c)
			}
		}
	}

	slices.SortFunc(all, func(a, b Candidate) int { return cmp.Compare(a.Path, b.Path) })
	return all
}

func (f finder) find(key, volume string, fills []workload.Fill) (c Candidate, exists bool) {
	var source movedlist.Source
	if at := slices.IndexFunc(f.sources, func(s movedlist.Source) bool { return s.Volume == volume }); at >= 0 {
		source = f.sources[at]
	}

	fill := workload.Fill{Directory: source.Path}
	c.Directory = livedir.Directory{Group: f.specs[key].VolumeGroup(key, 0), Volume: volume, DockerVolume: source.DockerVolume}
	if at := slices.IndexFunc(fills, func(fill workload.Fill) bool { return fill.Volume == volume }); at >= 0 {
		fill, c.DockerVolume = fills[at], ""
	}
	if fill.Directory == "" {
		return c, false
	}

	top := f.project.Model().WorkingDir
	c.Project, c.Path, c.Name = filetree.ResolveNew(top), filetree.ResolveNew(fill.Directory), fill.Directory
	c.IsAccepted = source.IsStale

	written := fill.Directory
	if relative, _ := filepath.Rel(top, fill.Directory); isInProject(top, fill.Directory) && !c.IsReadOnly() {
		c.Name, written = "./"+filepath.ToSlash(relative), filepath.Join(c.Project, relative)
	}

	// A container may have made a link. A move has read the path to which it leads only with the operator's consent.
	hasUnknownLink := c.Path != written && c.Path != source.Path
	c.Obstacle = cmp.Or(f.checkVolume(f.specs[key], fill, c.Path), f.checkPath(c), c.checkConsent(hasUnknownLink))
	return c, true
}

// checkVolume returns an error if mountd could not show a workload's volume in a directory.
func (f finder) checkVolume(spec *workload.Spec, fill workload.Fill, path string) error {
	isFile := fill.IsFile
	if info, err := os.Stat(path); err == nil {
		isFile = !info.IsDir()
	}

	switch {
	case isFile:
		return errors.New("it is a single file\n  Move the file into a directory of its own, and mount that directory.")
	case !spec.IsSync():
		return errors.New("its volume is not synchronous\n  Give its services `x-colloid: {replication: sync}` before their first deploy.")
	case max(spec.Replicas, spec.StoppedReplicas) > 1:
		return errors.New("each replica has a volume of its own\n  Run one replica.")
	}
	return nil
}

// checkPath returns an error if the path must never be locked, or if the project uses it in another way too.
func (f finder) checkPath(c Candidate) error {
	if name, _ := livedir.DockerVolumeAt(c.Path); name != "" && !c.IsReadOnly() {
		return fmt.Errorf("it lies in Docker's volume %s, which `docker volume prune` could empty\n  %s", name, smallerAdvice)
	}
	if err := c.Validate(); err != nil {
		return fmt.Errorf("%w\n  %s", err, smallerAdvice)
	}

	for _, spec := range f.specs {
		for _, m := range spec.DataMounts() {
			if livedir.Overlap(filetree.ResolveNew(m.Path), c.Path) {
				return fmt.Errorf("the project also mounts %s from the host\n  Mount only directories that do not overlap.", m.Path)
			}
		}
	}
	return checkUnneeded(f.table, f.project, c.Directory)
}

// checkConsent returns an unnamedError for a path that only a typed name may make live.
func (c Candidate) checkConsent(hasUnknownLink bool) error {
	if hasUnknownLink {
		return unnamedError{c.Path, "a symbolic link leads to " + c.Path}
	}

	// The hidden paths of a home have the settings of its user's programs, even if a Compose file lies there too.
	isOwn := c.IsReadOnly() || (c.isInProject() && !hostaccess.IsHome(c.Project))
	if danger := hostaccess.PathDanger(c.Path); danger != "" && !isOwn {
		return unnamedError{c.Path, danger}
	}
	return nil
}

// deployedCandidates returns the candidates of all deployed services of a project.
func deployedCandidates(ctx context.Context, s *client.Session, project *compose.Project) ([]Candidate, error) {
	specs, err := deployedSpecs(s, project)
	if err != nil {
		return nil, err
	}
	sources, err := sourcesOf(ctx, s.App, project)
	if err != nil {
		return nil, err
	}
	return Candidates(project, specs, sources), nil
}

func deployedSpecs(s *client.Session, project *compose.Project) (map[string]*workload.Spec, error) {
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
	return registers.Specs(), nil
}

// sourcesOf returns the paths that have filled the volumes of a project when it moved from this host's Docker.
func sourcesOf(ctx context.Context, a *client.App, project *compose.Project) (sources []movedlist.Source, err error) {
	list, err := movedlist.Read(a.Variable)
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%w", err)
	}

	listed := list.Project(project.Spelling)
	if listed == nil {
		return nil, nil
	}
	if _, err := engine.Program("docker", a.Variable); err != nil || len(listed.Sources) > 0 || len(listed.Volumes) == 0 {
		return listed.Sources, nil
	}

	// Format 2 has recorded only Docker's names. Those of anonymous volumes match no volume of the cluster.
	docker, err := engine.New(listed.Engine, a.Variable, a.AsRoot()).Inventory(ctx)
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "ask Docker for the volumes of %s: %w\n  Start Docker.", project.Spelling, err)
	}
	for _, name := range listed.Volumes {
		if v := docker.Volumes[name]; v.Mountpoint != "" && v.Path() == v.Mountpoint {
			sources = append(sources, movedlist.Source{Volume: compose.NativeName(name), Path: v.Mountpoint, DockerVolume: name})
		}
	}
	return sources, nil
}

// Lacking returns the directories of a deployed project, with those of Docker's volumes, that are not live on this host. It
// changes nothing.
func Lacking(ctx context.Context, s *client.Session, project *compose.Project) ([]Candidate, error) {
	return findLacking(ctx, s, project, AttachOptions{})
}

func findLacking(ctx context.Context, s *client.Session, project *compose.Project, o AttachOptions) ([]Candidate, error) {
	all, err := deployedCandidates(ctx, s, project)
	if err != nil {
		return nil, err
	}
	list, err := Read(s.App)
	if err != nil {
		return nil, err
	}

	var lacking []Candidate
	for _, c := range all {
		listed := list.At(c.Path)
		if listed != nil && IsAttached(s.App, c.Path, c.Volume) {
			if listed.Handle != "" {
				continue
			}
			c.FollowsLinks, c.Obstacle = listed.FollowsLinks, nil // format 2 has attached it, and the boot unit needs its handle
		}
		lacking = append(lacking, c)
	}
	return Examine(ctx, s, project, lacking, o)
}

// Examine asks root for the obstacles of some candidates. It changes nothing. A missing directory that cannot be live misleads no
// program, and is left out.
func Examine(ctx context.Context, s *client.Session, project *compose.Project, all []Candidate, o AttachOptions) (examined []Candidate, _ error) {
	if len(all) == 0 {
		return nil, nil
	}

	_, unfit := localCell(s)
	if unfit == nil && !o.AssumesDockerGone && hostsetup.IsLinked(s.App) {
		unfit = hostsetup.CheckListable(ctx, s, project)
	}

	for _, c := range all {
		found := response{IsMissing: isMissing(c.Path)}
		c.Obstacle = cmp.Or(c.Obstacle, unfit)
		if c.Obstacle == nil {
			r := request{Directory: c.Directory, Project: c.Project, Spelling: project.Spelling, OnlyChecks: true, AssumesDockerGone: o.AssumesDockerGone}
			found, c.Obstacle = r.send(ctx, s.App)
		}

		c.link, c.hasOldHolder = found.Link, found.HasOldHolder
		if c.Obstacle == nil || !found.IsMissing {
			examined = append(examined, c)
		}
	}
	return examined, ctx.Err()
}

// Attachable returns the directories in a project's file that are not live, but could be on this machine, as far as an ordinary
// user can tell. After any error there are none.
func Attachable(s *client.Session, project *compose.Project) []Candidate {
	if !IsHost(s) {
		return nil
	}

	specs, _ := deployedSpecs(s, project)
	return Possible(s.App, Candidates(project, specs, nil))
}

// IsHost reports whether this machine can have live directories of the session's cluster.
func IsHost(s *client.Session) bool {
	if !hostIsReady() {
		return false
	}
	_, err := localCell(s)
	return err == nil
}

// Possible returns those candidates that are not live, but could be, as far as an ordinary user of a host can tell.
func Possible(a *client.App, all []Candidate) []Candidate {
	table, _ := hostaccess.LocalMounts() // root reports a table that cannot be read
	return slices.DeleteFunc(Unlisted(a, all), func(c Candidate) bool { return c.Obstacle != nil || checkMounts(table, c.Path) != nil })
}

// Unlisted returns those candidates whose path and volume no live directory has. CheckSource and CheckPlaces have the rules for the others.
func Unlisted(a *client.App, all []Candidate) []Candidate {
	list, err := Read(a)
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(all), func(c Candidate) bool { return list.Overlapping(c.Path) != nil || list.WithVolume(c.Volume) != nil })
}
