package systemd

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// make check-packages and make vm-install test the real packages.
func TestInstallScriptVerifiesThePackage(t *testing.T) {
	name := "colloid_1.0.0_" + runtime.GOARCH + ".deb"
	for contents, want := range map[string]string{"intact": "dpkg was run", "altered": "checksum mismatch"} {
		directory := t.TempDir()
		sums := fmt.Sprintf("%x  %s\n", sha256.Sum256([]byte("intact")), name)
		for file, text := range map[string]string{name: contents, "SHA256SUMS": sums} {
			if err := os.WriteFile(filepath.Join(directory, file), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		const script = "id() { echo 0; }; dpkg() { echo dpkg was run; }; . ../packaging/install.sh"
		output, err := exec.Command("sh", "-c", script, "sh", directory, "deb").CombinedOutput()
		if first, _, _ := strings.Cut(string(output), "\n"); !strings.Contains(first, want) || (err == nil) != (contents == "intact") {
			t.Errorf("%s package: want %q, got %v: %s", contents, want, err, output)
		}
	}
}

func TestPackagingScriptsParse(t *testing.T) {
	for _, script := range []string{"build", "check", "scripts/postinstall", "scripts/preremove", "scripts/postremove"} {
		if output, err := exec.Command("sh", "-n", "../packaging/"+script).CombinedOutput(); err != nil {
			t.Errorf("%s: %v: %s", script, err, output)
		}
	}
}

func TestUnitsAnnounceRestarts(t *testing.T) {
	for _, name := range []string{"meshd", "runnerd", "bpfd", "volumed", "gwd", "blockd", "mountd"} {
		if signal := strings.Join(values(t, "colloid-"+name+".service", "RestartKillSignal"), " "); signal != "SIGUSR2" {
			t.Errorf("%s is restarted with %q, which the other cells would take for a failure", name, signal)
		}
	}
}
