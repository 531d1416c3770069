package move

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/live"
	"colloid.net/cli/output"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// edgePolicy are the statements that turn the edge on.
var edgePolicy = []string{"listen http :80", "listen https :443"}

// setProposal is the part of a set's plan that follows from the cluster, and that concerns all members.
type setProposal struct {
	change *deploy.Change
	space  volumes.Space
	policy []string // the statements to add to runnerd's policy

	isWhole bool // the operator sees all of the plan, and not its summary
}

// proposal is like setProposal for one project.
type proposal struct {
	deployment *deploy.Deployment // has the command's flags
	change     *deploy.Change     // has only the project's steps and fills
	policy     []string           // the statements that runnerd's policy lacks for it
	widerPorts []publicPort       // those that are refused as wider than Docker's
	units      []string           // the plan's line for each unit that runs Compose in it
	needsEdge  bool
	links      bool // docker is to be linked to Colloid

	isUnreadable bool // root cannot read one of its sources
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

			fill := &volumes.Fill{Volume: v.Name, Directory: from.path, IsOnHost: true, IsFile: from.isFile}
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

// edgeObstacles returns the reasons why the edge could not start once the set's containers have stopped.
func (m *Move) edgeObstacles() (refusals []string) {
	if target, _ := m.app.Target(); target == nil || target.Name == "" {
		return []string{"the project has ingress lines, but no host has an edge\n  Create a context with `colloid context set`, or remove those lines."}
	}

	var stopping, staying []engine.Container
	for _, c := range m.survey.docker.Containers {
		if m.survey.isInSet(c) {
			stopping = append(stopping, c)
		} else {
			staying = append(staying, c)
		}
	}

	for _, number := range []uint16{80, 443} {
		hasPort := func(c engine.Container) bool { return c.State.Running && publishes(c, workload.Port{Host: number}) }
		isOwn := func(c engine.Container) bool {
			return hasPort(c) || (c.State.Running && c.HostConfig.NetworkMode == "host")
		}
		isTaken := slices.ContainsFunc(staying, hasPort) || (readSockets().isListening(uint64(number)) && !slices.ContainsFunc(stopping, isOwn))
		if isTaken {
			refusals = append(refusals, fmt.Sprintf("the project's ingress lines need port %d, which a server outside the project has\n"+
				"  Stop that server. Or remove the ingress lines, publish a port, and send that server's requests there.", number))
		}
	}
	return refusals
}

// show prints the plan.
func (set *Set) show(ctx context.Context, p setProposal) error {
	outside := map[*Move][]string{}
	err := set.each(ctx, func(m *Move, ctx context.Context) (err error) {
		outside[m], err = m.describeOutsideFiles(ctx)
		return exit.Wrap("ask Docker for the files outside volumes", err)
	})
	if err != nil {
		return err
	}

	first := set.first()
	if len(set.members) == 1 {
		set.app.Talk("Docker has the project %s on this host. This is the plan to move it:", set)
	} else {
		set.app.Talk("Docker has the projects %s on this host, and they share networks. This is the plan to move them together:", set)
		first.section("Compose files:", set.describeFiles())
	}
	if !p.isWhole {
		set.showSummary(p, outside)
		return nil
	}

	first.section("Data, of which Docker keeps its copy:", append(set.lines((*Move).describeData), describeSpace(p.space)...))
	first.section("Images that are sent from Docker:", set.lines((*Move).describeImages))
	first.section("Files outside volumes, which are NOT moved, but saved in an image:", set.lines(func(m *Move, _ proposal) []string { return outside[m] }))
	first.section("Stopped containers whose services run again, as after `docker compose up`:", set.describeStopped())
	first.section("Units that run Compose, and their commands:", set.describeUnits())
	first.section("Changes to this host:", set.describeHost(p))
	first.section("What stops working:", set.describeLosses(p))
	return nil
}

// lines returns the distinct lines of all members.
func (set *Set) lines(describe func(*Move, proposal) []string) (lines []string) {
	for _, m := range set.members {
		for _, line := range describe(m, m.proposal) {
			lines = with(lines, line)
		}
	}
	return lines
}

func (m *Move) section(title string, lines []string) {
	if len(lines) > 0 {
		m.app.Talk("%s", title)
	}
	for _, line := range lines {
		first, details := cmdline.SplitRemedy(line)
		m.app.Talk("  %s", first)
		for detail := range strings.Lines(details) {
			m.app.Talk("    %s", strings.TrimSuffix(detail, "\n"))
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
	return lines
}

func describeSpace(space volumes.Space) (lines []string) {
	if space.Host != "" {
		lines = append(lines, fmt.Sprintf("%s in %s need up to %s, and %s has %s of free space for volumes", volumes.Size(space.Bytes),
			output.Counted(int(space.Files), "file"), volumes.Size(space.Needed), space.Host, volumes.Size(space.Free)))
	}
	return lines
}

func (m *Move) describeImages(p proposal) (lines []string) {
	for _, st := range p.change.Steps {
		if m.usesDockerImage(st.Desired) {
			lines = with(lines, fmt.Sprintf("%s (%.12s)", st.Spec.Image, strings.TrimPrefix(m.images[st.Key].Digest, "sha256:")))
		}
	}
	return lines
}

// stoppedNames returns the containers that do not run, although their services will.
func (set *Set) stoppedNames() (names []string) {
	for _, m := range set.members {
		for _, c := range m.survey.own {
			if d := m.survey.workloadOf(c); !c.State.Running && d.Spec.Replicas > 0 {
				names = append(names, c.Name)
			}
		}
	}
	return names
}

func (set *Set) describeStopped() []string {
	lines := set.stoppedNames()
	if len(lines) > 0 {
		lines = append(lines, "To leave one out, remove its container, and give its service a profile.")
	}
	return lines
}

func (set *Set) describeHost(p setProposal) (lines []string) {
	for _, statement := range p.policy {
		lines = append(lines, "add `"+statement+"` to runnerd's policy")
	}
	lines = append(lines, set.lines((*Move).describeHost)...)

	count := 0
	for _, m := range set.members {
		count += len(m.survey.own)
	}
	if count > 0 {
		lines = append(lines, "remove Docker's "+output.Counted(count, "container")+" once Colloid runs "+set.choose("the project", "their projects")+
			", and save each in an image first")
	}
	return append(lines, "take the containers' names with placeholders, so that Docker cannot start a project on its old data")
}

const describeEdge = "turn on the edge, which serves the ingress lines on ports 80 and 443"

func (m *Move) describeHost(p proposal) (lines []string) {
	if p.needsEdge {
		lines = append(lines, describeEdge)
	}
	lines = append(lines, hostsetup.DescribeKeys(m.app, specsOf(p.change.Steps))...)
	if links := movedlist.PlanLinks(m.app.Variable); p.links {
		lines = append(lines, links.Describe()...)
	}

	directories, _ := live.Describe(m.directories)
	return append(lines, directories...)
}

func (set *Set) describeLosses(p setProposal) []string {
	describe := func(m *Move) []string {
		_, lines := live.Describe(m.directories)
		return append(lines, m.describeOwnLosses()...)
	}
	return append(set.describeOutage(p), merge(set, describe, func(line, prefix string) string { return prefix + line })...)
}

// describeOutage says for how long the projects are down, and what happens to their neighbours.
func (set *Set) describeOutage(p setProposal) (lines []string) {
	if set.isRunning() {
		lines = append(lines, set.choose("the project is ", "the projects are ")+describeDowntime(p.space.LastPass))
	}
	return append(lines, set.describeNeighbours()...)
}

// describeOwnLosses returns what stops working, apart from the project's directories.
func (m *Move) describeOwnLosses() (lines []string) {
	lines = append(lines, "connections from the services to programs on this host, such as a database or a mail server, unless their port is allowed\n"+
		"  To allow one, run `colloid cluster policy add runnerd 'allow_host_port PORT'`.")
	if others := hostsetup.AccountsWithoutKeys(m.app); len(others) > 0 {
		lines = append(lines, "`docker ps`, and docker commands for this project, for "+strings.Join(others, ", ")+" of the group docker\n"+
			"  To give such an account access, follow the guide \"Keep your docker commands after a move\".")
	}
	return append(lines, m.survey.warnings...)
}

// confirm asks the operator, unless a flag has the answers. Only the projects' names confirm, because a script's --yes may be older
// than Docker's projects.
func (set *Set) confirm() error {
	first, names := set.first(), set.names()
	flag := cmdline.Format("--from-docker=%s", strings.Join(names, ","))
	if first.Confirmed != "" {
		if !slices.Equal(slices.Compact(slices.Sorted(slices.Values(first.confirmed()))), slices.Sorted(slices.Values(names))) {
			return exit.Rejected(fmt.Sprintf("--from-docker names %.200s, but the move has %s\n"+
				"  A move has exactly the projects that share networks. To make this one, repeat the command with %s.", first.Confirmed, set, flag))
		}
		return nil
	}

	if !set.app.IsInteractive() || set.app.Ask("Move %s from Docker? [y/N]", set) != client.Yes {
		return exit.Errorf(exit.Failed, "nothing was changed, because Docker has the project %s\n"+
			"  To move it without a question, repeat the command with %s.\n"+
			"  To start without Docker's data, and leave Docker alone, repeat the command with --start-empty.", names[0], flag)
	}
	return nil
}

func specsOf(steps []*plan.Step) (specs []*workload.Spec) {
	for _, st := range steps {
		specs = append(specs, st.Spec.Released())
	}
	return specs
}
