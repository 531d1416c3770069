package link

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/workloads"
)

// rowOfAlbum returns the container album_db. Its service has the label backup, and its image the label vendor.
func rowOfAlbum(t *testing.T) psRow {
	directory := t.TempDir()
	for name, text := range map[string]string{
		"compose.yaml": "services: {db: {image: 'postgres:16', labels: {backup: nightly}}}",
		"docker":       "#!/bin/sh\necho '[{\"Config\": {\"Labels\": {\"vendor\": \"acme\"}}}]'\n",
	} {
		if err := os.WriteFile(filepath.Join(directory, name), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	variables := map[string]string{"PATH": directory, "HOME": directory}
	r := &runner{ctx: t.Context(), Root: true, Variable: func(name string) string { return variables[name] }}
	project := &movedlist.Project{Name: "album", Directory: directory}
	c := &movedlist.Container{Name: "album_db", Service: "db", Number: 1, Image: "postgres:16"}

	labels := newLabelSource(r)
	return psRow{
		state: workloads.ContainerState{Name: c.Name, Image: "docker.io/library/postgres:16", State: "running", Status: "Up"},
		label: func(name string) (*string, error) { return labels.find(project, c, c.Image, name) },
	}
}

func TestFiltersApplyToColloidsContainers(t *testing.T) {
	row := rowOfAlbum(t)
	for arguments, want := range map[string]bool{
		"ancestor=postgres:16":                   true,
		"ancestor=postgres":                      false,
		"ancestor=redis ancestor=postgres:16":    true,
		"label=backup":                           true,
		"label=backup=nightly label=vendor=acme": true,
		"label=backup=weekly":                    false,
		"label=backup label=absent":              false,
		"label=com.docker.compose.project=album": true,
		"label=com.docker.compose.service=web":   false,
		"health=none status=running":             true,
		"health=healthy":                         false,
	} {
		if got, err := filtersOf(strings.Fields(arguments)).pass(row); got != want || err != nil {
			t.Errorf("%s: got %v, %v", arguments, got, err)
		}
	}

	if _, err := filtersOf([]string{"label=com.docker.compose.config-hash"}).pass(row); err == nil {
		t.Error("a label that Colloid does not keep has an answer")
	}
}

func TestTemplatesApplyToColloidsContainers(t *testing.T) {
	const fails = ""
	row := rowOfAlbum(t)
	for text, want := range map[string]string{
		"{{.Names}} {{.Image}}":                 "album_db docker.io/library/postgres:16\n",
		`{{upper .State}}\t{{.Label "backup"}}`: "RUNNING\tnightly\n",
		`table {{.Names}}\t{{.Label "vendor"}}`: "NAMES      vendor\nalbum_db   acme\n",
		"{{.Mounts}}":                           fails,
		"{{.Command}}":                          fails,
		"{{json .}}":                            fails,
	} {
		format, err := newFormat(text)
		if err != nil {
			t.Fatal(err)
		}

		var got strings.Builder
		line, err := format.render(row)
		if err == nil {
			err = format.print(&got, []string{line})
		}
		if got.String() != want || (err != nil) != (want == fails) {
			t.Errorf("%s: got %q, %v", text, got.String(), err)
		}
	}
}
