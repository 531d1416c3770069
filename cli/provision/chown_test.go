package provision

import (
	"os/exec"
	"testing"

	"colloid.net/internal/testenv"
)

func TestChownReachesOnlyTheDataInItsPath(t *testing.T) {
	testenv.Needs(t, testenv.OtherUsers)
	const script = `mkdir -p data/sub outside/sub tools linked; touch data/sub/file data/own outside/key single
		chown 1000:0 data/own; install /dev/null tools/job; ln outside/key linked; ln -s ../outside data/link
		for name in data single data/link/sub tools linked; do sh -euc "$0" sh "$(pwd -P)/$name" || echo refused; done
		stat -c %u:%g data/sub/file single data/own outside outside/sub outside/key tools/job | uniq`

	command := exec.Command("sh", "-ec", script, chownScript)
	command.Dir = t.TempDir()
	printed, err := command.Output()
	if want := "refused\nrefused\nrefused\n65534:65534\n1000:65534\n0:0\n"; err != nil || string(printed) != want {
		t.Errorf("got %q, %v; want %q", printed, err, want)
	}
}
