package move

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
)

// A proxy stops before the projects behind it, and starts after them: nginx exits if it cannot resolve the name of an upstream.
const (
	proxyDepth     = 1 << 10 // is added for a member that publishes port 80 or 443
	neighbourDepth = 1 << 11
)

// stopDocker stops the set's containers, dependants first, and returns when the last one had exited.
func (set *Set) stopDocker(ctx context.Context) (time.Time, error) {
	// The question and the early copy may have taken hours.
	planned := map[*Move]*survey{}
	for _, m := range set.members {
		planned[m] = m.survey
	}
	if err := set.look(ctx); err != nil {
		return time.Time{}, err
	}
	if err := set.each(ctx, func(m *Move, _ context.Context) error { return m.lookBeforeStop(planned[m]) }); err != nil {
		return time.Time{}, err
	}

	set.noteContainers()
	if err := set.save(); err != nil {
		return time.Time{}, err
	}

	if set.isRunning() {
		set.app.Talk("stopping Docker's containers")
	}
	for _, layer := range slices.Backward(layersOf(stoppedBy(set.entries()))) {
		// An interrupt could not end the stop inside Docker.
		if err := set.docker.Each(context.WithoutCancel(ctx), layer, "stop"); err != nil {
			return time.Time{}, exit.Errorf(exit.Failed, "%w", err)
		}
	}

	stoppedAt := time.Now()
	if err := set.lookAgain(context.WithoutCancel(ctx)); err != nil {
		return stoppedAt, err
	}

	for _, m := range set.members {
		noteStarts(m.journal.Containers, m.survey.docker.Containers)
		noteStarts(m.journal.Neighbours, m.survey.docker.Containers)
	}
	if err := set.save(); err != nil {
		return stoppedAt, err
	}
	return stoppedAt, set.each(ctx, (*Move).lookAfterStop)
}

// lookAgain is like look, but keeps the sources.
func (set *Set) lookAgain(ctx context.Context) error {
	sources := map[*Move]map[string]source{}
	for _, m := range set.members {
		sources[m] = m.survey.sources
	}

	err := set.look(ctx)
	for _, m := range set.members {
		m.survey.sources = sources[m]
	}
	return err
}

// lookBeforeStop fails unless the plan, which was made with an earlier survey, still holds.
func (m *Move) lookBeforeStop(planned *survey) error {
	if err := m.survey.check(); err != nil {
		return exit.Wrap("look at Docker's data", err)
	}
	if err := m.lateRefusal(); err != nil {
		return err
	}

	isSame := func(a, b engine.Container) bool { return a.Name == b.Name && a.Image == b.Image }
	if !slices.EqualFunc(planned.own, m.survey.own, isSame) || !maps.Equal(planned.sources, m.survey.sources) {
		return exit.Errorf(exit.Failed, "Docker's project has changed since the plan was made")
	}
	return nil
}

// noteContainers puts the containers that are about to be stopped in the members' journals.
func (set *Set) noteContainers() {
	earlier := stoppedBy(set.entries())
	for _, m := range set.members {
		base := 0
		if slices.ContainsFunc(m.survey.own, servesWeb) {
			base = proxyDepth
		}

		depth := func(c engine.Container) int { return base + m.Project.Depth(c.Service()) }
		m.journal.Containers, m.journal.Neighbours = noteContainers(m.survey.own, depth, earlier), nil
		m.journal.Placeholders = m.survey.placeholders()
	}

	first := set.first()
	neighbours := slices.DeleteFunc(slices.Clone(first.survey.others), func(c engine.Container) bool {
		wasStopped := slices.ContainsFunc(earlier, func(old stoppedContainer) bool { return old.ID == c.ID })
		return !first.survey.isStopped(c) || (!isActive(c) && !wasStopped)
	})
	first.journal.Neighbours = noteContainers(neighbours, func(engine.Container) int { return neighbourDepth }, earlier)
}

func servesWeb(c engine.Container) bool {
	return publishes(c, workload.Port{Host: 80}) || publishes(c, workload.Port{Host: 443})
}

// noteStarts records the last start of some containers that have been stopped.
func noteStarts(stopped []stoppedContainer, present []engine.Container) {
	for i, entry := range stopped {
		if at := slices.IndexFunc(present, func(c engine.Container) bool { return c.ID == entry.ID }); at >= 0 {
			stopped[i].StartedAt = present[at].State.StartedAt
		}
	}
}

// lookAfterStop fails if the stop has shown a reason not to go on.
func (m *Move) lookAfterStop(context.Context) error {
	if err := m.checkStopped(m.survey.own); err != nil {
		return err
	}

	// Redis, for one, writes its first file when it stops.
	if err := m.survey.checkUndeclared(); err != nil {
		return exit.Wrap("look at Docker's data", err)
	}
	return m.lateRefusal()
}

// checkStopped fails if one of the project's containers runs, or has been created or started since the stop.
func (m *Move) checkStopped(present []engine.Container) error {
	for _, c := range present {
		isAsStopped := func(entry stoppedContainer) bool { return entry.ID == c.ID && entry.StartedAt == c.State.StartedAt }
		if c.State.Running || !slices.ContainsFunc(m.journal.Containers, isAsStopped) {
			return startedError(c.Name)
		}
	}
	return nil
}

func startedError(name string) error {
	return exit.Errorf(exit.Failed, "something has started Docker's container %s during the move\n"+
		"  Pause the cron jobs and watchdogs that start containers.", name)
}

// disableDocker keeps Docker from running the set again, also after a power cut, and then checks that the copy is current.
func (set *Set) disableDocker(ctx context.Context, stoppedAt time.Time) error {
	var ids []string
	for _, c := range stoppedBy(set.entries()) {
		ids = append(ids, c.ID)
	}
	if err := set.docker.Each(ctx, ids, "update", "--restart", "no"); err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}
	if err := set.docker.Sync(ctx); err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}

	list := func(m *Move, ctx context.Context) error { return hostsetup.Add(ctx, m.app, m.entry()) }
	if err := set.each(ctx, list); err != nil {
		return err
	}
	if err := set.lookAgain(ctx); err != nil {
		return err
	}
	return set.each(ctx, func(m *Move, ctx context.Context) error { return m.checkCopy(ctx, stoppedAt) })
}

// checkCopy fails if a container may have changed the project's data since the stop, or may have taken one of its ports.
func (m *Move) checkCopy(ctx context.Context, stoppedAt time.Time) error {
	if err := m.checkStopped(slices.Concat(m.survey.own, m.survey.damaged)); err != nil {
		return err
	}

	for _, c := range m.survey.others {
		if c.State.Running && m.survey.isStopped(c) {
			return startedError(c.Name)
		}
		m.survey.checkUser(c)
	}
	if err := m.lateRefusal(); err != nil {
		return err
	}

	// A container of `docker compose run --rm` leaves only its events. Docker may have dropped those, so they only name a culprit,
	// and the walk that follows decides whether the data has changed.
	timestamp := func(t time.Time) string { return fmt.Sprintf("%d.%09d", t.Unix(), t.Nanosecond()) }
	started, err := m.docker.Run(ctx, "events", "--since", timestamp(stoppedAt), "--until", timestamp(time.Now()), "--filter", "event=start",
		"--filter", "label="+engine.LabelProject+"="+m.Project.Spelling, "--format", "{{.Actor.Attributes.name}}")
	if names := strings.Fields(string(started)); len(names) > 0 {
		return startedError(names[0])
	}
	return exit.Wrap("ask Docker for its events", err)
}
