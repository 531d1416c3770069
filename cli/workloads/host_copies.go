package workloads

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/edits"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// hostCopies decides which of a project's read-only absolute paths are copies, and holds their files.
//
// Such a path exists only on one host. Root on that host reads it, and any other deploy keeps the files that the cluster has.
type hostCopies struct {
	app     *client.App
	flags   fileFlags
	project *placedProject
	found   map[hostMount]hostFiles
}

type hostMount struct{ workload, source, target string }

type hostFiles struct {
	plan.Copy
	files []workload.File
}

// isCopy implements [compose.Project.IsHostCopy].
func (h *hostCopies) isCopy(m compose.HostCopy) (isCopy bool, err error) {
	if h.flags.selfContained {
		return false, nil
	}

	err = h.app.With(func(s *client.Session) error {
		found, err := h.find(s, m)
		if found != nil {
			h.found[hostMount{m.Workload, m.Source, m.Target}], isCopy = *found, true
		}
		return err
	})
	return isCopy, err
}

// find returns the files for a mount, or nil if it is no copy.
func (h *hostCopies) find(s *client.Session, m compose.HostCopy) (*hostFiles, error) {
	c := edits.NewCopy(m.Source, m.Target, m.Mounts)
	c.Named = m.Source

	kept, err := h.stored(s, m, c)
	if err != nil {
		return nil, err
	}
	if kept == nil && h.hasVolume(m) && !h.flags.adoptsPaths {
		return nil, nil
	}

	isHere, err := edits.IsHere(s)
	if !isHere || err != nil {
		return kept, err
	}

	recorded := edits.Sources(h.app, m.Workload)[m.Target]
	if !h.isSourceHere(s, m, recorded, kept != nil) {
		return kept, nil
	}

	isFollowed := recorded == m.Source
	found, err := h.read(m, c, kept != nil)
	if found != nil && (isFollowed || h.flags.adoptsPaths) {
		found.Consent = plan.ConsentGiven
	}
	return found, err
}

// isSourceHere reports whether this host supplies the files of a mount. recorded is the source that it has sent to that target, or "".
func (h *hostCopies) isSourceHere(s *client.Session, m compose.HostCopy, recorded string, isDeployed bool) bool {
	isNamed := slices.Contains(h.flags.allowed, m.Source) || h.flags.adoptsPaths || h.importsFromHere(s)
	startsEmpty := h.flags.imports.StartEmpty && !h.flags.copiesProject

	switch {
	case isDeployed && recorded == m.Source:
		return h.app.Root // the timer keeps the stored files current
	case isDeployed:
		return recorded != "" || isNamed // a host that has never sent the path may have other files there
	case m.Volume == "" || h.importsFromHere(s):
		return true
	case h.flags.imports.Host != "":
		return false
	}
	return isNamed || !startsEmpty
}

// hasVolume reports whether a path already is a volume, which it then stays.
func (h *hostCopies) hasVolume(m compose.HostCopy) bool {
	isBeingMoved := false
	for _, spec := range h.project.stored {
		isBeingMoved = isBeingMoved || spec.IsBeingMoved()
	}
	return m.Volume != "" && h.project.groups[m.Volume] != "" && !isBeingMoved
}

// stored returns the files that the deployed service has at a mount, or nil.
func (h *hostCopies) stored(s *client.Session, m compose.HostCopy, c plan.Copy) (*hostFiles, error) {
	key := deploy.KeyOf(h.project.stored, m.Workload)
	deployed := h.project.stored[key]
	if deployed == nil || deployed.IsBeingMoved() || deployed.Mounts(m.Target) {
		return nil, nil
	}

	environment, err := deploy.ReadEnvironment(s, key, deployed.EnvironmentDigest)
	if err != nil {
		return nil, err
	}

	files := c.FilesIn(environment)
	if len(files) == 0 || files[0].Path != m.Target {
		return nil, nil
	}

	c.IsKept = true
	return &hostFiles{c, files}, nil
}

// read returns the files that this host has at a path. It returns nil if a volume suits the path better.
func (h *hostCopies) read(m compose.HostCopy, c plan.Copy, isDeployed bool) (*hostFiles, error) {
	found, err := edits.ReadHostPath(context.Background(), h.app, c)
	if err == nil && found.Problem != "" {
		err = errors.New(found.Problem)
	}

	// A program may be waiting to put an ACME challenge into an empty directory, and that cannot wait for the timer.
	hasFiles := slices.ContainsFunc(found.Files, func(f workload.File) bool { return f.Type() == 0 })
	isUnsuited := found.IsTooLarge || (!isDeployed && !hasFiles)
	switch {
	case isUnsuited && m.Volume != "":
		return nil, nil
	case found.IsTooLarge:
		cause, _, _ := strings.Cut(found.Problem, ";")
		return nil, fmt.Errorf("%s; mount only the subdirectories that the service needs", cause)
	case err != nil:
		return nil, err
	}

	c = found.Copy
	c.IsImported = true
	c.Consent = plan.ConsentToImport
	if found.IsSensitive || m.Volume == "" {
		c.Consent = plan.ConsentToThePath
	}
	return &hostFiles{c, found.Files}, nil
}

func (h *hostCopies) importsFromHere(s *client.Session) bool {
	if h.flags.imports.Host == "" {
		return false
	}

	named, err := s.ResolveCell(h.flags.imports.Host)
	own, _, ownErr := s.LocalCell()
	return err == nil && ownErr == nil && named == own // an import reports those errors
}

// of returns the files of a source. service is the name of its workload in the Compose file.
func (h *hostCopies) of(service string, source workload.Source) (hostFiles, error) {
	if h != nil {
		if found, ok := h.found[hostMount{service, source.From, source.Path}]; ok {
			return found, nil
		}
	}
	return hostFiles{}, errors.New("it is a path of a host; deploy the service with `colloid up` on that host")
}

// admitCopies has the operator allow the absolute paths that a workload gets from this host for the first time. The Compose file may be
// untrusted, and root has read those paths.
func (d *draft) admitCopies(s *client.Session) error {
	for i, c := range d.Copies {
		if c.Consent == plan.ConsentGiven {
			continue
		}

		isImported := c.Consent == plan.ConsentToImport && d.hostCopies.importsFromHere(s)
		if !isImported {
			if err := askForPath(d.files, c); err != nil {
				return exit.Rejected(d.Name() + ": " + err.Error())
			}
		}
		d.Copies[i].Consent = plan.ConsentGiven
	}
	return nil
}

func askForPath(files *filetree.Project, c plan.Copy) error {
	err := files.Consent(c.Resolved)
	if !errors.As(err, new(*client.ConsentError)) {
		return err
	}

	remedy := cmdline.Format("--allow-path %s", c.Source)
	if c.Consent == plan.ConsentToImport {
		remedy += ", or --import-from with this host's name"
	}
	return fmt.Errorf("it would get a copy of %s from this host, and all later changes there\n  To allow that, add %s.", c.Source, remedy)
}
