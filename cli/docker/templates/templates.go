// Package templates applies the values of Docker's --format.
package templates

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"text/template"
)

// functions are those that Docker adds to its templates.
var functions = template.FuncMap{
	"json":     toJSON,
	"split":    strings.Split,
	"join":     strings.Join,
	"lower":    strings.ToLower,
	"upper":    strings.ToUpper,
	"truncate": func(text string, length int) string { return text[:min(max(length, 0), len(text))] },
	"pad": func(text string, before, after int) string {
		if text == "" {
			return ""
		}
		return strings.Repeat(" ", max(before, 0)) + text + strings.Repeat(" ", max(after, 0))
	},
}

func toJSON(value any) (string, error) {
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)

	err := encoder.Encode(value)
	return strings.TrimSpace(text.String()), err
}

// Format prints each object of a list.
type Format struct {
	Text     string // the template for one object, without the word table
	IsTable  bool
	template *template.Template
}

// New returns the format of a command that lists objects, such as `docker ps`.
func New(text string) (Format, error) {
	text, isTable := strings.CutPrefix(text, "table")
	f, err := Plain(strings.NewReplacer(`\t`, "\t", `\n`, "\n").Replace(strings.Trim(text, " ")))
	f.IsTable = isTable
	return f, err
}

// Plain returns the format of `docker inspect`, which has no tables and no escapes.
func Plain(text string) (f Format, err error) {
	if text == "json" {
		text = "{{json .}}"
	}

	f.Text = text
	f.template, err = template.New("format").Funcs(functions).Parse(text)
	return f, err
}

// Render returns the text for one object. It fails for a field that the object's type lacks.
func (f Format) Render(object any) (string, error) {
	var text strings.Builder
	err := f.template.Execute(&text, object)
	return text.String(), err
}

// titles has the title of each of Docker's columns.
type titles map[string]string

var allTitles = titles{
	"ID": "CONTAINER ID", "Name": "NAME", "Names": "NAMES", "Image": "IMAGE", "Command": "COMMAND", "CreatedAt": "CREATED AT",
	"RunningFor": "CREATED", "Ports": "PORTS", "State": "STATE", "Status": "STATUS", "Labels": "LABELS", "Mounts": "MOUNTS",
	"Networks": "NETWORKS", "Size": "SIZE", "Project": "PROJECT", "Service": "SERVICE", "Health": "HEALTH", "ExitCode": "EXIT CODE",
}

// Label returns the title of a label's column, which is the last part of its name.
func (titles) Label(name string) string {
	return strings.NewReplacer("-", " ", "_", " ").Replace(name[strings.LastIndexByte(name, '.')+1:])
}

// Print writes the texts of some objects, for a table in columns and below their titles.
func (f Format) Print(w io.Writer, lines []string) error {
	if f.IsTable {
		head, err := f.Render(allTitles)
		if err != nil {
			return err
		}
		return PrintTable(w, head, lines)
	}

	for _, line := range lines {
		if _, err := fmt.Fprintln(w, line); err != nil {
			return err
		}
	}
	return nil
}

// PrintTable aligns the columns of some lines, which tabs separate, as Docker does.
func PrintTable(w io.Writer, head string, lines []string) error {
	table := tabwriter.NewWriter(w, 10, 1, 3, ' ', 0)
	for _, line := range append([]string{head}, lines...) {
		fmt.Fprintln(table, line)
	}
	return table.Flush()
}
