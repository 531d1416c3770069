package move

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// edgePolicy are the statements that turn the edge on.
var edgePolicy = []string{"listen http :80", "listen https :443"}

// proposal is the part of a move's plan that follows from the cluster.
type proposal struct {
	deployment *deploy.Deployment // has the command's flags
	change     *deploy.Change
	space      volumes.Space
	policy     []string     // the statements to add to runnerd's policy
	widerPorts []publicPort // those that are refused as wider than Docker's
	needsEdge  bool
	links      bool // docker is to be linked to Colloid
}

// attachSources makes the goal fill each volume from its source, through root on this host.
func (m *Move) attachSources(ctx context.Context, s *client.Session, goal *plan.Goal) deploy.Sources {
	fills := deploy.Sources{}
	for i, d := range goal.Workloads {
		goal.Workloads[i].Sources = map[string]plan.Source{}
		for _, v := range d.Spec.Volumes {
			from, exists := m.survey.sources[v.Name]
			if !exists {
				continue
			}

			fill := &volumes.Fill{Fill: workload.Fill{Volume: v.Name, Directory: from.path, IsOnHost: true, IsFile: from.isFile}}
			fill.Import = volumes.Import{Host: m.host, IsHere: true, Allowed: []string{from.path}}
			if from.isMissing {
				fill.Import = volumes.Import{StartEmpty: true}
			}

			source := plan.Source{Fill: fill.Fill, IsMissing: from.isMissing, Type: plan.SourceDirectory}
			if from.volume == "" {
				source.Type = fill.TypeOnHost(ctx, s)
			}

			fills[fill.Fill] = fill
			goal.Workloads[i].Sources[v.Name] = source
		}
	}
	return fills
}

// fillerOf returns a filler for all volumes that have data. The held workloads open every group, whatever their own state.
func (m *Move) fillerOf(c *deploy.Change, d *deploy.Deployment) *volumes.Filler {
	filler := c.Filler(d.Sources, d.Wait.Timeout)
	filler.IsLive = m.survey.isRunning()
	filler.Pending = slices.DeleteFunc(filler.Pending, func(f *volumes.Fill) bool { return !f.IsAwaited })
	for _, f := range filler.Pending {
		f.IsUsed = true
	}
	return filler
}

// edgeObstacles returns the reasons why the edge could not start once the project's containers have stopped.
func (m *Move) edgeObstacles() (refusals []string) {
	if target, _ := m.app.Target(); target == nil || target.Name == "" {
		return []string{"the project has ingress lines, but no host has an edge\n  Create a context with `colloid context set`, or remove those lines."}
	}

	for _, number := range []uint16{80, 443} {
		hasPort := func(c engine.Container) bool { return c.State.Running && publishes(c, workload.Port{Host: number}) }
		isOwn := func(c engine.Container) bool {
			return hasPort(c) || (c.State.Running && c.HostConfig.NetworkMode == "host")
		}
		isTaken := slices.ContainsFunc(m.survey.others, hasPort) || (readSockets().isListening(uint64(number)) && !slices.ContainsFunc(m.survey.own, isOwn))
		if isTaken {
			refusals = append(refusals, fmt.Sprintf("the project's ingress lines need port %d, which a server outside the project has\n"+
				"  Stop that server. Or remove the ingress lines, publish a port, and send that server's requests there.", number))
		}
	}
	return refusals
}

// show prints the plan.
func (m *Move) show(ctx context.Context, p proposal) error {
	outside, err := m.describeOutsideFiles(ctx)
	if err != nil {
		return exit.Wrap("ask Docker for the files outside volumes", err)
	}

	m.app.Talk("Docker has the project %s on this host. This is the plan to move it:", m.Project.Spelling)
	m.section("Data, of which Docker keeps its copy:", m.describeData(p))
	m.section("Images that are sent from Docker:", m.describeImages(p.change.Steps))
	m.section("Files outside volumes, which are NOT moved, but saved in an image:", outside)
	m.section("Stopped containers whose services run again, as after `docker compose up`:", m.describeStopped())
	m.section("Changes to this host:", m.describeHost(p))
	m.section("What stops working:", m.describeLosses(p))
	return nil
}

func (m *Move) section(title string, lines []string) {
	if len(lines) > 0 {
		m.app.Talk("%s", title)
	}
	for _, line := range lines {
		first, details, _ := strings.Cut(line, output.Detail)
		m.app.Talk("  %s", first)
		for detail := range strings.SplitSeq(details, output.Detail) {
			if detail != "" {
				m.app.Talk("    %s", detail)
			}
		}
	}
}

func (m *Move) describeData(p proposal) (lines []string) {
	for _, st := range p.change.Steps {
		for _, v := range st.Spec.Volumes {
			switch from, exists := m.survey.sources[v.Name]; {
			case v.MountPath == workload.LeasePath:
			case exists && !from.isMissing:
				lines = with(lines, fmt.Sprintf("%s is copied from %s", v.Name, from))
			default:
				lines = with(lines, v.Name+" STARTS EMPTY, because Docker has no data for it")
			}
		}
	}

	if space := p.space; space.Host != "" {
		lines = append(lines, fmt.Sprintf("%s in %s need up to %s, and %s has %s of free space for volumes", volumes.Size(space.Bytes),
			output.Counted(int(space.Files), "file"), volumes.Size(space.Needed), space.Host, volumes.Size(space.Free)))
	}
	return lines
}

func (m *Move) describeImages(steps []*plan.Step) (lines []string) {
	for _, st := range steps {
		if m.usesDockerImage(st.Desired) {
			lines = with(lines, fmt.Sprintf("%s (%.12s)", st.Spec.Image, strings.TrimPrefix(m.images[st.Key].Digest, "sha256:")))
		}
	}
	return lines
}

func (m *Move) describeOutsideFiles(ctx context.Context) (lines []string, err error) {
	const shownMax = 3
	for _, c := range m.survey.own {
		diff, err := m.docker.Run(ctx, "diff", c.ID)
		if err != nil {
			return nil, err
		}

		switch files := changedFiles(c, string(diff)); {
		case len(files) > shownMax:
			lines = append(lines, fmt.Sprintf("%s: %s, and %d more", c.Name, strings.Join(files[:shownMax], ", "), len(files)-shownMax))
		case len(files) > 0:
			lines = append(lines, c.Name+": "+strings.Join(files, ", "))
		}
	}
	return lines, nil
}

// scratchDirectories have nothing that outlasts a container's purpose.
var scratchDirectories = []string{"/dev", "/run", "/tmp", "/var/run", "/var/tmp", "/sbin/docker-init", "/usr/sbin/docker-init"}

// changedFiles returns the added and changed paths in the output of `docker diff`, without their parents and the mount points.
func changedFiles(c engine.Container, diff string) (files []string) {
	var changed []string
	isParent := map[string]bool{}
	for line := range strings.Lines(diff) {
		kind, name, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		isParent[name[:max(strings.LastIndexByte(name, '/'), 0)]] = true
		if kind == "A" || kind == "C" {
			changed = append(changed, name)
		}
	}

	for _, name := range changed {
		isScratch := slices.ContainsFunc(scratchDirectories, func(top string) bool { return workload.IsWithin(name, top) })
		isMountPoint := slices.ContainsFunc(c.Mounts, func(m engine.Mount) bool { return workload.IsWithin(name, m.Destination) })
		if !isParent[name] && !isScratch && !isMountPoint {
			files = append(files, name)
		}
	}

	slices.Sort(files)
	return files
}

func (m *Move) describeStopped() (lines []string) {
	for _, c := range m.survey.own {
		if d := m.survey.workloadOf(c); !c.State.Running && d.Spec.Replicas > 0 {
			lines = append(lines, c.Name)
		}
	}
	if len(lines) > 0 {
		lines = append(lines, "To leave one out, remove its container, and give its service a profile.")
	}
	return lines
}

func (m *Move) describeHost(p proposal) (lines []string) {
	for _, statement := range p.policy {
		lines = append(lines, "add `"+statement+"` to runnerd's policy")
	}
	if p.needsEdge {
		lines = append(lines, "turn on the edge, which serves the ingress lines on ports 80 and 443")
	}
	lines = append(lines, hostsetup.DescribeKeys(m.app, specsOf(p.change.Steps))...)
	if links := movedlist.PlanLinks(m.app.Variable); p.links {
		lines = append(lines, links.Describe()...)
	}
	if p.links || movedlist.PlanLinks(m.app.Variable).AreInstalled() {
		for _, path := range m.liveDirectories(p.change.Steps) {
			lines = append(lines, "mount the volume on "+path+", and keep the present directory in before-colloid")
		}
	}

	if count := len(m.survey.own); count > 0 {
		lines = append(lines, "remove Docker's "+output.Counted(count, "container")+" once Colloid runs the project")
	}
	return append(lines, "take the containers' names with placeholders, so that Docker cannot start the project on its old data")
}

func (m *Move) describeLosses(p proposal) (lines []string) {
	if m.survey.isRunning() {
		lines = append(lines, describeDowntime(p.space.LastPass))
	}
	for _, name := range slices.Sorted(maps.Keys(m.survey.sources)) {
		if from := m.survey.sources[name]; from.volume == "" && !from.isMissing && m.describeSharing(p, from.path) != "" {
			lines = append(lines, m.describeSharing(p, from.path))
		}
	}

	lines = append(lines, "connections from the services to programs on this host, such as a database or a mail server, unless their port is allowed\n"+
		"  To allow one, run `colloid cluster policy add runnerd 'allow_host_port PORT'`.")
	if others := hostsetup.AccountsWithoutKeys(m.app); len(others) > 0 {
		lines = append(lines, "`docker ps`, and docker commands for this project, for "+strings.Join(others, ", ")+" of the group docker\n"+
			"  To give such an account access, follow the guide \"Keep your docker commands after a move\".")
	}
	return append(lines, m.survey.warnings...)
}

// confirm asks the operator, unless a flag has the answers. Only the project's name confirms, because a script's --yes may be older
// than Docker's project.
func (m *Move) confirm(p *proposal) error {
	if m.Confirmed != "" {
		return nil
	}

	name := m.Project.Spelling
	if !m.app.IsInteractive() || m.app.Ask("Move %s from Docker? [y/N]", name) != client.Yes {
		return exit.Errorf(exit.Failed, "nothing was changed, because Docker has the project %s\n"+
			"  To move it without a question, repeat the command with %s, and add --link-docker if scripts call docker.\n"+
			"  To start without Docker's data, and leave Docker alone, repeat the command with --start-empty.",
			name, cmdline.Format("--from-docker=%s", name))
	}

	if p.links && !m.LinkDocker {
		p.links = m.app.Ask("Also link docker to Colloid, so that scripts and cron jobs keep working? [y/N]") == client.Yes
	}
	return nil
}

func specsOf(steps []*plan.Step) (specs []*workload.Spec) {
	for _, st := range steps {
		specs = append(specs, st.Spec.Released())
	}
	return specs
}
