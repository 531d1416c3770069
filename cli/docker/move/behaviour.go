package move

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/filetree"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// checkContainers compares what the project's containers do now with what the services would do after the move.
func (m *Move) checkContainers(ctx context.Context) error {
	host := readSockets()
	for _, c := range m.survey.own {
		if m.survey.workloadOf(c) == nil {
			continue
		}

		image, err := m.docker.Image(ctx, c.Image)
		if err != nil {
			return err
		}
		m.survey.checkSettings(c, image)
		m.survey.checkHealth(c)
		m.survey.checkHostName(c)

		if c.State.Running { // it is a service, even if it fails once at its first start here
			m.survey.workloadOf(c).MayBeTask = false
		}

		for _, network := range c.NetworkSettings.Networks {
			m.hostPorts = append(m.hostPorts, host.portsUsedFrom(network.IPAddress, network.GlobalIPv6Address)...)
		}

		if c.State.Running && c.HostConfig.NetworkMode == "host" {
			open, err := socketsOf(ctx, m.app, c.State.Pid)
			if err != nil {
				return err
			}
			m.survey.checkLowPort(c, host.lowestPortOf(open), host.unprivilegedStart)
		}
	}

	slices.Sort(m.hostPorts)
	m.hostPorts = slices.Compact(m.hostPorts)
	return nil
}

// checkSettings refuses to start a service with other variables or another command than its container has. The usual cause is
// a forgotten -f or --env-file, and the service could then open another database. image may be nil.
func (s *survey) checkSettings(c engine.Container, image *engine.Image) {
	service := s.project.Model().Services[c.Service()]
	differences := changedVariables(c, service, image)
	if hasOtherCommand(c, service, image) {
		differences = append(differences, "its command")
	}

	remedy := "Use the files and the variables with which Docker runs the project."
	if s.hasJoined {
		remedy = "Put the project's variables in " + filepath.Join(s.project.Model().WorkingDir, ".env") + ", and run `docker compose up -d` there."
	}
	if flags := flagsOf(c); len(flags) > 0 {
		remedy += " Docker Compose had " + cmdline.Format("%s", flags) + "."
	}
	if len(differences) > 0 {
		s.refuseUnlessForced(fmt.Sprintf("%s would get other settings than it has under Docker: %s", c.Service(), strings.Join(differences, ", ")), remedy)
	}

	for file := range strings.SplitSeq(c.Config.Labels[engine.LabelFiles], ",") {
		isLoaded := func(other string) bool { return filetree.IsSame(file, other) }
		if exists := filetree.IsSame(file, file); exists && !slices.ContainsFunc(s.project.Files, isLoaded) {
			s.warn("the settings in %s, which Docker Compose had, and which this command does not name", file)
		}
	}

	for _, inner := range slices.Sorted(maps.Keys(c.HostConfig.PortBindings)) {
		for _, binding := range c.HostConfig.PortBindings[inner] {
			number, _ := strconv.Atoi(binding.HostPort) // 0 if Docker picks the port
			isKept := func(p workload.Port) bool { return number >= int(p.Host) && number <= int(p.Host)+int(p.Following) }
			if number > 0 && !slices.ContainsFunc(s.workloadOf(c).Spec.Ports, isKept) {
				s.warn("%s no longer publishes port %d", c.Service(), number)
			}
		}
	}
}

// flagsOf returns the flags with which Docker Compose has created a container.
func flagsOf(c engine.Container) (flags []string) {
	for _, f := range []struct{ flag, label string }{{"-f", engine.LabelFiles}, {"--env-file", engine.LabelEnvFiles}} {
		for file := range strings.FieldsFuncSeq(c.Config.Labels[f.label], func(r rune) bool { return r == ',' }) {
			flags = append(flags, f.flag, file)
		}
	}
	return flags
}

// changedVariables returns the names of a container's variables that would change or vanish. Their values may be secrets.
func changedVariables(c engine.Container, service types.ServiceConfig, image *engine.Image) (names []string) {
	for _, setting := range c.Config.Env {
		name, value, hasValue := strings.Cut(setting, "=")
		isDockers := !hasValue || name == "PATH" || strings.HasPrefix(name, "affinity:")
		isAddedToImage := image != nil && !slices.Contains(image.Config.Env, setting)

		switch wanted := service.Environment[name]; {
		case wanted != nil && hasValue && *wanted != value:
			names = append(names, name)
		case wanted == nil && !isDockers && isAddedToImage:
			names = append(names, name)
		}
	}

	slices.Sort(names)
	return names
}

func hasOtherCommand(c engine.Container, service types.ServiceConfig, image *engine.Image) bool {
	switch {
	case len(c.Config.Cmd) == 0:
		return false
	case len(service.Command) > 0:
		return !slices.Equal(c.Config.Cmd, service.Command)
	}
	return image != nil && !slices.Equal(c.Config.Cmd, image.Config.Cmd)
}

// checkHealth refuses a container that is already failing. Docker lets visitors reach such a container, but Colloid does not, and
// the move would never finish.
func (s *survey) checkHealth(c engine.Container) {
	check := s.project.Model().Services[c.Service()].HealthCheck
	isUnchecked := check != nil && (check.Disable || slices.Equal(check.Test, []string{"NONE"}))

	switch {
	case c.State.Restarting:
		s.refuseUnlessForced(c.Name+" keeps exiting under Docker, so the project would not become ready", "Repair or remove that service.")
	case c.State.Running && c.State.Health.Status == "unhealthy" && !isUnchecked:
		s.refuseUnlessForced(c.Name+" is unhealthy under Docker, and Colloid sends no traffic to an unhealthy service",
			"Repair the service or its healthcheck, or set `healthcheck: {disable: true}`.")
	}
}

// checkHostName warns of a name by which only Docker's DNS knows a container, such as one from Compose 1.
func (s *survey) checkHostName(c engine.Container) {
	isKept := slices.ContainsFunc(s.project.Containers(), func(future movedlist.Container) bool { return future.Name == c.Name })
	if !isKept && len(s.own) > 1 {
		s.warn("connections to the host name %s; use %s, or keep that name with container_name", c.Name, c.Service())
	}
}

// checkLowPort refuses a container in the host's network that listens on a port which only the host's root may bind. port is 0 if
// the container has none.
func (s *survey) checkLowPort(c engine.Container, port, unprivilegedStart uint64) {
	isInHostNetwork := s.project.Model().Services[c.Service()].NetworkMode == "host"
	if isInHostNetwork && port > 0 && port < unprivilegedStart {
		s.refuse("%s listens on port %d in the host's network, where Colloid's containers cannot bind a port below %d\n"+
			"  Replace network_mode with `ports`. Or let all users of this host bind such ports, with net.ipv4.ip_unprivileged_port_start=%[2]d in /etc/sysctl.d.",
			c.Service(), port, unprivilegedStart)
	}
}
