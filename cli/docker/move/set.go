package move

import (
	"context"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/firewall"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
)

// Set is the move of all projects that share networks under Docker. They have one plan and one turning point, because Colloid's
// containers cannot reach Docker's. Most sets have one project.
type Set struct {
	app    *client.App
	docker *engine.Client

	members    []*Move     // the first is the command's own project
	neighbours []neighbour // those that stop with the set
	stage      stage       // of the first member

	info       engine.Info
	registries map[string]*registryAccess // by name
	opened     []firewall.Opening         // the rules that this command has added

	journals   *hostJournal
	attempt    plan.Move
	failures   []error // of members after the release
	incomplete []error // of the steps after the release that all members share
}

// Close lets the next move on this host begin. It accepts a nil set.
func (set *Set) Close() {
	if set != nil {
		set.journals.unlock()
	}
}

// IsReleased reports whether an earlier command has released the set. The caller then calls Resume, deploys its own project as usual,
// waits until that project is ready, and calls Finish.
func (set *Set) IsReleased() bool { return set.stage == stageReleased }

// String returns the names of the members.
func (set *Set) String() string { return enumerate(set.names()) }

func enumerate(names []string) string {
	last := len(names) - 1
	if last < 1 {
		return strings.Join(names, "")
	}
	return strings.Join(names[:last], ", ") + " and " + names[last]
}

// choose returns the words that fit the number of members.
func (set *Set) choose(one, several string) string {
	if len(set.members) == 1 {
		return one
	}
	return several
}

func (set *Set) first() *Move { return set.members[0] }

// names returns the members' names as Compose writes them.
func (set *Set) names() (all []string) {
	for _, m := range set.members {
		all = append(all, m.Project.Spelling)
	}
	return all
}

// projects returns the members' names in the cluster.
func (set *Set) projects() (all []string) {
	for _, m := range set.members {
		all = append(all, m.Project.Name)
	}
	return all
}

// workloads returns those of all members.
func (set *Set) workloads() (all []plan.Desired) {
	for _, m := range set.members {
		all = append(all, m.Workloads...)
	}
	return all
}

// newMove returns the move of a project that is not yet a member.
func (set *Set) newMove(r Request) *Move {
	return &Move{Request: r, set: set, app: set.app, docker: set.docker, journal: set.journals.entry(r.Project.Spelling)}
}

// each takes a step for every member, until it fails for one.
func (set *Set) each(ctx context.Context, step func(*Move, context.Context) error) error {
	for _, m := range set.members {
		if err := step(m, ctx); err != nil {
			return m.attribute(err)
		}
	}
	return nil
}

// attribute names the project to which an error belongs, if the set has several.
func (m *Move) attribute(err error) error {
	if len(m.set.members) == 1 {
		return err
	}
	return exit.Wrap(m.Project.Spelling, err)
}

func (set *Set) isRunning() bool {
	return slices.ContainsFunc(set.members, func(m *Move) bool { return m.survey.isRunning() })
}

// save writes the members' entries to the host's journal, in one step.
func (set *Set) save() error {
	for _, m := range set.members {
		if m.journal != nil {
			set.journals.entries[m.Project.Spelling] = m.journal
		}
	}
	return set.journals.save()
}

// readState returns what the cluster has of all members.
func (set *Set) readState(s *client.Session) (projectState, error) {
	return readState(s, set.projects(), plan.Goal{Workloads: set.workloads()}.Keys()...)
}

// look asks Docker what it has now, once for all members.
func (set *Set) look(ctx context.Context) error {
	all, err := set.docker.Inventory(ctx)
	if err != nil {
		return exit.Wrap("ask Docker for "+set.String(), err)
	}

	for _, m := range set.members {
		if err := m.see(ctx, all); err != nil {
			return err
		}
	}
	return nil
}

// see replaces the project's survey with one that has no findings yet.
func (m *Move) see(ctx context.Context, all engine.Inventory) error {
	list, err := movedlist.Read(m.app.Variable)
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}

	// An attempt lists its projects before the release.
	names := append(m.set.names(), m.Project.Spelling)
	isMember := func(p movedlist.Project) bool { return slices.Contains(names, p.Name) }
	m.survey = &survey{project: m.Project, workloads: m.Workloads, docker: all, listed: slices.DeleteFunc(list, isMember), force: m.Force}
	m.survey.members, m.survey.neighbours, m.survey.hasJoined = names, m.set.neighbours, m != m.set.first()
	m.survey.hasFiles = func(path string) (bool, error) {
		first, err := m.app.AsRoot().Output(ctx, "find", path, "!", "-type", "d", "-print", "-quit")
		return len(first) > 0, err
	}

	m.survey.divide()
	return nil
}

// withUnfinished reminds the operator that the site may be down, because an earlier attempt has been interrupted.
func (set *Set) withUnfinished(err error) error {
	at := slices.IndexFunc(set.members, func(m *Move) bool { return m.stage == stageHeld })
	if err == nil || at < 0 {
		return err
	}

	name := set.members[at].Project.Spelling
	return exit.WithLine(err, "the move of "+name+" is unfinished, and Docker's containers may be stopped\n"+
		"  To return to Docker, run `"+cmdline.Format("colloid moved abandon %s", name)+"`.")
}
