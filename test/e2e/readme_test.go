package e2e

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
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

// Images of Debian's nginx and Redis replace the public ones.
func TestReadmeExampleWorks(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 3, Named: true}, nil)
	n.registry.Push(t, "nginx:1.27", debimage.Nginx(t, "server { listen 80; return 200 hello; }"))
	n.registry.Push(t, "redis:7", debimage.Redis(t))
	file := n.file(strings.ReplaceAll(documentedBlock(t, "../../README.md", "spread web"), "docker.io/library/", n.in("")))
	session := strings.ReplaceAll(documentedBlock(t, "../../README.md", "$ colloid apply"), "site.colloid", file)

	runSession(n.fixture, session, func() {
		n.answersOf(web, 2)
		n.run(n.Cells[0], 0, "releases", "status", "db", "--wait")
		n.run(n.Cells[0], 0, "volume", "snapshot", "db")
	})
}

// answersOf waits for the given number of replicas to respond on their published ports and returns the responses.
func (c *containers) answersOf(key string, replicas int) (answers []string) {
	c.t.Helper()
	c.waitLong(fmt.Sprintf("%d answers of %s", replicas, key), func(ctx context.Context) (err error) {
		if answers, err = c.Ask(ctx, c.Cells[1], key); err == nil && len(answers) != replicas {
			err = fmt.Errorf("%d answer: %q", len(answers), answers)
		}
		return err
	})
	return answers
}
