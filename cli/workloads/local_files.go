package workloads

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/edits"
	"colloid.net/cli/live"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// Under Docker, a container shares a bind mount with the operator. Here it has a copy or a volume, so a script that uses the local
// path would succeed with the wrong files. These warnings never fail a command. They leave out the copies of a host, whose
// changes package edits sends.

// localService is a deployed service that mounts files of this machine.
type localService struct {
	workload.Block // as the Compose file has it now
	stored         *client.Stored
	deployed       *workload.Spec
}

// localFiles compares some services of the selected project with the files beside it.
type localFiles struct {
	session  *client.Session
	project  *compose.Project
	services []localService
}

// findLocalFiles looks up the workloads with some keys. It leaves out those about which it can tell nothing.
func findLocalFiles(s *client.Session, keys []string) localFiles {
	project, _ := s.App.LocalProject()
	l := localFiles{session: s, project: project.File}
	if project.File == nil {
		return l
	}

	for _, key := range keys {
		block, ok := project.File.PartialService(client.NameOf(key))
		if !ok || len(block.Sources)+len(block.Fills) == 0 {
			continue
		}

		stored, err := s.Get(key)
		if err != nil {
			continue
		}
		if specs := client.SpecsIn(stored); len(specs) == 1 && specs[0].WrittenProject() == project.Spelling {
			l.services = append(l.services, localService{block, stored, specs[0]})
		}
	}
	return l
}

// WarnOfLocalFiles implements [instances.LocalFileCheck].
func WarnOfLocalFiles(s *client.Session, keys, words []string) {
	l := findLocalFiles(s, keys)
	l.warnOfChangedCopies()
	if words == nil {
		l.warnOfStaleDirectories()
	}

	for _, d := range l.directories() {
		mention := regexp.MustCompile(`(^|[^\w./-]|(^|\s)-\w+)` + regexp.QuoteMeta(d.target) + `($|[^\w.-])`)
		if slices.ContainsFunc(words, mention.MatchString) {
			s.App.TalkOnce("warning: %s is a volume in the cluster, and shares no files with %s; use `colloid cp`, or standard input and output",
				d.target, d.path)
		}
	}
}

// dataDirectory is a path that a volume has replaced, and that is not live.
type dataDirectory struct{ path, target, group, volume string }

func (l localFiles) directories() (all []dataDirectory) {
	for _, service := range l.services {
		for _, v := range service.deployed.Volumes {
			at := slices.IndexFunc(service.Fills, func(f workload.Fill) bool { return f.Volume == v.Name })
			if at < 0 {
				continue
			}

			if path := besideFile(service.File, service.Fills[at].Directory); !live.IsAttached(l.session.App, path, v.Name) {
				all = append(all, dataDirectory{path, v.MountPath, service.deployed.VolumeGroup(service.stored.Key, 0), v.Name})
			}
		}
	}
	return all
}

func (l localFiles) warnOfStaleDirectories() {
	attachable := sync.OnceValue(func() []live.Candidate { return live.Attachable(l.session, l.project) })
	for _, d := range l.directories() {
		if _, err := os.Stat(d.path); err != nil {
			continue
		}

		advice := ""
		if slices.ContainsFunc(attachable(), func(c live.Candidate) bool { return c.Volume == d.volume }) {
			advice = "\n  " + live.Advice
		}
		l.session.App.TalkOnce("warning: %s is stale, and no service sees its changes; get the current data with `%s`%s",
			d.path, exportCommand(d.group), advice)
	}
}

func exportCommand(group string) string {
	return cmdline.Format("colloid volumes export %s FILE.tar", group)
}

// noteStale ends a deploy that has filled volumes. project is nil for native files. attachable has the volumes whose directories
// could be live.
func noteStale(a *client.App, project *placedProject, filled []*volumes.Fill, attachable []string) {
	for _, f := range filled {
		if live.IsAttached(a, f.Directory, f.Volume) {
			continue
		}

		a.Talk("warning: %s is stale from now on, because the services use the volume %s\n"+
			"  A backup of that path gets no new data. To get the current data, run `%s`.", f.Directory, f.Volume, exportCommand(f.Group))
		switch {
		case slices.Contains(attachable, f.Volume):
			a.Talk("  %s", live.Advice)
		case project != nil && !f.IsOnHost && project.CheckWorksWithout(f.Directory, "") == nil:
			a.Talk("  Rename the directory, so that a script which still uses it fails.")
		}
	}
}

// noteMissingDirectories says that stopped services return with their data. Under Docker, a script resets a service by deleting its
// directory between `down` and `up`.
func noteMissingDirectories(a *client.App, project *placedProject, all []draft) {
	for _, d := range all {
		deployed := project.stored[d.Key]
		if deployed == nil || deployed.StoppedReplicas == 0 {
			continue
		}

		for _, v := range deployed.Volumes {
			source, hasSource := d.Sources[v.Name]
			if _, err := os.Stat(source.Directory); hasSource && !source.IsOnHost && err != nil {
				a.TalkOnce("%s does not exist, but its volume %s keeps its data", source.Directory, v.Name)
			}
		}
	}
}

func (l localFiles) warnOfChangedCopies() {
	for _, service := range l.services {
		if paths := l.changedCopies(service); len(paths) > 0 {
			l.session.App.TalkOnce("warning: %s keeps its deployed copy of %s, which differs from the local one\n"+
				"  To send the local files, run `colloid up -d`.", service.Name, strings.Join(paths, " or "))
		}
	}
}

// changedCopies returns local paths of which at least one differs from its deployed copy, or nil.
func (l localFiles) changedCopies(service localService) (paths []string) {
	// A host has newer files, which `up` here would discard. After a restore, though, this may be the new host, which sends nothing yet.
	if service.deployed.HasEdit() || (service.deployed.HasRestoredEdit() && !edits.MayBeHost(l.session.App)) {
		return nil
	}
	if len(service.Sources) == 0 || edits.IsRecorded(l.session.App, service.Name) || l.session.Reveal(service.stored) != nil {
		return nil
	}

	entry := client.LiveValues(service.stored)[0]
	local := &workload.Environment{Launch: entry.Launch}
	unread := slices.Clone(entry.Sealed)
	for _, source := range service.Sources {
		target := source.Name + source.Path
		isPart := func(name string) bool { return strings.HasPrefix(plan.SealedPath(name)+"/", target+"/") }
		if source.Origin == compose.FromHost || !slices.ContainsFunc(entry.Sealed, isPart) {
			continue
		}
		if err := addSource(l.session.App, l.project.Sources(), local, service.Block, source); err != nil {
			continue
		}

		unread = slices.DeleteFunc(unread, isPart)
		if source.Origin == workload.FromFile || source.Origin == workload.FromDirectory {
			paths = append(paths, source.From)
		}
	}

	// One digest covers all files of a service. If some cannot be read, only the names, modes and sizes of the others are known.
	if len(unread) > 0 {
		names := slices.Sorted(slices.Values(append(local.Names(), unread...)))
		if slices.Equal(names, slices.Sorted(slices.Values(entry.Sealed))) {
			return nil
		}
		return paths
	}

	encoded, err := workload.EncodeEnvironment(local)
	if err != nil {
		return paths // the deployed files could be encoded
	}
	if isSame, err := deploy.HasEnvironment(l.session, service.stored.Key, service.deployed, encoded); isSame || err != nil {
		return nil
	}
	return paths
}
