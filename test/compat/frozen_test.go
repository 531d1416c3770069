package compat

import (
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// fixtureDirectory matches the beginning of a recorded fixture's path.
var fixtureDirectory = regexp.MustCompile(`^.*/testdata/[0-9][0-9.]*/`)

// A fixture that follows the code proves nothing. New fixtures belong in a new directory.
func TestRecordedFixturesAreAsReleased(t *testing.T) {
	release := Newest()
	release.Need(t)
	git := func(arguments ...string) string {
		output, err := exec.Command("git", append([]string{"-C", "../.."}, arguments...)...).Output()
		if err != nil {
			t.Fatalf("git %s: %v", arguments[0], err)
		}
		return string(output)
	}

	// A release's own fixtures are added after its commit, all at once.
	firstCommits := strings.Fields(git("rev-list", "--reverse", release.Commit+"..HEAD", "--", "*/testdata/"+strconv.Itoa(release.Format)+"/*"))
	if len(firstCommits) == 0 {
		t.Fatalf("no commit has the fixtures of format %d: run make fixtures on %s", release.Format, release)
	}

	for _, commit := range []string{release.Commit, firstCommits[0]} {
		var directories []string
		for file := range strings.Lines(git("ls-tree", "-r", "--name-only", commit)) {
			if directory := fixtureDirectory.FindString(file); directory != "" && !slices.Contains(directories, directory) {
				directories = append(directories, directory)
			}
		}
		if len(directories) == 0 {
			t.Fatalf("%.8s has no fixtures", commit)
		}

		changed := git(append([]string{"diff", "--name-only", commit, "--"}, directories...)...)
		added := git(append([]string{"ls-files", "--others", "--exclude-standard", "--"}, directories...)...)
		if changed+added != "" {
			t.Errorf("these fixtures differ from those of %.8s:\n%s%s", commit, changed, added)
		}
	}
}
