package link

import (
	"errors"
	"fmt"
	"strings"

	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/templates"
	"colloid.net/cli/workloads"
)

// defaultColumns is the format of `docker ps` without flags.
const defaultColumns = "{{.ID}}\t{{.Image}}\t{{.Command}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}\t{{.Names}}"

// psFormat is the value of `docker ps --format`.
type psFormat struct {
	templates.Format
	// isDefault is set for Docker's own columns. People read those, so a dash may stand for what Colloid does not know.
	isDefault bool
}

var errWholeRow = errors.New("Colloid knows only some fields of a container\n  Name the fields that you need, as in --format '{{.Names}} {{.Image}}'.")

func newFormat(text string) (f psFormat, err error) {
	if text == "json" {
		return f, errWholeRow
	}

	f.isDefault = strings.Trim(strings.TrimPrefix(text, "table"), " ") == ""
	if f.isDefault {
		text = "table " + defaultColumns
	}

	f.Format, err = templates.New(text)
	return f, err
}

// psRow is a container of Colloid as a template sees it. A template that uses another field fails.
type psRow struct {
	state  workloads.ContainerState
	label  func(name string) (*string, error) // nil if the container has no such label
	mounts func() ([]mount, error)
}

// MarshalJSON fails, because a script would take a part of Docker's fields for the whole.
func (psRow) MarshalJSON() ([]byte, error) { return nil, errWholeRow }

func (r psRow) ID() string     { return r.state.Name }
func (r psRow) Names() string  { return r.state.Name }
func (r psRow) Image() string  { return r.state.Image }
func (r psRow) State() string  { return r.state.State }
func (r psRow) Status() string { return r.state.Status }
func (r psRow) Ports() string  { return r.state.Ports }

func (r psRow) Label(name string) (string, error) {
	value, err := r.label(name)
	if value == nil {
		return "", err
	}
	return *value, nil
}

// defaultRow adds the other columns of the default table.
type defaultRow struct {
	psRow
	Command, RunningFor string
}

// render returns the text for one of Colloid's containers.
func (f psFormat) render(row psRow) (string, error) {
	var data any = row
	if f.isDefault {
		data = defaultRow{row, "-", "-"}
	}

	text, err := f.Render(data)
	if err != nil {
		return "", fmt.Errorf("format %s: %w\n  The fields are %s.", row.Names(), err, commands.PsFields)
	}
	return text, nil
}
