package packaging

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"colloid.net/internal/version"
	"colloid.net/test/compat"
)

func TestScriptsStateTheFormat(t *testing.T) {
	if next := compat.Newest().Format + 1; version.Format != next {
		t.Errorf("version.Format is %d, but %d follows the last released format", version.Format, next)
	}

	for _, script := range []string{"install.sh", "scripts/preinstall"} {
		text, _ := os.ReadFile(script)
		if !strings.Contains(string(text), fmt.Sprintf("\nrelease_format=%d\n", version.Format)) {
			t.Errorf("%s does not set release_format to %d", script, version.Format)
		}
	}
}

// versionsScript prints the versions of a small tree as it changes.
const versionsScript = `export GIT_CONFIG_GLOBAL=/dev/null; source=$PWD; cd "$0"
mkdir tree; cd tree; mkdir addons bpfd cli cmd gwd internal ipc meshd packaging runnerd systemd volumed; touch go.mod go.sum
cp "$source/version" packaging
edit() { echo "$1" >cli/main.go; }
commit() { git add -A; git -c user.name=a -c user.email=a@example.com commit -qm a; }
edit 1; packaging/version
edit 2; packaging/version
git init -q; commit; packaging/version
edit 3; packaging/version
edit 4; packaging/version
commit; git clone -q --depth 1 "file://$PWD" ../shallow; ../shallow/packaging/version
git tag v1.2.0-rc1; packaging/version
edit 5; commit; packaging/version`

func TestDifferentSourcesHaveDifferentVersions(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("needs the Debian package git")
	}

	output, err := exec.Command("sh", "-ec", versionsScript, t.TempDir()).CombinedOutput()
	versions := strings.Fields(string(output))
	prefixes := []string{"0.0.0+", "0.0.0+", "0.0.1+", "0.0.1+", "0.0.1+", "0.0.0+", "1.2.0~rc1", "1.2.0~rc1+1+g"}
	if err != nil || len(versions) != len(prefixes) {
		t.Fatalf("%v: %s", err, output)
	}

	seen := map[string]bool{}
	for i, v := range versions {
		if seen[v] || !strings.HasPrefix(v, prefixes[i]) {
			t.Errorf("build %d has the version %s, want a new one that begins with %s", i+1, v, prefixes[i])
		}
		seen[v] = true
	}
}
