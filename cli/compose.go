package cli

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
)

// composeGroup is the title of the commands that mean what they mean in Docker Compose.
const composeGroup = "As in Docker Compose"

// leadingShorthands has the meanings of -f and -p before a command. After it, `logs -f` follows and `run -p` publishes a port.
var leadingShorthands = map[string]string{"-f": "--file", "-p": "--project-name"}

// spellOutLeadingFlags moves Compose's global flags behind the name of the command, in their long form. The command then
// accepts or refuses them like its other flags.
func spellOutLeadingFlags(arguments []string) []string {
	var kept, moved []string
	rest := arguments
	for len(rest) > 1 && len(rest[0]) > 1 && rest[0][0] == '-' {
		flag := rest[0]
		rest = rest[1:]
		if long := leadingShorthands[flag[:2]]; long != "" && len(flag) > 2 {
			flag = long + "=" + strings.TrimPrefix(flag[2:], "=")
		}

		name, value, hasValue := strings.Cut(cmp.Or(leadingShorthands[flag], flag), "=")
		if isListed("--dry-run --no-ansi --compatibility --all-resources --verbose", name) {
			moved = append(moved, flag)
			continue
		}
		if !hasValue {
			value, rest = rest[0], rest[1:]
		}

		switch {
		case isListed("--file --project-name --profile --env-file --project-directory --ansi --progress --parallel", name):
			moved = append(moved, name+"="+value)
		case isListed("--context --ssh --socket", name):
			kept = append(kept, name+"="+value)
		default:
			return arguments
		}
	}

	if len(moved) == 0 || len(rest) == 0 {
		return arguments
	}
	return slices.Concat(kept, rest[:1], moved, rest[1:])
}

// addComposeFlags adds the global flags of Docker Compose that select no project. Only scripts need them, so the help omits them.
func addComposeFlags(root *cobra.Command, a *client.App) {
	setANSI := func(when string) error {
		if !isListed("never always auto", when) {
			return errors.New("expected never, always or auto")
		}
		a.ANSI = when
		return nil
	}

	set := pflag.NewFlagSet("compose", pflag.ContinueOnError)
	set.Func("ansi", "when to use colours and to redraw lines", setANSI)
	set.BoolFunc("no-ansi", "like --ansi never", func(string) error { return setANSI("never") })
	set.Bool("compatibility", false, "apply the limits under deploy, which is the default")
	set.VisitAll(func(f *pflag.Flag) { f.Hidden = true })

	for _, command := range root.Commands() {
		if command.GroupID == composeGroup || command.Name() == "version" {
			command.Flags().AddFlagSet(set)
		}
	}
}

func isListed(list, word string) bool { return slices.Contains(strings.Fields(list), word) }

// otherComposeCommands answers the commands of Docker Compose that Colloid lacks.
var otherComposeCommands = map[string]string{
	"attach":  "Read a service's output with `colloid logs -f`, or open a shell with `colloid exec`.",
	"bridge":  "There is no equivalent. `colloid convert` prints a project in Colloid's own format.",
	"commit":  "There is no equivalent. Build an image with `colloid build`.",
	"compose": "Leave out the word compose, as in `colloid up -d`.",
	"create":  "Use `colloid up --no-start`.",
	"export":  "Copy files with `colloid cp`, or a whole volume with `colloid volumes export`.",
	"pause":   "There is no equivalent. Use `colloid stop`, or take a consistent copy with `colloid volumes snapshot`.",
	"port":    "`colloid ps` shows the published ports.",
	"publish": "There is no equivalent.",
	"push":    "`colloid build` sends images to the cluster, which needs no registry. To push to a registry, use Docker.",
	"rm":      "`colloid down SERVICE` discards a service's containers, and `colloid delete SERVICE` removes the service.",
	"unpause": "There is no equivalent. Start a stopped service with `colloid start`.",
	"wait":    "`colloid up --wait` waits for jobs, and `colloid run` returns the exit status of a command.",
	"watch":   "There is no equivalent. After a change, run `colloid up -d --build`.",
}

const graceIsInFile = "The time that a container gets to stop is part of the service. Set stop_grace_period in the Compose file."

// refusedComposeFlags says why Colloid lacks some flags of Docker Compose. A row without commands applies to all of them.
var refusedComposeFlags = []struct{ commands, flags, reason string }{
	{"up down stop restart", "-t", graceIsInFile},
	{"up", "--abort-on-container-exit --abort-on-container-failure --exit-code-from",
		"Services outlive this command. For the exit status of one service, use `colloid run`."},
	{"up", "--no-attach --attach-dependencies --menu", "Use `colloid up -d`, and then `colloid logs -f` with the services."},
	{"up", "--no-recreate", "A deploy always brings the services in line with the file. To only start them, use `colloid start`."},
	{"up", "-w --watch", otherComposeCommands["watch"]},
	{"up run", "-q --quiet --quiet-build --quiet-pull", "Progress goes to standard error. For a quiet build, first run `colloid build -q`."},
	{"down", "--rmi", "The hosts remove unused images by themselves. To remove them now, use `colloid images prune`."},
	{"ps", "--no-trunc --orphans", "Output that does not go to a terminal is never shortened, and has all services of the project."},
	{"ls stats", "--format --filter --no-trunc", "The fields differ from Docker's. Use -o json, and filter the result."},
	{"stats", "-a --all", "A stopped container uses no resources. List stopped services with `colloid ps -a`."},
	{"exec run", "-d --detach", "The command ends with its connection. For work in the background, add a service to the Compose file."},
	{"exec", "--privileged", "No container is privileged. To become the container's root, use -u root."},
	{"run", "-p --publish -P --service-ports --use-aliases",
		"A one-off container receives no traffic. Use `colloid port-forward`. To select a project, put -p before run."},
	{"run", "-v --volume", "The container runs on a host, which lacks this machine's files. Use standard input and output, or `colloid cp`."},
	{"run", "--name -l --label", "A one-off container has a generated name and no labels."},
	{"run", "--cap-add --cap-drop --env-from-file", "Set this in the Compose file, or in a second file that you add with -f."},
	{"kill", "--remove-orphans", "Only `colloid up` and `colloid down` delete services."},
	{"cp", "--all", "A copy into a service goes to all of its containers, but never to those of `colloid run`."},
	{"pull", "--policy", "This command always looks up the tags. `colloid up` looks up the missing ones."},
	{"build", "--push", otherComposeCommands["push"]},
	{"build", "--check --print --provenance --sbom -m --memory --force-rm --compress",
		"Not all builders have this option. Build the image yourself, and send it with `colloid images push`."},
	{"config", "--resolve-image-digests --lock-image-digests --hash", "The cluster keeps the digests. `colloid get` shows them."},
	{"config", "--no-interpolate --no-normalize --no-consistency --no-path-resolution --no-env-resolution --variables --environment --models",
		"This command prints the project only as it would be deployed."},
	{"", "--dry-run", "To preview a deploy, use `colloid up --dry-run`."},
	{"", "--progress", "Output that does not go to a terminal is always plain. On a terminal, use --ansi never."},
	{"", "--parallel", "Each host decides how much it does at a time."},
	{"", "--all-resources", "Leave it out. Unused volumes are never created."},
}

// refuseComposeFlag returns the reason for a parse error that a habit from Docker Compose has caused, or nil.
func refuseComposeFlag(command *cobra.Command, err error) error {
	if command.GroupID != composeGroup {
		return nil
	}

	if invalid, ok := errors.AsType[*pflag.InvalidValueError](err); ok && invalid.GetFlag().Name == "timeout" {
		if _, err := strconv.Atoi(invalid.GetValue()); err == nil {
			return exit.Errorf(exit.Usage, "--timeout limits how long this command waits, and needs a unit\n  %s", graceIsInFile)
		}
	}

	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return nil
	}

	typed := "--" + unknown.GetSpecifiedName()
	if unknown.GetSpecifiedShortnames() != "" {
		typed = typed[1:]
	}
	for _, row := range refusedComposeFlags {
		if (row.commands == "" || isListed(row.commands, command.Name())) && isListed(row.flags, typed) {
			return exit.Errorf(exit.Usage, "%s does not support %s\n  %s", command.Name(), typed, row.reason)
		}
	}
	return nil
}
