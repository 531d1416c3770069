package link

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"colloid.net/cli/client/paths"
	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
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

// withoutLive takes the live volumes out of the mentions of a command that may use them.
func (r *router) withoutLive(m commands.Mentions) commands.Mentions {
	m.Volumes = slices.DeleteFunc(m.Volumes, func(v commands.Mention) bool { return r.live.WithDockerVolume(v.Name) != nil })
	return m
}

// runContainer routes `docker run` and `docker create`.
func (r *router) runContainer(command string, arguments []string) []step {
	line, _ := commands.Find(command).Parse(arguments) // after an error, Docker fails too
	m := line.Mentions()
	if !line.IsInForeground() {
		return r.refuseMentions(command, m)
	}

	named := len(m.Containers)
	m.Containers = slices.DeleteFunc(m.Containers, func(mention commands.Mention) bool {
		_, c := r.container(mention.Name)
		return c != nil && mention.Flag == "volumes-from"
	})

	steps := r.refuseMentions(command, r.withoutLive(m))
	if run, isAllowed := steps[0].(toDocker); isAllowed && len(m.Containers) < named {
		return []step{withVolumesFrom{toDocker: run, list: r.list, image: len(r.arguments) - line.NArg()}}
	}
	return steps
}

// withVolumesFrom runs a `docker run` in which each --volumes-from of a listed container becomes one --volume for each mount.
type withVolumesFrom struct {
	toDocker
	list  movedlist.List
	image int // the index of the first argument that is no flag of Docker
}

func (s withVolumesFrom) run(r *runner) error {
	var words []string
	for i := 0; i < s.image; i++ {
		start := i
		flag, value, hasValue := strings.Cut(s.arguments[i], "=")
		if flag == "--volumes-from" && !hasValue && i+1 < s.image {
			i++
			value = s.arguments[i]
		}

		name, mode, _ := strings.Cut(value, ":")
		project, c := s.list.Container(name)
		if flag != "--volumes-from" || c == nil {
			words = append(words, s.arguments[start:i+1]...)
			continue
		}

		volumes, err := r.volumeFlags(project, c, mode == "ro")
		if err != nil {
			return err
		}
		words = append(words, volumes...)
	}

	s.arguments = append(words, s.arguments[s.image:]...)
	return s.toDocker.run(r)
}

// volumeFlags returns the flags that give a container of Docker the mounts of a listed one.
func (r *runner) volumeFlags(project *movedlist.Project, c *movedlist.Container, isReadOnly bool) (flags []string, err error) {
	containers, err := r.existing(only(project, c))
	if err != nil {
		return nil, err
	}

	mounts, err := containers[0].Mounts()
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%w", err)
	}

	for _, m := range mounts {
		if m.isAbsent {
			return nil, exit.Errorf(exit.Usage, "%s, and its volume at %s is not live, so Docker cannot mount it\n"+
				"  To read the data, use `colloid volumes export`, or run `%s` in %s.",
				hasMoved(project, c), m.Destination, cmdline.Format("colloid run %s COMMAND", c.Service), project.Directory)
		}

		flag := "--volume=" + m.Source + ":" + m.Destination
		if isReadOnly || !m.RW {
			flag += ":ro"
		}
		flags = append(flags, flag)
	}
	return flags, nil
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
