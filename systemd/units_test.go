package systemd

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/client/paths"
	"colloid.net/cli/host/launcher"
)

// values returns the words of all assignments to key in a file.
func values(t *testing.T, file, key string) (words []string) {
	for line := range strings.Lines(content(t, file)) {
		if value, ok := strings.CutPrefix(line, key+"="); ok {
			words = append(words, strings.Fields(value)...)
		}
	}
	slices.Sort(words)
	return words
}

func content(t *testing.T, file string) string {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func analyze(t *testing.T, arguments ...string) string {
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		t.Skip("needs the Debian package systemd")
	}
	output, err := exec.Command("systemd-analyze", arguments...).CombinedOutput()
	if err != nil {
		t.Errorf("systemd-analyze %v: %v\n%s", arguments, err, output)
	}
	return strings.TrimSpace(string(output))
}

func TestEveryHelperIsPackagedWithTheLaunchersPrivileges(t *testing.T) {
	for _, h := range launcher.Helpers {
		unit := "colloid-" + h.Name + ".service"
		var want []string
		for _, number := range h.Capabilities {
			name := strings.ToUpper(strings.Fields(analyze(t, "capability", fmt.Sprint(number)))[2])
			want = append(want, name)
			if !strings.Contains(content(t, "../docs/reference/privileges.md"), "| "+h.Name+" | `"+name+"` |") {
				t.Errorf("docs/reference/privileges.md does not explain %s of %s", name, h.Name)
			}
		}

		slices.Sort(want)
		if !slices.Equal(values(t, unit, "CapabilityBoundingSet"), want) || strings.Join(values(t, unit, "User"), "") != h.User ||
			h.User != "" && !slices.Equal(values(t, unit, "AmbientCapabilities"), want) {
			t.Errorf("%s: want user %q with %v", unit, h.User, want)
		}

		trigger, watched := h.Name+".socket", paths.SystemHelperSockets
		if h.OnDemand {
			trigger, watched = h.Name+".path", h.PolicyPath(paths.SystemConfigDirectory)
		}

		directories := "tmpfiles.conf"
		if len(values(t, unit, "StateDirectory")) > 0 {
			directories = unit
		}

		for file, text := range map[string]string{
			"colloid.target": trigger, "sysusers.conf": h.User, directories: "colloid/" + h.Name,
			"colloid-" + trigger: watched, h.PolicyPath("../packaging/etc"): "#",
		} {
			if !strings.Contains(content(t, file), text) {
				t.Errorf("%s lacks %q", file, text)
			}
		}
	}
}

func TestUnitsAreHardened(t *testing.T) {
	tenths := map[string]int{"meshd": 16, "bpfd": 30, "gwd": 30, "edged": 20, "notifyd": 20, "volumed": 40, "runnerd": 70}
	tenths["console"], tenths["metrics"], tenths["controld"] = 20, 20, 20
	tenths["blockd"], tenths["mountd"], tenths["guard"] = 20, 50, 50
	tenths["backup"], tenths["witness"], tenths["edits"] = 20, 15, 30
	tenths["cron-wait"], tenths["update"] = 45, 25

	units, _ := filepath.Glob("colloid-*.service")
	for _, unit := range units {
		limit := tenths[strings.TrimSuffix(strings.TrimPrefix(unit, "colloid-"), ".service")]
		report := analyze(t, "security", "--offline=true", fmt.Sprint("--threshold=", limit), "./"+unit)
		t.Log(report[strings.LastIndex(report, "\n")+1:])
	}
}

// Older versions of systemd build a private /dev below /tmp.
func TestDaemonsCanStartOnAFullDisk(t *testing.T) {
	units, _ := filepath.Glob("colloid-*.service")
	for _, unit := range units {
		needsSpaceAnyway := unit == "colloid-witness.service" // it stores each ticket
		if !needsSpaceAnyway && len(values(t, unit, "PrivateDevices")) > 0 {
			t.Errorf("%s has PrivateDevices: use DevicePolicy=closed", unit)
		}
	}
}

func TestHelpersSeeOnlyListedFiles(t *testing.T) {
	// These make mounts for others, and so cannot have a mount namespace.
	exempt := []string{"runnerd", "mountd", "guard"}
	// It reads sources anywhere on the host.
	exempt = append(exempt, "edits")
	// It is root's CLI, whose configuration may name a key and a cluster file anywhere.
	exempt = append(exempt, "update")
	// It watches the host's mounts.
	exempt = append(exempt, "cron-wait")
	// These hold the data and the sockets of other programs, or live directories.
	shared := []string{"/", "/run", "/run/colloid-helpers", "/var", "/var/lib", "/var/lib/colloid", "/home", "/root", "/srv", "/mnt", "/opt"}

	units, _ := filepath.Glob("colloid-*.service")
	for _, unit := range units {
		if slices.Contains(exempt, strings.TrimSuffix(strings.TrimPrefix(unit, "colloid-"), ".service")) {
			continue
		}

		root := values(t, unit, "RootDirectory")
		if len(root) != 1 || !strings.Contains(content(t, "tmpfiles.conf"), "d "+root[0]+" ") {
			t.Errorf("%s has no empty root directory, and so sees every file of the host", unit)
		}

		overridesModes := slices.Contains(values(t, unit, "AmbientCapabilities"), "CAP_DAC_OVERRIDE")
		for _, path := range append(values(t, unit, "BindPaths"), values(t, unit, "BindReadOnlyPaths")...) {
			path, _, _ = strings.Cut(strings.TrimPrefix(path, "-"), ":")
			if unit == "colloid-meshd.service" && path == "/run" { // no live directory can be there
				continue
			}

			hasSecrets := path == "/etc" || path == paths.SystemConfigDirectory
			if slices.Contains(shared, path) || (hasSecrets && overridesModes) {
				t.Errorf("%s sees all of %s", unit, path)
			}
		}

		// systemd ignores a path without + if the unit has a root directory.
		for _, path := range values(t, unit, "ReadWritePaths") {
			if !strings.HasPrefix(path, "+") {
				t.Errorf("%s cannot write to %s: use BindPaths=", unit, path)
			}
		}
	}
}

// Units stop in the reverse of this order. The handover of a volume may go through bpfd's tunnel.
func TestShutdownLeavesWhatAHandoverNeeds(t *testing.T) {
	order := []string{"edged", "runnerd", "mountd", "blockd", "bpfd", "meshd"}
	for i, name := range order[:len(order)-1] {
		needed := "colloid-" + order[i+1] + ".service"
		if !slices.Contains(values(t, "colloid-"+name+".service", "After"), needed) {
			t.Errorf("%s may stop before %s has", needed, name)
		}
	}
}

func TestTheDaemonsMemoryIsProtected(t *testing.T) {
	if len(values(t, "colloid.slice", "MemoryMin")) != 1 {
		t.Error("colloid.slice protects no memory")
	}

	for _, name := range []string{"meshd", "runnerd", "bpfd", "gwd", "volumed", "blockd", "mountd", "edged"} {
		if !slices.Equal(values(t, "colloid-"+name+".service", "Slice"), []string{"colloid.slice"}) {
			t.Errorf("%s is not in colloid.slice", name)
		}
	}
}

// An encrypted disk is unlocked over SSH, so the boot must get as far as sshd without Colloid's directories.
func TestALockedDiskHoldsUpOnlyTheDaemons(t *testing.T) {
	watchers, _ := filepath.Glob("*.path")
	for _, unit := range watchers {
		if !slices.Contains(values(t, unit, "DefaultDependencies"), "no") {
			t.Errorf("%s waits for %s, and sshd for that unit through paths.target", unit, paths.SystemConfigDirectory)
		}
	}

	daemons := []string{"meshd"}
	for _, h := range launcher.Helpers {
		daemons = append(daemons, h.Name)
	}
	for _, name := range daemons {
		want := []string{paths.SystemConfigDirectory, paths.SystemDirectory + "/" + name}
		if got := values(t, "colloid-"+name+".service", "RequiresMountsFor"); !slices.Equal(got, want) {
			t.Errorf("%s waits for %q, want %q", name, got, want)
		}
	}
}
