package deploy

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/filetree"
)

// A repository's configuration can name programs that git runs when it compares files, and an archive or a directory
// inside a clone can bring its own. Only rev-parse, which reads no file of the work tree, therefore sees that
// configuration. The comparison uses an empty repository that borrows the objects and the index.

var commitID = regexp.MustCompile(`^([0-9a-f]{40}|[0-9a-f]{64})$`)

// GitCommit returns the commit that a directory has checked out, or "". It ends in -dirty if tracked files differ.
func GitCommit(directory string) string {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()

	directory, err := filetree.Resolve(directory)
	tree := filetree.WorkTree(directory)
	if err != nil || tree == "" {
		return ""
	}

	text, err := git(ctx, tree, []string{"GIT_DIR=" + filepath.Join(tree, ".git")},
		"rev-parse", "HEAD", "--git-path", "objects", "--git-path", "index")
	lines := strings.Split(text, "\n")
	if err != nil || len(lines) != 3 || !commitID.MatchString(lines[0]) {
		return ""
	}
	commit, objects, index := lines[0], lines[1], lines[2]

	empty, err := os.MkdirTemp("", "colloid-git-")
	if err != nil {
		return ""
	}
	defer os.RemoveAll(empty)
	if initRepository(empty, commit) != nil {
		return ""
	}

	borrowed := []string{"GIT_DIR=" + empty, "GIT_WORK_TREE=" + tree, "GIT_OBJECT_DIRECTORY=" + objects, "GIT_INDEX_FILE=" + index}
	changes, err := git(ctx, tree, borrowed, "status", "--porcelain", "--untracked-files=no", "--ignore-submodules=all")
	switch {
	case err != nil:
		return ""
	case changes != "":
		return commit[:7] + "-dirty"
	}
	return commit[:7]
}

// initRepository makes a directory a git repository whose HEAD is a commit.
func initRepository(directory, commit string) error {
	configuration := "[core]\nfileMode = false\n"
	if len(commit) == 64 {
		configuration += "repositoryFormatVersion = 1\n[extensions]\nobjectFormat = sha256\n"
	}

	if err := os.Mkdir(filepath.Join(directory, "refs"), 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(directory, "config"), []byte(configuration), 0o600); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(directory, "HEAD"), []byte(commit+"\n"), 0o600)
}

// git runs git without the network and without the operator's configuration, whose filters a project could select.
func git(ctx context.Context, directory string, variables []string, arguments ...string) (string, error) {
	inherited := slices.DeleteFunc(os.Environ(), func(variable string) bool { return strings.HasPrefix(variable, "GIT_") })
	isolated := []string{"GIT_CONFIG_NOSYSTEM=1", "GIT_CONFIG_GLOBAL=" + os.DevNull, "GIT_ALLOW_PROTOCOL=", "GIT_OPTIONAL_LOCKS=0"}

	command := exec.CommandContext(ctx, "git", arguments...)
	command.Dir, command.Env = directory, slices.Concat(inherited, isolated, variables)
	text, err := command.Output()
	return strings.TrimSpace(string(text)), err
}
