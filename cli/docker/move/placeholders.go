package move

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/docker/engine"
)

// placeholderImage has no files, so none of its containers can start. Any image of the project would pass on its labels and volumes.
const placeholderImage = "colloid-placeholder"

// keptInfix is in the name of a container that a move has kept, between its former name and the time.
const keptInfix = "-before-colloid-"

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
		return errors.New(m.survey.refusals[0].Message())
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
