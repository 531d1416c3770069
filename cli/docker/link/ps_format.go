package link

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"text/template"

	"colloid.net/cli/workloads"
)

// defaultColumns is the format of `docker ps` without flags.
const defaultColumns = "{{.ID}}\t{{.Image}}\t{{.Command}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}\t{{.Names}}"

// psFormat is the value of `docker ps --format`.
type psFormat struct {
	text    string // the template for one container, without the word table
	isTable bool
	// isDefault is set for Docker's own columns. People read those, so a dash may stand for what Colloid does not know.
	isDefault bool
	template  *template.Template
}

func newFormat(text string) (f psFormat, err error) {
	if text == "json" {
		return f, errors.New("Colloid knows only some fields of a container\n  Name the fields that you need, as in --format '{{.Names}} {{.Image}}'.")
	}

	text, f.isTable = strings.CutPrefix(text, "table")
	f.text = strings.NewReplacer(`\t`, "\t", `\n`, "\n").Replace(strings.Trim(text, " "))
	if f.text == "" {
		f = psFormat{text: defaultColumns, isTable: true, isDefault: true}
	}

	f.template, err = template.New("format").Funcs(formatFunctions).Parse(f.text)
	return f, err
}

// formatFunctions are those that Docker adds to its templates.
var formatFunctions = template.FuncMap{
	"json":     encodeField,
	"split":    strings.Split,
	"join":     strings.Join,
	"lower":    strings.ToLower,
	"upper":    strings.ToUpper,
	"truncate": func(text string, length int) string { return text[:min(max(length, 0), len(text))] },
}

// psRow is a container of Colloid as a template sees it. A template that uses another field fails.
type psRow struct {
	state workloads.ContainerState
	label func(name string) (*string, error) // nil if the container has no such label
}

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

	var text strings.Builder
	if err := f.template.Execute(&text, data); err != nil {
		return "", fmt.Errorf("format %s: %w\n  Colloid answers .ID, .Names, .Image, .State, .Status, .Ports and .Label.", row.Names(), err)
	}
	return text.String(), nil
}

// psTitles has the title of each of Docker's columns.
type psTitles map[string]string

var titles = psTitles{
	"ID": "CONTAINER ID", "Names": "NAMES", "Image": "IMAGE", "Command": "COMMAND", "CreatedAt": "CREATED AT", "RunningFor": "CREATED",
	"Ports": "PORTS", "State": "STATE", "Status": "STATUS", "Labels": "LABELS", "Mounts": "MOUNTS", "Networks": "NETWORKS", "Size": "SIZE",
}

// Label returns the title of a label's column, which is the last part of its name.
func (psTitles) Label(name string) string {
	return strings.NewReplacer("-", " ", "_", " ").Replace(name[strings.LastIndexByte(name, '.')+1:])
}

// print writes the texts of some containers, for a table in columns and below their titles.
func (f psFormat) print(w io.Writer, lines []string) error {
	if !f.isTable {
		for _, line := range lines {
			if _, err := fmt.Fprintln(w, line); err != nil {
				return err
			}
		}
		return nil
	}

	table := tabwriter.NewWriter(w, 10, 1, 3, ' ', 0) // as in Docker
	if err := f.template.Execute(table, titles); err != nil {
		return err
	}
	for _, line := range lines {
		fmt.Fprint(table, "\n", line)
	}
	fmt.Fprintln(table)
	return table.Flush()
}
