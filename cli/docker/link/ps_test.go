package link

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/compose"
	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/workloads"
	"colloid.net/internal/workload"
)

func rowOfAlbum(t *testing.T) psRow {
	c := albumsContainer(t)
	return psRow{state: c.ContainerState, label: c.label, mounts: c.Mounts}
}

// albumsContainer returns the container album_db. Its service has the label backup, and its image the label vendor. Its volume
// is not live.
func albumsContainer(t *testing.T) container {
	directory := t.TempDir()
	for name, text := range map[string]string{
		"compose.yaml": "services: {db: {image: 'postgres:16', labels: {backup: nightly}, volumes: ['data:/data', './db.conf:/db.conf:ro']}}\nvolumes: {data: {}}",
		"docker":       "#!/bin/sh\necho '[{\"Config\": {\"Labels\": {\"vendor\": \"acme\"}}}]'\n",
	} {
		if err := os.WriteFile(filepath.Join(directory, name), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	variables := map[string]string{"PATH": directory, "HOME": directory, "COLLOID_DIR": directory}
	r := &runner{ctx: t.Context(), Root: true, Variable: func(name string) string { return variables[name] }}
	project := &movedlist.Project{Name: "album", Directory: directory, Sources: []movedlist.Source{{Volume: "album-data", DockerVolume: "album_data"}}}
	c := &movedlist.Container{Name: "album_db", Service: "db", Number: 1, Image: "postgres:16"}

	state := workloads.ContainerState{Name: c.Name, Image: "docker.io/library/postgres:16", State: "running", Status: "Up"}
	state.Publishers = []workloads.Publisher{{URL: "127.0.0.1", TargetPort: 5432, PublishedPort: 15432, Protocol: "tcp"}}
	state.Spec = &workload.Spec{
		Image: "postgres:16", Environment: []string{"PASSWORD=hunter2"}, Volumes: []workload.Volume{{Name: "album-data", MountPath: "/data"}},
	}
	return container{state, project, c, &sources{r, map[string]*compose.Project{}, map[string]*engine.Image{}}}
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
		"volume=album_data":                      true,
		"volume=other":                           false,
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
			err = format.Print(&got, []string{line})
		}
		if got.String() != want || (err != nil) != (want == fails) {
			t.Errorf("%s: got %q, %v", text, got.String(), err)
		}
	}
}

func TestInspectAnswersOnlyWhatItKnows(t *testing.T) {
	const fails = ""
	const optional = "{{if .State.Health}}{{.State.Health.Status}}{{else}}{{.State.Status}}{{end}}"
	c := albumsContainer(t)
	for _, row := range []struct{ state, health, format, want string }{
		{"running", "healthy", "{{.State.Running}} {{ .State.Status }} {{.Name}}", "true running /album_db"},
		{"running", "healthy", "{{json .State.Health}}", `{"Status":"healthy"}`},
		{"running", "healthy", optional, "healthy"},
		{"exited", "", optional, "exited"},
		{"exited", "", "{{.State.Running}} {{.State.ExitCode}}", "false -1"},
		{"exited", "", "{{.State.Health.Status}}", fails},
		{"paused", "", "{{.State.Running}} {{.State.Paused}}", "true true"},
		{"running", "", `{{.Config.Image}} {{index .Config.Labels "backup"}} {{.Config.Labels.vendor}}`, "postgres:16 nightly acme"},
		{"running", "", `{{(index (index .NetworkSettings.Ports "5432/tcp") 0).HostPort}}`, "15432"},
		{"running", "", "{{range .Mounts}}{{.Type}} {{.Name}} {{.RW}};{{end}}", "volume album_data true;bind  false;"},
		{"running", "", "{{(index .Mounts 0).Source}}", absentDirectory + "/album-data"},
		{"running", "", "{{.NetworkSettings.IPAddress}}", fails},
		{"running", "", "{{.Config.Env}}", fails},
	} {
		c.State, c.Health = row.state, row.health
		if got, err := render(row.format, c); (err != nil) != (row.want == fails) || (err == nil && got != row.want) {
			t.Errorf("%s: got %q, %v; want %q", row.format, got, err, row.want)
		}
	}
}

func TestTheTableHasTheFieldsOfInspect(t *testing.T) {
	c := albumsContainer(t)
	c.Health = "healthy"
	whole, err := render("{{json .}} {{.}} {{.Config}}", c)
	if err != nil || strings.Contains(whole, "hunter2") {
		t.Fatalf("got %s, %v", whole, err)
	}

	got := []string{"ID"}
	for _, match := range regexp.MustCompile(`"([A-Z]\w+)":`).FindAllStringSubmatch(whole, -1) {
		got = append(got, match[1])
	}

	slices.Sort(got)
	if want := slices.Sorted(strings.FieldsSeq(commands.InspectFields)); !slices.Equal(slices.Compact(got), want) {
		t.Errorf("the document has %v, and the table %v", got, want)
	}
}
