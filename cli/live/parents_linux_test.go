package live

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

func TestAnOriginalGetsNoNewReaders(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	h := &host{}
	h.Project = t.TempDir()
	shell := func(script string) string {
		command := exec.Command("sh", "-ec", script)
		command.Dir = h.Project
		output, err := command.CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s", err, output)
		}
		return strings.Join(strings.Fields(string(output)), " ")
	}

	// An earlier version has left before-colloid open.
	shell("mkdir -p volumes/uploads; mkdir -m 755 before-colloid; chown 1000 . before-colloid; chown 999 volumes; chmod 700 volumes")
	if err := h.makeParents("before-colloid/volumes/uploads", true); err != nil {
		t.Fatal(err)
	}
	if got, want := shell("stat -c %u:%a before-colloid before-colloid/volumes"), "1000:700 999:700"; got != want {
		t.Errorf("got the owners and modes %s, want %s", got, want)
	}

	shell("rm -r before-colloid; mkdir -m 755 other; ln -s other before-colloid")
	if err := h.makeParents("before-colloid/data", true); err == nil || shell("stat -c %a other") != "755" {
		t.Errorf("a link was followed, with the error %v", err)
	}
	if _, err := os.Stat(h.Project + "/other/.gitignore"); err == nil {
		t.Error("a file was written through the link")
	}
}
