package move

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/docker/engine"
	"colloid.net/internal/workload"
)

// describeOutsideFiles returns a line for each container that has changed files outside its mounts.
func (m *Move) describeOutsideFiles(ctx context.Context) (lines []string, err error) {
	const shownMax = 3
	for _, c := range m.survey.own {
		diff, err := m.docker.Run(ctx, "diff", c.ID)
		if err != nil {
			return nil, err
		}

		switch files := m.withoutDirectories(ctx, c, changedFiles(c, string(diff))); {
		case len(files) > shownMax:
			lines = append(lines, fmt.Sprintf("%s: %s, and %d more", c.Name, strings.Join(files[:shownMax], ", "), len(files)-shownMax))
		case len(files) > 0:
			lines = append(lines, c.Name+": "+strings.Join(files, ", "))
		}
	}
	return lines, nil
}

// scratchDirectories have nothing that outlasts a container's purpose.
var scratchDirectories = []string{"/dev", "/run", "/tmp", "/var/cache", "/var/run", "/var/tmp", "/sbin/docker-init", "/usr/sbin/docker-init"}

// changedFiles returns the added and changed paths in the output of `docker diff`, without their parents and the mount points.
func changedFiles(c engine.Container, diff string) (files []string) {
	var changed []string
	isParent := map[string]bool{}
	for line := range strings.Lines(diff) {
		kind, name, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		isParent[name[:max(strings.LastIndexByte(name, '/'), 0)]] = true
		if kind == "A" || kind == "C" {
			changed = append(changed, name)
		}
	}

	for _, name := range changed {
		isScratch := slices.ContainsFunc(scratchDirectories, func(top string) bool { return workload.IsWithin(name, top) })
		isMountPoint := slices.ContainsFunc(c.Mounts, func(m engine.Mount) bool { return workload.IsWithin(name, m.Destination) })
		if !isParent[name] && !isScratch && !isMountPoint {
			files = append(files, name)
		}
	}

	slices.Sort(files)
	return files
}

// withoutDirectories returns those of a container's changed paths that are no directories. A server such as nginx creates empty ones
// at each start. If the container does not run, nothing tells them apart.
func (m *Move) withoutDirectories(ctx context.Context, c engine.Container, changed []string) []string {
	const examinedMax = 100 // a container with more has files too
	if !c.State.Running || len(changed) == 0 || len(changed) > examinedMax {
		return changed
	}

	root := fmt.Sprintf("/proc/%d/root", c.State.Pid)
	words := []string{"find"}
	for _, name := range changed {
		words = append(words, root+name)
	}

	// find fails for a file that has gone meanwhile, and still prints the others.
	found, _ := m.app.AsRoot().Output(ctx, append(words, "-maxdepth", "0", "-type", "d")...)
	directories := strings.Split(string(found), "\n")
	return slices.DeleteFunc(changed, func(name string) bool { return slices.Contains(directories, root+name) })
}
