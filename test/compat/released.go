package compat

import (
	_ "embed"
	"fmt"
	"os/exec"
	"strings"
	"testing"
)

//go:embed released.txt
var releasedList string

// Release is a commit that users have installed.
type Release struct {
	Format int
	Commit string
}

// String returns the abbreviated commit.
func (r Release) String() string { return r.Commit[:8] }

// Released returns the releases of released.txt, oldest first.
func Released() (releases []Release) {
	for line := range strings.Lines(releasedList) {
		if strings.HasPrefix(line, "#") {
			continue
		}

		var r Release
		if _, err := fmt.Sscan(line, &r.Format, &r.Commit); err != nil {
			panic(fmt.Sprintf("released.txt: line %q: %v", line, err))
		}
		releases = append(releases, r)
	}

	return releases
}

// Newest returns the last release.
func Newest() Release {
	releases := Released()
	return releases[len(releases)-1]
}

// Need skips the test unless Git has the release's commit.
func (r Release) Need(t *testing.T) {
	t.Helper()
	if err := exec.Command("git", "cat-file", "-e", r.Commit+"^{commit}").Run(); err != nil {
		t.Skipf("needs the released commit %s: use a Git clone, and run git fetch --unshallow", r)
	}
}
