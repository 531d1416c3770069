package live

import (
	"errors"
	"fmt"
	"strings"

	"colloid.net/cli/asroot"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/filetree"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// checkDocker returns an error if a container of Docker uses the directory, or if Docker could start the project on it.
func (h *host) checkDocker() error {
	getenv := func(name string) string {
		if name == "PATH" {
			return asroot.SystemPath
		}
		return h.app.Variable(name)
	}

	list, err := movedlist.Read(getenv)
	if err != nil {
		return err
	}

	project := list.Project(h.Spelling)
	containers, err := h.dockerContainers(project, getenv)
	if err != nil && !h.Force {
		return fmt.Errorf("cannot ask Docker whether its containers use the directory: %w\n  Start Docker, or add --force.", err)
	}

	hasHadProject := project != nil
	for _, c := range containers {
		isOwn := c.Config.Labels[engine.LabelProject] == h.Spelling
		hasHadProject = hasHadProject || isOwn

		// A stopped container gets the current mount at its next start, and cannot write to a read-only one.
		isHarmless := h.IsReadOnly() && !c.State.Running
		if isHarmless || (isOwn && h.AssumesDockerGone) {
			continue
		}
		if err := checkContainer(c, h.Path, h.Force); err != nil {
			return err
		}
	}

	isRouted := h.AssumesDockerGone || (project != nil && movedlist.PlanLinks(getenv).AreInstalled())
	switch {
	case !hasHadProject || isRouted || h.Force:
		return nil
	case project == nil:
		return errors.New("Docker has the project too, and could start a second copy of it on the same files\n" +
			"  Remove Docker's containers, or add --force.")
	}
	return errors.New("`docker compose up` could start a second copy of the project on the same files\n" +
		"  To send such commands to Colloid, run `colloid moved link`. Or add --force.")
}

func checkContainer(c engine.Container, path string, force bool) error {
	for _, m := range c.Mounts {
		source := filetree.ResolveNew(m.Source)
		switch {
		case m.Source == "":
		case workload.IsWithin(source, path):
			return fmt.Errorf("Docker's container %s mounts %s\n  Remove that container.", c.Name, m.Source)
		case workload.IsWithin(path, source) && !m.SeesNewMounts() && !force:
			return fmt.Errorf("Docker's container %s mounts %s, and would find the directory empty or outdated\n"+
				"  Give that mount the propagation rslave. If the container does not read the directory, run `%s` once Colloid has the project.",
				c.Name, m.Source, cmdline.Format("colloid volumes attach --force %s", path))
		}
	}
	return nil
}

// dockerContainers returns all containers of the engine that had a project, which may be nil. A host without an engine has none.
func (h *host) dockerContainers(project *movedlist.Project, getenv func(string) string) ([]engine.Container, error) {
	address := engine.DefaultAddress
	if project != nil {
		address = project.Engine
	}

	_, err := engine.Program("docker", getenv)
	if err != nil || (isMissing(strings.TrimPrefix(address, "unix://")) && engine.DataDirectory(getenv) == "") {
		return nil, nil
	}
	return engine.New(address, getenv, h.app.AsRoot()).Containers(h.ctx)
}
