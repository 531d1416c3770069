package builder

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

func TestDockerfileTakesNoImageFromAPath(t *testing.T) {
	testenv.Full(t)
	if _, err := exec.LookPath("buildah"); err != nil || os.Getuid() != 0 {
		t.Skip("needs root and the Debian package buildah")
	}

	directory, err := os.MkdirTemp("", "images") // Buildah derives a name from the path, which must be in lower case
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(directory)

	context := t.TempDir()
	write := func(path, text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	storage := filepath.Join(directory, "storage.conf")
	write(storage, "[storage]\ndriver = 'vfs'\ngraphroot = '"+directory+"/graph'\nrunroot = '"+directory+"/run'\n")
	t.Setenv("CONTAINERS_STORAGE_CONF", storage)

	const b = Builder("buildah")
	build := func(tag, dockerfile string) (string, error) {
		var log strings.Builder
		write(filepath.Join(context, "Dockerfile"), dockerfile)
		err := b.Build(t.Context(), []string{"--tag=" + tag, "--", context}, &log)
		return log.String(), err
	}

	for _, step := range [][2]string{{"base", "FROM scratch\nCOPY Dockerfile /file\n"}, {"app", "FROM localhost/base\nENV A=b\n"}} {
		if log, err := build(step[0], step[1]); err != nil {
			t.Fatalf("an ordinary build: %v\n%s", err, log)
		}
	}

	for _, transport := range []string{"dir", "oci", "oci-archive", "docker-archive"} {
		outside := transport + ":" + filepath.Join(directory, transport)
		if err := b.run(t.Context(), "push", "--quiet", "localhost/base", outside); err != nil {
			t.Fatal(err)
		}

		for _, dockerfile := range []string{"FROM " + outside, "FROM scratch\nCOPY --from=" + outside + " /file /stolen"} {
			if log, err := build("thief", dockerfile+"\nENV A=b\n"); err == nil {
				t.Errorf("%q was built:\n%s", dockerfile, log)
			}
		}
	}

	// Nor is a tag a path to write to.
	t.Chdir(context)
	err = b.Tag(t.Context(), "localhost/base", "oci-archive:latest")
	if _, absent := os.Lstat("latest"); err != nil || absent == nil {
		t.Errorf("tagging gives %v, and has written a file: %v", err, absent == nil)
	}
}
