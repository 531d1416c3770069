package resident

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"colloid.net/internal/version"
)

func TestFindReadsTheVersionsOfReplacedPrograms(t *testing.T) {
	programs := t.TempDir()
	if err := exec.Command("sh", "-ec", `cd "$0"; cp /bin/sh mountd; echo 'echo; read line' | tee hold >other`, programs).Run(); err != nil {
		t.Fatal(err)
	}

	start := func(argument, group string, environment ...string) {
		command := exec.Command(filepath.Join(programs, "mountd"), argument, "/groups/"+group)
		command.Dir, command.Env = programs, append([]string{}, environment...)
		input, _ := command.StdinPipe()
		output, _ := command.StdoutPipe()
		if err := command.Start(); err != nil {
			t.Fatal(err)
		}

		t.Cleanup(func() { input.Close(); command.Wait() })
		output.Read(make([]byte, 1))
	}
	start("hold", "old")
	start("hold", "new", Variable())
	start("other", "step", Variable())
	os.Remove(filepath.Join(programs, "mountd"))

	versions := map[string]string{}
	for _, p := range Find(programs) {
		versions[p.Group()] = "is " + p.Version
	}
	if len(versions) != 2 || versions["old"] != "is " || versions["new"] != "is "+version.String() {
		t.Errorf("found %q", versions)
	}
	if other := Find(t.TempDir()); len(other) > 0 {
		t.Errorf("another installation has %+v", other)
	}
}
