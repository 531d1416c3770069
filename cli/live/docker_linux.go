package live

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"colloid.net/cli/filetree"
	"colloid.net/cli/moved"
	"colloid.net/internal/workload"
)

// dockerContainer is a part of the output of `docker inspect`.
type dockerContainer struct {
	Name   string
	Config struct{ Labels map[string]string }
	Mounts []struct{ Source, Propagation string }
}

// checkDocker returns an error if a container of Docker uses the directory, or if Docker could start the project on it.
func (h *host) checkDocker() error {
	getenv := func(name string) string {
		if name == "PATH" {
			return systemPath
		}
		return h.app.Variable(name)
	}

	list, err := moved.Read(getenv)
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
		hasHadProject = hasHadProject || c.Config.Labels["com.docker.compose.project"] == h.Spelling
		if err := c.checkMounts(h.Path, h.Force); err != nil {
			return err
		}
	}

	isRouted := project != nil && moved.PlanLinks(getenv).AreInstalled()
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

func (c dockerContainer) checkMounts(path string, force bool) error {
	name := strings.TrimPrefix(c.Name, "/")
	for _, m := range c.Mounts {
		source := filetree.ResolveNew(m.Source)
		seesNewMounts := strings.HasSuffix(m.Propagation, "slave") || strings.HasSuffix(m.Propagation, "shared")

		switch {
		case m.Source == "":
		case workload.IsWithin(source, path):
			return fmt.Errorf("Docker's container %s mounts %s\n  Remove that container.", name, m.Source)
		case workload.IsWithin(path, source) && !seesNewMounts && !force:
			return fmt.Errorf("Docker's container %s mounts %s, and would find the directory empty or outdated\n"+
				"  Give that mount the propagation rslave. If the container does not read the directory, add --force.", name, m.Source)
		}
	}
	return nil
}

// dockerContainers returns all containers of the engine that had a project, which may be nil. A host without an engine has none.
func (h *host) dockerContainers(project *moved.Project, getenv func(string) string) (all []dockerContainer, err error) {
	engine := moved.DefaultEngine
	if project != nil {
		engine = project.Engine
	}

	program, err := moved.Program("docker", getenv)
	socket, _ := strings.CutPrefix(engine, "unix://")
	if err != nil || (isMissing(socket) && isMissing("/var/lib/docker")) {
		return nil, nil
	}

	ids, err := outputOf(h.command(program, "--host", engine, "ps", "--all", "--quiet"))
	if err != nil || len(ids) == 0 {
		return nil, err
	}

	text, err := outputOf(h.command(program, append([]string{"--host", engine, "container", "inspect"}, strings.Fields(string(ids))...)...))
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal(text, &all)
	return all, err
}
