package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/e2e/debimage"
)

// documentedBlock returns the first code block of a Markdown file whose content starts with prefix.
func documentedBlock(t *testing.T, path, prefix string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	for i, part := range strings.Split(string(text), "```") {
		if _, block, _ := strings.Cut(part, "\n"); i%2 == 1 && strings.HasPrefix(block, prefix) {
			return block
		}
	}

	t.Fatalf("%s has no code block that starts with %q", path, prefix)
	return ""
}

// runSession runs the commands of a documented terminal session, calling applied after the first. Each command must
// succeed and print the table headers that the session shows.
func runSession(f *fixture, session string, applied func()) {
	f.t.Helper()
	for i, step := range strings.Split(session, "$ colloid ")[1:] {
		command, shown, _ := strings.Cut(step, "\n")
		output := f.run(f.Cells[0], 0, strings.Fields(command)...)
		f.t.Logf("colloid %s\n%s", command, output)
		for line := range strings.Lines(shown) {
			header := strings.Fields(line)
			same := func(other string) bool { return slices.Equal(strings.Fields(other), header) }
			if len(header) > 1 && line == strings.ToUpper(line) && !slices.ContainsFunc(strings.Split(output, "\n"), same) {
				f.t.Errorf("colloid %s does not print the documented header %q", command, header)
			}
		}

		if i == 0 {
			applied()
		}
	}
}

func TestProcessGuideWorks(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 2)
	local := strings.NewReplacer("/usr/local/bin/hello", f.Program("hello"), "8080", strconv.Itoa(f.port),
		"examples/", "../../examples/")
	session := local.Replace(documentedBlock(t, "../../docs/guides/processes.md", "$ colloid apply"))
	runSession(f, session, func() { f.answers(f.Cells[0], 2) })
}

// nginx stands in for Gitea, which TestApplicationsUnderFaults runs. There is no CA, so the route uses plain HTTP.
func TestReadmeExampleWorks(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	s := startJournalSite(t)
	s.registry.Push(t, "gitea:1.22", debimage.Nginx(t, "server { listen 3000; return 200 hello; }"))

	local := strings.NewReplacer("docker.io/gitea/", s.in(""), "port=3000", "port=3000 tls=none")
	project := local.Replace(documentedBlock(t, readme, "name: git"))
	file := filepath.Join(t.TempDir(), "compose.yaml")
	s.check(os.WriteFile(file, []byte(project), 0o600))

	s.run(s.Cells[0], 0, "up", "-f", file, "--wait")
	if volumes := s.run(s.Cells[0], 0, "volumes"); !strings.Contains(volumes, " sync ") {
		t.Errorf("the volume is not synchronous:\n%s", volumes)
	}

	for _, edge := range s.Cells {
		s.eventually("the page", func() error {
			_, err := fetchPage(s.edgeClient(edge.Address.String(), nil), "http://git.example.com/")
			return err
		})
	}
}
