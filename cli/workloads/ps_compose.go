package workloads

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/templates"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Docker's states of a container.
const (
	dockerCreated    = "created"
	dockerRunning    = "running"
	dockerPaused     = "paused"
	dockerRestarting = "restarting"
	dockerRemoving   = "removing"
	dockerExited     = "exited"
	dockerDead       = "dead" // here, its host cannot say whether it runs
)

var dockerStates = []string{dockerCreated, dockerRunning, dockerPaused, dockerRestarting, dockerRemoving, dockerExited, dockerDead}

func (f *psFlags) parseComposeFlags() error {
	for _, filter := range f.filters {
		state, isState := strings.CutPrefix(filter, "status=")
		if !isState {
			return exit.Errorf(exit.Usage, "--filter is %.40q, expected status=STATE", filter)
		}
		f.states = append(f.states, state)
	}

	for _, state := range f.states {
		if !slices.Contains(dockerStates, state) {
			return exit.Errorf(exit.Usage, "unknown status %.40q, expected one of %s", state, strings.Join(dockerStates, ", "))
		}
	}

	if f.composeFormat != "table" && f.composeFormat != "json" && !strings.Contains(f.composeFormat, "{{") {
		return exit.Errorf(exit.Usage, "--format is %.40q, expected table, json or a template", f.composeFormat)
	}
	return nil
}

func (r instanceRow) dockerState() string {
	if r.isPaused {
		return dockerPaused
	}
	if r.Finishing || r.Replaced {
		return dockerRemoving // a script expects one container after `up -d`
	}

	switch r.State {
	case api.InstancePaused:
		return dockerPaused
	case api.InstanceBackoff:
		return dockerRestarting
	case api.InstanceStopping:
		return dockerRemoving
	case api.InstanceEnded, api.InstanceFailed, stateStopped:
		return dockerExited
	case api.InstanceUnreachable, api.InstanceUnsupervised, api.InstanceUnknown:
		return dockerDead
	}

	if r.isRunning() {
		return dockerRunning
	}
	return dockerCreated
}

// dockerHealth returns the result of a running container's health check, or "" if it has none.
func (r instanceRow) dockerHealth() string {
	isOverdue := r.unhealthyAfter > 0 && time.Since(r.Started) > r.unhealthyAfter
	switch {
	case !r.hasHealthCheck || r.dockerState() != dockerRunning:
		return ""
	case r.State == api.InstanceUnready, r.State == api.InstanceStarting && isOverdue:
		return "unhealthy"
	case r.State == api.InstanceStarting:
		return "starting"
	}
	return "healthy"
}

// dockerStatus returns the column STATUS of `docker compose ps`, without the facts that the hosts do not report.
func (r instanceRow) dockerStatus() string {
	up := "Up"
	if !r.Started.IsZero() {
		up += " " + output.Duration(max(0, int64(time.Since(r.Started).Seconds())))
	}

	switch state, health := r.dockerState(), r.dockerHealth(); {
	case r.Replaced && r.State == api.InstanceReady:
		return "Standby"
	case health == "starting":
		return up + " (health: starting)"
	case health != "":
		return up + " (" + health + ")"
	case state == dockerRunning:
		return up
	case state == dockerPaused:
		return up + " (Paused)"
	case state == dockerDead:
		return "Unknown"
	case state == dockerExited && r.ExitCode != nil:
		return fmt.Sprintf("Exited (%d)", *r.ExitCode)
	default:
		return strings.ToUpper(state[:1]) + state[1:]
	}
}

// container is one line of `docker compose ps --format json`.
type container struct {
	ID, Name, Names, Image string
	Project, Service       string
	State, Health, Status  string
	ExitCode               int // -1 if it is unknown
	Ports                  string
	Publishers             []Publisher
}

// Publisher is a published port of a container.
type Publisher struct {
	URL                       string
	TargetPort, PublishedPort uint16
	Protocol                  string
}

func printContainers(a *client.App, text string, rows []instanceRow, specs map[string]*workload.Spec) error {
	format, err := templates.New(text)
	if err != nil {
		return exit.Errorf(exit.Usage, "--format: %w", err)
	}

	var lines []string
	for _, r := range rows {
		c := container{
			ID: r.Name, Name: r.Name, Names: r.Name, Image: r.Image, Project: r.project, Service: r.service,
			State: r.dockerState(), Health: r.dockerHealth(), Status: r.dockerStatus(), Publishers: []Publisher{},
		}
		if c.State == dockerExited {
			c.ExitCode = *cmp.Or(r.ExitCode, new(-1))
		}
		if spec := specs[r.Workload]; spec != nil {
			c.addDefinition(spec)
		}

		line, err := format.Render(c)
		if err != nil {
			return exit.Errorf(exit.Failed, "--format: %w\n  The fields are %s.", err, commands.ComposePsFields)
		}
		lines = append(lines, line)
	}
	return format.Print(a.Output, lines)
}

func (c *container) addDefinition(spec *workload.Spec) {
	c.Project = spec.WrittenProject()

	var texts []string
	for _, port := range spec.EachPort() {
		if port.Host == 0 || c.State != dockerRunning {
			continue
		}

		address := cmp.Or(port.BoundTo(), netip.IPv4Unspecified())
		protocol := map[workload.Protocol]string{workload.TCP: "tcp", workload.UDP: "udp"}[port.Protocol]
		c.Publishers = append(c.Publishers, Publisher{address.String(), port.Container, port.Host, protocol})
		texts = append(texts, fmt.Sprintf("%s->%d/%s", netip.AddrPortFrom(address, port.Host), port.Container, protocol))
	}
	c.Ports = strings.Join(texts, ", ")
}
