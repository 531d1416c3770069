package deploy

import (
	"os"
	"os/exec"
	"regexp"
	"testing"
)

func TestReadingTheCommitRunsNothingOfTheProject(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("git is not installed")
	}

	t.Chdir(t.TempDir())
	shell := func(script string) {
		t.Helper()
		if text, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, text)
		}
	}

	// The directory "bare" is one that a clone can contain. An archive can also contain .git.
	shell(`git init -q; echo '* filter=evil' >.gitattributes; echo a >file; git add .
		git -c user.name=a -c user.email=a@example.org commit -qm first
		for key in core.fsmonitor filter.evil.clean; do git config $key "touch $PWD/ran; cat"; done
		cp -r .git bare; git -C bare config core.worktree "$PWD"; touch -d 2001-01-01 file`)

	for _, want := range []string{`^[0-9a-f]{7}$`, `^[0-9a-f]{7}-dirty$`} {
		for _, directory := range []string{".", "bare"} {
			if got := GitCommit(directory); !regexp.MustCompile(want).MatchString(got) {
				t.Errorf("the commit of %s is %q, want %s", directory, got, want)
			}
		}
		shell("echo b >file")
	}

	if _, err := os.Stat("ran"); err == nil {
		t.Error("git has run a command of the repository's configuration")
	}
}
