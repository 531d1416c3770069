package link

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"colloid.net/cli/compose"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/internal/cmdline"
)

const graceIsInFile = "Leave out the flag, and set stop_grace_period or stop_signal in the Compose file."

// flagRemedies says what to do without some of the flags that Colloid does not honour.
var flagRemedies = map[string]string{
	"attach":     "Start the container without the flag, and then read its output with `docker logs -f`.",
	"detach":     "The command ends with its connection. Leave out the flag, and end the line with & to go on meanwhile.",
	"env-file":   "Pass each variable with -e.",
	"privileged": "No container is privileged. To become the container's root, use -u root.",
	"signal":     graceIsInFile,
	"time":       graceIsInFile,
	"timeout":    graceIsInFile,
}

func hasMoved(project *movedlist.Project, c *movedlist.Container) string {
	return fmt.Sprintf("container %s of project %s has moved to Colloid", c.Name, project.Name)
}

func workloadOf(project *movedlist.Project, c *movedlist.Container) string {
	return compose.NativeName(compose.NativeName(project.Name) + "-" + c.Service)
}

func refuseContainer(command string, project *movedlist.Project, c *movedlist.Container) step {
	return refuse("%s, which does not support this use of docker %s\n  %s", hasMoved(project, c), command, equivalent(command, project, c))[0]
}

// equivalent returns the remedy for a command that Colloid refuses for a container.
func equivalent(command string, project *movedlist.Project, c *movedlist.Container) string {
	name := workloadOf(project, c)
	use := func(advised string) string { return "Use `" + advised + "`." }

	switch command {
	case "attach":
		return use(cmdline.Format("colloid logs -f %s", name))
	case "commit", "diff", "export":
		return "Copy files with `docker cp`, or a whole volume with `colloid volumes export`."
	case "events":
		return use(cmdline.Format("colloid events %s", name))
	case "inspect":
		return "-f answers .State.Running, .State.Status and .State.Health.Status. For more, use `" + cmdline.Format("colloid get %s", name) + "`."
	case "pause", "checkpoint":
		return "Use `docker stop`, or take a consistent copy with `colloid volumes snapshot`."
	case "unpause":
		return "Use `docker start`."
	case "port", "wait":
		return use(cmdline.Format("colloid ps -a %s", name))
	case "rm":
		return use(cmdline.Format("colloid down -p %s %s", project.Name, c.Service))
	case "run", "create":
		return fmt.Sprintf("For a command with the volumes and networks of that container, run `%s` in %s.",
			cmdline.Format("colloid run %s COMMAND", c.Service), project.Directory)
	case "stats", "top":
		return use(cmdline.Format("colloid stats %s", name))
	}
	return "Change the Compose file, and run `colloid up -d` in " + project.Directory + "."
}

func (r *router) refuseVolume(project *movedlist.Project, name string) step {
	if r.live.WithDockerVolume(name) != nil {
		return refuseLiveVolume(project, name)
	}
	return refuse("volume %s of project %s has moved to Colloid, and Docker's copy is as old as the move\n"+
		"  To read or replace the current data, use `colloid volumes export` or `colloid volumes import`. `colloid volumes` has the names.\n"+
		"  To reach Docker's old copy, call %s in place of docker.", name, project.Name, r.docker)[0]
}

// mentions are the words of a command line that may name containers and volumes.
type mentions struct{ containers, volumes, networks []string }

// refuseMentions refuses a command that names a listed container or volume, and passes any other to Docker.
func (r *router) refuseMentions(command string, m mentions) []step {
	for _, name := range m.containers {
		if project, c := r.list.Container(name); c != nil {
			return []step{refuseContainer(command, project, c)}
		}
	}

	for _, name := range m.volumes {
		if project := r.list.WithVolume(name); project != nil {
			return []step{r.refuseVolume(project, name)}
		}
	}
	return []step{toDocker{r.arguments, r.warningOf(m)}}
}

// warningOf returns what a container with some mentions no longer reaches, or "". It may also serve Docker's own projects.
func (r *router) warningOf(m mentions) string {
	for _, project := range r.list {
		isAllVolumes := func(source string) bool { return path.IsAbs(source) && path.Base(source) == "volumes" }
		isStale := func(name string) bool { return r.live.WithDockerVolume(name) == nil }
		if slices.ContainsFunc(project.Volumes, isStale) && slices.ContainsFunc(m.volumes, isAllVolumes) {
			return "project " + project.Name + " has moved to Colloid, and Docker's copy of its volumes is as old as the move"
		}

		if slices.ContainsFunc(m.networks, func(name string) bool { return strings.HasPrefix(name, project.Name+"_") }) {
			return fmt.Sprintf("project %s has moved to Colloid, so its services are not in Docker's network\n"+
				"  To run a command in their network, use `docker compose run SERVICE COMMAND` in %s.", project.Name, project.Directory)
		}
	}
	return ""
}

// mentionsIn returns the mentions of a command whose arguments are mostly containers, or mostly volumes. Containers are often
// named like their images and networks, so a name counts only where Docker would take it for a container.
func mentionsIn(command string, arguments []string) (m mentions) {
	switch {
	case len(arguments) == 0:
	case command == "volume":
		m.volumes = arguments[1:]
	case command == "events":
		for _, argument := range arguments {
			if _, name, found := strings.Cut(argument, "container="); found {
				m.containers = append(m.containers, name)
			}
		}
	case command == "network":
		if arguments[0] == "connect" || arguments[0] == "disconnect" {
			m.containers = arguments[len(arguments)-1:]
		}
	default:
		m.containers = arguments
	}
	return m
}

// runSwitches are the flags of `docker run` that take no value. The first argument that is no flag or value is the image.
const runSwitches = "--detach --disable-content-trust --help --init --interactive --no-healthcheck --oom-kill-disable --privileged " +
	"--publish-all --quiet --read-only --rm --sig-proxy --tty --use-api-socket"

// runShorthands are the letters of those flags.
const runShorthands = "diPqt"

// volumePath matches the directory of one of Docker's volumes, or a path in it.
var volumePath = regexp.MustCompile(`^/.*/volumes/([^/]+)(/_data(/.*)?|/?)$`)

func mentionsInRun(arguments []string) (m mentions) {
	for len(arguments) > 0 && strings.HasPrefix(arguments[0], "-") && arguments[0] != "--" {
		var flag, value string
		flag, value, arguments = cutRunFlag(arguments)
		first, rest, _ := strings.Cut(value, ":")

		switch flag {
		case "--name", "--link", "--volumes-from":
			m.containers = append(m.containers, first)
		case "--network", "--net", "--pid", "--ipc":
			if first == "container" {
				m.containers = append(m.containers, rest)
			} else {
				m.networks = append(m.networks, first)
			}
		case "-v", "--volume":
			m.volumes = append(m.volumes, volumePath.ReplaceAllString(first, "$1"))
		case "--mount":
			for field := range strings.SplitSeq(value, ",") {
				if key, source, _ := strings.Cut(strings.Trim(field, `"`), "="); key == "source" || key == "src" {
					m.volumes = append(m.volumes, volumePath.ReplaceAllString(source, "$1"))
				}
			}
		}
	}
	return m
}

// cutRunFlag takes the first flag off the arguments of `docker run`. Of several shorthands, as in -itv, it returns the last.
func cutRunFlag(arguments []string) (flag, value string, rest []string) {
	word, rest := arguments[0], arguments[1:]
	var hasValue bool

	if strings.HasPrefix(word, "--") {
		flag, value, hasValue = strings.Cut(word, "=")
		hasValue = hasValue || slices.Contains(strings.Fields(runSwitches), flag)
	} else {
		letters := strings.TrimLeft(word[1:], runShorthands)
		if letters == "" || letters[0] == '=' {
			return "", "", rest
		}
		flag, value = "-"+letters[:1], strings.TrimPrefix(letters[1:], "=")
		hasValue = value != ""
	}

	if hasValue || len(rest) == 0 {
		return flag, value, rest
	}
	return flag, rest[0], rest[1:]
}
