package provision

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"colloid.net/cli/host"
	"colloid.net/cli/host/requirements"
)

const (
	// systemdMin is the oldest version that understands the units.
	systemdMin = 249
	// kernelMin is the oldest version of Linux that Colloid supports.
	kernelMin = "5.15"
	// installMiB is the disk space that the package, its temporary copies and a new cell need.
	installMiB = 500
)

// obstacles returns every reason why the host could not run a cell with its planned policy. It changes nothing.
func (h *plannedHost) obstacles(ctx context.Context) []string {
	if h.facts["system"] != "Linux" || h.architecture() == "" {
		return []string{fmt.Sprintf("it runs %.20s on %.20s, and Colloid needs Linux on amd64 or arm64", h.facts["system"], h.facts["processor"])}
	}

	found := h.missingSoftware()
	opensWebPort := func(f *file) bool {
		return slices.Contains(f.changes, "+ listen http :80") || slices.Contains(f.changes, "+ listen https :443")
	}
	if h.facts["web_ports"] == "taken" && slices.ContainsFunc(h.files, opensWebPort) {
		found = append(found, "another server listens on port 80 or 443\n  Stop that server, or use --no-ingress.")
	}

	// On a host that has the package, `colloid doctor` checks the rest.
	if h.facts["installed"] != "" {
		return found
	}

	if h.facts["mesh_port"] == "taken" && h.status == nil {
		found = append(found, fmt.Sprintf("another program uses UDP port %d\n  Stop that program.", host.PortDefault))
	}
	return slices.Concat(found, h.diskObstacles(), h.kernelObstacles(ctx))
}

func (m *machine) missingSoftware() (found []string) {
	systemd, _ := strconv.Atoi(m.facts["systemd"])
	if slices.Contains([]string{"", "offline", "unknown"}, m.facts["systemd_state"]) {
		found = append(found, "it does not run systemd\n  Install Colloid by hand, and start `colloid` from the host's init system.")
	} else if systemd < systemdMin {
		found = append(found,
			fmt.Sprintf("it has systemd %d, and the package needs %d or later, as in Debian 12 and Ubuntu 22.04", systemd, systemdMin))
	}

	if m.facts["e2fsprogs"] == "" {
		found = append(found, "the package needs e2fsprogs\n  Install e2fsprogs with the host's package manager.")
	}
	return found
}

func (m *machine) diskObstacles() (found []string) {
	state := "/var/lib/colloid"
	if m.facts["free_kib"+state] == "" {
		state = "/var/lib"
	}

	for _, directory := range []string{"/usr", state} {
		kibibytes, err := strconv.ParseInt(m.facts["free_kib"+directory], 10, 64)
		if m.facts["mode"+directory] == "ro" {
			found = append(found, directory+" is read-only\n  Mount it read-write.")
		} else if err == nil && kibibytes>>10 < installMiB {
			found = append(found, fmt.Sprintf("%s has %d MiB of free space\n  Free at least %d MiB.", directory, kibibytes>>10, installMiB))
		}
	}
	return found
}

func (h *plannedHost) kernelObstacles(ctx context.Context) (found []string) {
	output, err := h.run(ctx, nil, requirements.Script())
	if err != nil {
		return []string{"cannot check its kernel: " + err.Error()}
	}

	sample := requirements.Sample(output)
	if isOlder(sample.Release(), kernelMin) {
		found = append(found, fmt.Sprintf("it runs Linux %.40s, which is too old\n"+
			"  Upgrade to Linux 5.15 or later.", sample.Release()))
	}

	for _, p := range append(sample.Kernel(), sample.Cgroups(h.willAllow("runnerd", "allow_unlimited"))...) {
		if p.IsFatal {
			found = append(found, p.Text+": "+p.Fix)
		}
	}

	if h.willAllow("mountd", "sync_volumes") {
		for _, p := range sample.SyncVolumes() {
			found = append(found, p.Text+": "+p.Fix+", or use --no-sync-volumes")
		}
	}
	return found
}

// willAllow reports whether a planned policy turns a setting on.
func (h *plannedHost) willAllow(policy, keyword string) bool {
	isOn := func(s statement) bool { return s.startsWith(keyword) && !slices.Contains(s.words, "false") }
	return slices.ContainsFunc(h.files, func(f *file) bool { return f.policy() == policy && slices.ContainsFunc(f.statements(), isOn) })
}
