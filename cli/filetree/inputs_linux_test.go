package filetree

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

// Root's cron job names a file in another account's directory, as in `docker exec --env-file`.
func TestNamedFileLendsNoRightsToAnotherAccount(t *testing.T) {
	testenv.Needs(t, testenv.OtherUsers)
	const stranger = 65534
	t.Chdir(t.TempDir())

	err := errors.Join(os.WriteFile("roots", nil, 0o600), os.WriteFile("theirs", nil, 0o600), unix.Mkfifo("pipe", 0o644),
		os.Symlink("roots", "own-link"), os.Symlink("roots", "to-roots"), os.Symlink("theirs", "to-theirs"), os.Symlink("/etc/passwd", "to-public"))
	for _, name := range []string{"theirs", "pipe", "to-roots", "to-theirs", "to-public"} {
		err = errors.Join(err, os.Lchown(name, stranger, stranger))
	}
	if err != nil {
		t.Fatal(err)
	}

	for name, opens := range map[string]bool{"roots": true, "own-link": true, "to-theirs": true, "to-public": true, "to-roots": false, "pipe": false} {
		file, err := new(Project).OpenNamed(name)
		if (err == nil) != opens {
			t.Errorf("%s: %v", name, err)
		}
		file.Close()
	}
}
