package link

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"colloid.net/cli/client/paths"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/livedir"
)

// Docker's volume of a moved project shows the current data, read-only. A container keeps the mount with which it has started. Once
// that mount has ended, some programs find no files there and succeed, so only a short-lived container may have such a volume.

// liveDirectories returns this host's live directories. After an error there are none, and so every listed volume is refused.
func (r *runner) liveDirectories() livedir.List {
	list, _ := livedir.Read(livedir.ListPath(paths.ConfigDirectory(r.Variable)))
	return list
}

// admitLive takes the live volumes out of the mentions of a command that may use them.
func (r *router) admitLive(command string, arguments []string, m mentions) mentions {
	isInspection := command == "volume" && len(arguments) > 0 && arguments[0] == "inspect"
	if isInspection || (command == "run" && isInForeground(arguments)) {
		m.volumes = slices.DeleteFunc(slices.Clone(m.volumes), func(name string) bool { return r.live.WithDockerVolume(name) != nil })
	}
	return m
}

// isInForeground reports whether the container of a `docker run` ends with that command.
func isInForeground(arguments []string) bool {
	for len(arguments) > 0 && strings.HasPrefix(arguments[0], "-") && arguments[0] != "--" {
		word := arguments[0][1:]
		switches := word[:len(word)-len(strings.TrimLeft(word, runShorthands))]

		var flag, value string
		flag, value, arguments = cutRunFlag(arguments)
		detaches := strings.Contains(switches, "d") || (flag == "--detach" && value != "false")
		restarts := flag == "--restart" && value != "no"
		if detaches || restarts {
			return false
		}
	}
	return true
}

func refuseLiveVolume(project *movedlist.Project, name string) step {
	return refuse("volume %s of project %s has moved to Colloid, and Docker may only read it, with `docker run` in the foreground\n"+
		"  To change the data, run `%s` in %s. To replace the data, use `colloid volumes import`.",
		name, project.Name, "docker compose run SERVICE COMMAND", project.Directory)[0]
}

// deleteOldFiles returns the commands that delete Docker's files of some volumes. There are none if those files are gone.
func deleteOldFiles(live livedir.List, docker string, volumes []string) (commands []string) {
	var stale, originals []string
	for _, name := range volumes {
		d := live.WithDockerVolume(name)
		if d == nil {
			stale = append(stale, name)
		} else if _, err := os.Lstat(d.Original); !errors.Is(err, fs.ErrNotExist) {
			originals = append(originals, d.Original)
		}
	}

	if len(stale) > 0 {
		commands = append(commands, cmdline.Format("%s volume rm %s", docker, stale))
	}
	if len(originals) > 0 {
		commands = append(commands, cmdline.Format("sudo rm -r %s", originals))
	}
	return commands
}
