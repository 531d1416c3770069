package compat

import (
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// fixtureDirectory matches the beginning of a recorded fixture's path.
var fixtureDirectory = regexp.MustCompile(`^.*/testdata/[0-9]+\.[0-9]+\.[0-9]+/`)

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

	var directories []string
	for file := range strings.Lines(git("ls-tree", "-r", "--name-only", release.Commit)) {
		if directory := fixtureDirectory.FindString(file); directory != "" && !slices.Contains(directories, directory) {
			directories = append(directories, directory)
		}
	}
	if len(directories) == 0 {
		t.Fatalf("%s has no fixtures", release)
	}

	changed := git(append([]string{"diff", "--name-only", release.Commit, "--"}, directories...)...)
	added := git(append([]string{"ls-files", "--others", "--exclude-standard", "--"}, directories...)...)
	if changed+added != "" {
		t.Errorf("these fixtures differ from those of %s:\n%s%s", release, changed, added)
	}
}
