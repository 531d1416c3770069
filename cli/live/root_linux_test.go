package live

import (
	"os"
	"os/exec"
	"testing"

	"colloid.net/cli/filetree"
	"colloid.net/internal/livedir"
	"colloid.net/internal/resident"
)

func TestAHolderOfFormat2SeesOnlyTheFirstFile(t *testing.T) {
	old := resident.Process{Arguments: []string{`{"Directories": "/etc/colloid-directories.json"}`}}
	current := old
	current.Version = "1"

	for d, isSeen := range map[livedir.Directory]bool{
		{Path: "/opt/app/data"}:                                    true,
		{Path: "/srv/app/.cache"}:                                  false,
		{Path: "/srv/docker/volumes/db/_data", DockerVolume: "db"}: false,
	} {
		if sees(old, d) != isSeen || !sees(current, d) {
			t.Errorf("%s is seen by the old holder: %t, and by today's: %t", d.Path, sees(old, d), sees(current, d))
		}
	}
}

func TestTheCommandThatCallsSudoIsNoUserOfADirectory(t *testing.T) {
	directory := filetree.ResolveNew(t.TempDir())
	open, err := os.Open(directory)
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()

	caller := exec.CommandContext(t.Context(), "sleep", "600")
	caller.Stdin = open
	if err := caller.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = caller.Wait() }) // the end of the test kills it

	if err := checkUnusedBy(directory, request{Caller: caller.Process.Pid}.isBystander); err != nil {
		t.Errorf("the caller is an obstacle: %v", err)
	}
	if err := checkUnusedBy(directory, request{Caller: os.Getpid()}.isBystander); err == nil {
		t.Error("another process is no obstacle")
	}
}
