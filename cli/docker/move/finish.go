package move

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
)

// placeholderImage has no files, so none of its containers can start. Any image of the project would pass on its labels and volumes.
const placeholderImage = "colloid-placeholder"

// keptInfix is in the name of a container that a move has kept, between its former name and the time.
const keptInfix = "-before-colloid-"

// Resume completes the release that an earlier command has begun. It copies nothing.
func (m *Move) Resume(ctx context.Context, s *client.Session) error {
	m.app.Talk("finishing the move of %s from Docker", m.Project.Spelling)
	if err := m.release(s); err != nil {
		return err
	}

	m.completeRelease(ctx, s)
	return nil
}

// completeRelease turns the edge on, and gives out the keys. The project runs in any case, so a failure becomes a remark.
func (m *Move) completeRelease(ctx context.Context, s *client.Session) {
	state, err := m.readState(s)
	if err != nil {
		return // the wait fails too, and the next command comes here again
	}

	if m.journal != nil && m.journal.NeedsEdge && !hasEdge(state.status) {
		command := append([]string{"cluster", "policy", "add", "edged"}, edgePolicy...)
		if err := m.app.Run(ctx, append(command, "--yes")...); err != nil {
			m.remark("warning: nothing serves the project's routes, because the edge did not start: %v\n  Run `%s`.", err,
				cmdline.Format("colloid cluster policy add edged %s", edgePolicy))
		}
	}

	if err := hostsetup.GrantKeys(ctx, m.app, slices.Collect(maps.Values(state.specs))); err != nil {
		m.remark("warning: %v", err)
	}
}

func hasEdge(status *api.Status) bool { return status.Ingress != nil && len(status.Ingress.Edges) > 0 }

func (m *Move) remark(format string, arguments ...any) {
	m.remarks = append(m.remarks, fmt.Sprintf(format, arguments...))
}

// Finish ends a move after its release. outcome is the result of waiting for the project, and becomes a part of the result.
// Docker's containers are removed only if the project works.
func (m *Move) Finish(ctx context.Context, outcome error) error {
	defer func() {
		for _, remark := range m.remarks {
			m.app.Talk("%s", remark)
		}
	}()

	name := m.Project.Spelling
	failure, _ := errors.AsType[*exit.Error](outcome)
	lacksOnlyDNS := failure != nil && failure.Code == exit.NeedsDNS
	if ctx.Err() != nil {
		return exit.Errorf(exit.Interrupted, "interrupted; Colloid runs %s now\n  To finish the move, repeat the command.", name)
	}
	if outcome != nil && !lacksOnlyDNS {
		return exit.WithLine(outcome, m.wayBack())
	}

	if m.journal != nil {
		if err := m.replaceContainers(ctx); err != nil {
			return exit.WithLine(exit.Wrap("remove Docker's containers", err), "Colloid runs "+name+"\n  To finish the move, repeat the command.")
		}

		m.attachDirectories(ctx)
		m.journal.forget(m.app)
	}

	m.app.Talk("%s has moved from Docker", name)
	m.app.Talk("Docker keeps the old data. `docker system prune` removes the placeholders, and with --all or --volumes it can also\n" +
		"delete the saved images or that data. The guide \"Move a project from Docker\" has the way back.")
	if !movedlist.PlanLinks(m.app.Variable).AreInstalled() {
		m.remark("warning: %s", movedlist.WithoutLinks)
	}
	return outcome
}

// wayBack describes the choices after a release that has not become ready.
func (m *Move) wayBack() string {
	name := m.Project.Spelling
	docker, _ := connect(context.Background(), m.app) // only the program matters
	return name + " has moved, but is not ready; Docker's containers are stopped, and have the data from before the move\n" +
		"  To go on with Colloid, remove the cause and repeat the command. Nothing is copied again.\n" +
		"  To return to Docker's data, which lacks any later writes, run these commands:\n" +
		"    " + cmdline.Format("colloid delete -p %s", name) + "\n" + m.edgeOff() +
		"    " + cmdline.Format("colloid moved rm %s", name) + "\n" +
		"    " + docker.Advice("compose", "up", "-d", "--force-recreate")
}

// edgeOff returns the line that frees the edge's ports if the move has taken them, or "".
func (m *Move) edgeOff() string {
	if m.journal == nil || !m.journal.NeedsEdge {
		return ""
	}
	return "    colloid cluster policy rm edged listen\n"
}

// replaceContainers saves the files of Docker's containers, and gives their names to placeholders. It can be repeated.
func (m *Move) replaceContainers(ctx context.Context) (err error) {
	m.docker, err = connect(ctx, m.app)
	if err != nil {
		return err
	}
	if err := m.look(ctx); err != nil {
		return err
	}

	m.survey.checkDirectory()
	if len(m.survey.refusals) > 0 {
		return errors.New(m.survey.refusals[0].Message)
	}

	// A container that has run since the stop has split the data, which only the operator can judge.
	for _, c := range m.survey.own {
		if c.State.Running {
			return fmt.Errorf("%s runs again under Docker, on the old data\n  Stop it with `%s`.", c.Name, m.docker.Advice("stop", c.Name))
		}
		if m.checkStopped([]engine.Container{c}) != nil {
			m.remark("warning: %s has run under Docker since the move, and its writes are only in Docker's copy of the data", c.Name)
		}
	}

	tag := time.Now().UTC().Format("20060102-150405")
	for i := range m.survey.own {
		if err := m.saveFiles(ctx, &m.survey.own[i], tag); err != nil {
			return err
		}
	}

	if err := m.providePlaceholderImage(ctx); err != nil {
		return err
	}
	if err := m.docker.Sync(ctx); err != nil {
		return err
	}

	// Each name is free only for a moment, and Compose would first have to create all of them.
	for _, name := range m.journal.Placeholders {
		if err := m.takeName(ctx, name); err != nil {
			return err
		}
	}
	return m.docker.Sync(ctx)
}

// saveFiles saves a container's files outside volumes in an image. Docker cannot do that once it has dropped the container's own
// image, or if its disk is full. The container then stays, under a name that no placeholder takes.
func (m *Move) saveFiles(ctx context.Context, c *engine.Container, tag string) error {
	if strings.Contains(c.Name, keptInfix) { // by an earlier attempt
		return nil
	}

	image := "colloid-saved/" + imageNameOf(c.Name) + ":" + tag
	_, failure := m.docker.Run(ctx, "commit", c.ID, image)
	if failure == nil {
		m.app.Talk("%s: its files outside volumes are saved in Docker's image %s", c.Name, image)
		return nil
	}

	kept := c.Name + keptInfix + tag
	if _, err := m.docker.Run(ctx, "rename", c.ID, kept); err != nil {
		return errors.Join(failure, err)
	}

	m.remark("warning: Docker keeps the stopped container %s as %s, because its files outside volumes could not be saved: %v\n"+
		"  Do not start that container, which has the old data. Copy any files that you need, and then run `%s`.",
		c.Name, kept, failure, m.docker.Advice("rm", kept))
	c.Name = kept
	return nil
}

func (m *Move) providePlaceholderImage(ctx context.Context) error {
	if existing, err := m.docker.Image(ctx, placeholderImage); existing != nil || err != nil {
		return err
	}

	emptyArchive := bytes.NewReader(make([]byte, 1024))
	return m.docker.Pipe(ctx, emptyArchive, io.Discard, "import", "-", placeholderImage)
}

// takeName creates a placeholder, in place of the project's container with that name. Any other container keeps its name.
func (m *Move) takeName(ctx context.Context, name string) error {
	hasName := func(c engine.Container) bool { return c.Name == name }
	own := slices.Concat(m.survey.own, m.survey.damaged) // a power cut may have interrupted a removal
	if at := slices.IndexFunc(own, hasName); at >= 0 {
		if _, err := m.docker.Run(ctx, "rm", own[at].ID); err != nil {
			return err
		}
	} else if slices.ContainsFunc(m.survey.docker.Containers, hasName) {
		return nil
	}

	_, err := m.docker.Run(ctx, "create", "--name="+name, "--network=none", "--label="+engine.LabelPlaceholder+"="+m.Project.Spelling,
		placeholderImage, "/this-project-has-moved-to-colloid")
	return err
}

// imageNameOf turns the name of a container into a part of an image's name, which allows fewer characters.
func imageNameOf(name string) string {
	isSeparator := func(r rune) bool { return r == '-' || r == '_' || r == '.' }
	return strings.Join(strings.FieldsFunc(strings.ToLower(name), isSeparator), "-")
}
