package commandtest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/test/clitest"
)

// It also checks that errors include the file name and that the exit status distinguishes transient errors.
// Covers: F84.
func TestImagesAreShownWithAllTheirNames(t *testing.T) {
	d := clitest.New(t)
	file := filepath.Join(t.TempDir(), "image.tar")
	if err := os.WriteFile(file, []byte("archive"), 0o600); err != nil {
		t.Fatal(err)
	}

	d.Runnerd.References = []string{"localhost/app:4", "localhost/app:3"}
	digest := fmt.Sprintf("sha256:%x", d.Runnerd.Digest("localhost/app:4"))
	loaded := "localhost/app:4@" + digest + "\nlocalhost/app:3@" + digest + "\n"
	d.Run("", "image", "load", file).Expect(t, exit.OK, loaded)
	if r := d.Run("", "image", "ls"); strings.Index(r.Output, "localhost/app:3 ") > strings.Index(r.Output, "localhost/app:4 ") ||
		!strings.Contains(r.Output, "localhost/app:3 ") {
		t.Errorf("%s", r.Output)
	}
	if r := d.Run("", "image", "prune"); !strings.Contains(r.Output, "removed localhost/app:4, localhost/app:3 (") {
		t.Errorf("%s", r.Output)
	}

	d.Runnerd.Refuse, d.Runnerd.Some = "image 2 of 2: no space", true
	r := d.Run("", "image", "load", file)
	r.ExpectError(t, exit.Failed, "colloid: "+file+": image 2 of 2: no space")
	if r.Output != loaded {
		t.Errorf("output for the existing ones: %s", r.Output)
	}

	d.Runnerd.Refuse, d.Runnerd.Some, d.Runnerd.Usage = "it is no reference", false, true
	d.Run("", "image", "pull", "UPPER").ExpectError(t, exit.Usage, "no reference")
	d.Run("", "image", "rm", "").ExpectError(t, exit.Usage, "argument 1 is empty")
	d.Run(clitest.Web2, "apply", "-f", "-").ExpectError(t, exit.Usage, "no reference", "nothing was written")
}

func TestImageCommands(t *testing.T) {
	d := clitest.New(t)
	d.Run("", "image", "pull", "example.org/web:1").Expect(t, exit.OK,
		fmt.Sprintf("example.org/web:1@sha256:%x\n", d.Runnerd.Digest("example.org/web:1")))
	file := filepath.Join(t.TempDir(), "image.tar")
	if err := os.WriteFile(file, []byte("an archive"), 0o600); err != nil {
		t.Fatal(err)
	}

	r := d.Run("", "image", "load", file)
	loaded := ""
	loaded = d.Runnerd.Loaded
	if r.Exit != exit.OK || loaded != "an archive" || !strings.HasPrefix(r.Output, "(no name)@sha256:") {
		t.Errorf("%+v, runnerd read %q", r, loaded)
	}

	r = d.Run("", "image", "ls")
	if r.Exit != exit.OK || !strings.Contains(r.Output, "IMAGE") || !strings.Contains(r.Output, "2023-11-14") {
		t.Errorf("%+v", r)
	}
	if r = d.Run("", "image", "ls", "-o", "json"); !strings.Contains(r.Output, `"digest": "sha256:`) {
		t.Errorf("%+v", r)
	}

	d.Run("", "image", "rm", "example.org/web:1").Expect(t, exit.OK, "")
	if r = d.Run("", "image", "prune"); !strings.Contains(r.Output, "removed example.org/web:1") {
		t.Errorf("%+v", r)
	}

	d.Run("", "image", "load", filepath.Dir(file)).ExpectError(t, exit.Usage, "regular file")
	d.Runnerd.Refuse = "bad\x1b[2J"
	r = d.Run("", "image", "pull", "x")
	r.ExpectError(t, exit.Failed, "bad?[2J")
}
