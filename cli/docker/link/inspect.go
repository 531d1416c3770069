package link

import (
	"errors"
	"fmt"
	"strings"
	"text/template"

	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/workloads"
)

// inspection answers `docker inspect -f` for one container. A watchdog would restart a container that it cannot inspect.
type inspection struct {
	project   *movedlist.Project
	container *movedlist.Container
	format    string
}

// inspected has the fields that Colloid answers. A template that uses another one fails.
type inspected struct {
	State struct {
		Running bool
		Status  string
		Health  *struct{ Status string }
	}
}

func (i inspection) run(r *runner) error {
	only := *i.project
	only.Containers = []movedlist.Container{*i.container}
	states, err := r.containerStates(movedlist.List{only})
	if err != nil {
		return err
	}
	if len(states) == 0 {
		return exit.Errorf(exit.Failed, "no such container: %s\n  To create it, run `colloid up -d` in %s.", i.container.Name, i.project.Directory)
	}

	text, err := render(i.format, states[0])
	if err != nil {
		return exit.Errorf(exit.Failed, "%s, which cannot answer this format: %v\n  %s",
			hasMoved(i.project, i.container), err, equivalent("inspect", i.project, i.container))
	}

	_, err = fmt.Fprintln(r.Output, text)
	return exit.Wrap("standard output", err)
}

// render applies a format of `docker inspect` to a container.
func render(format string, c workloads.ContainerState) (string, error) {
	var document inspected
	document.State.Running = c.IsUp()
	document.State.Status = c.State
	if c.Health != "" {
		document.State.Health = &struct{ Status string }{c.Health}
	}

	parsed, err := template.New("format").Funcs(template.FuncMap{"json": encodeField}).Parse(format)
	if err != nil {
		return "", err
	}

	var text strings.Builder
	if err := parsed.Execute(&text, document); err != nil {
		return "", err
	}

	// A script would take a part of Docker's document for the whole.
	if format == "json" || strings.Contains(text.String(), "{"+fmt.Sprint(document.State.Running)+" ") {
		return "", errWholeObject
	}
	return text.String(), nil
}

var errWholeObject = errors.New("it prints more than single fields")

func encodeField(value any) (string, error) {
	switch value := value.(type) {
	case bool:
		return fmt.Sprint(value), nil
	case string:
		return fmt.Sprintf("%q", value), nil // a state is a plain word
	}
	return "", errWholeObject
}
