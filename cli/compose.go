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
	"colloid.net/cli/docker/commands"
	"colloid.net/cli/exit"
)

// meansCompose reports whether a command means what it means in Docker Compose.
func meansCompose(command *cobra.Command) bool {
	return command.Parent() == command.Root() && commands.Find("compose "+command.Name()).IsInColloid()
}

// leadingShorthands has the meanings of -f and -p before a command. After it, `logs -f` follows and `run -p` publishes a port.
var leadingShorthands = map[string]string{"-f": "--file", "-p": "--project-name"}

// spellOutLeadingFlags moves Compose's global flags behind the name of the command, in their long form. The command then
// accepts or refuses them like its other flags.
func spellOutLeadingFlags(arguments []string) []string {
	var kept, moved []string
	rest, isChanged := arguments, false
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
		case name == "--parallel": // it changes nothing, and after some commands it is another flag
			isChanged = true
		case isListed("--file --project-name --profile --env-file --project-directory --ansi --progress", name):
			moved = append(moved, name+"="+value)
		case isListed("--context --ssh --socket", name):
			kept = append(kept, name+"="+value)
		default:
			return arguments
		}
	}

	if (len(moved) == 0 && !isChanged) || len(rest) == 0 {
		return arguments
	}
	return slices.Concat(kept, rest[:1], moved, rest[1:])
}

// spellOutGrace turns Compose's --timeout, which has no unit, into --grace. With a unit, the flag limits how long a command waits.
// So does `colloid stop --timeout 0`, which must not come to mean a kill.
func spellOutGrace(root *cobra.Command, arguments []string, dialect client.Dialect) []string {
	if command, _, _ := root.Find(arguments); command == nil || command.Flags().Lookup("grace") == nil {
		return arguments
	}

	spelled := slices.Clone(arguments)
	for i, word := range arguments {
		name, value, hasValue := strings.Cut(word, "=")
		if !hasValue && i+1 < len(arguments) {
			value = arguments[i+1]
		}

		seconds, err := strconv.Atoi(value)
		meansNoLimit := seconds == 0 && dialect == client.DialectColloid
		if name == "--timeout" && err == nil && !meansNoLimit {
			spelled[i] = strings.Replace(word, name, "--grace", 1)
		}
	}
	return spelled
}

// addComposeFlags adds the flags of Docker Compose that concern only its output, or that change nothing here. Only scripts need them,
// so the help omits them.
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
	set.VisitAll(func(f *pflag.Flag) { f.Hidden = true })

	for _, command := range root.Commands() {
		if meansCompose(command) || command.Name() == "version" {
			command.Flags().AddFlagSet(set)
			addAcceptedFlags(command, commands.Find("compose "+command.Name()))
			addAcceptedFlags(command, commands.Find("compose"))
		}
	}
}

// addAcceptedFlags gives a command those flags of a row of the table that change nothing, unless it has their names.
func addAcceptedFlags(command *cobra.Command, row *commands.Command) {
	set := command.Flags()
	for _, group := range row.Flags {
		if group.Treatment != commands.Accepted {
			continue
		}

		for _, f := range group.Each() {
			if set.Lookup(f.Name) != nil {
				continue
			}

			if f.TakesValue {
				set.StringP(f.Name, f.Shorthand, "", f.Note)
			} else {
				set.BoolP(f.Name, f.Shorthand, false, f.Note)
			}
			set.Lookup(f.Name).Hidden = true
		}
	}
}

func isListed(list, word string) bool { return slices.Contains(strings.Fields(list), word) }

// equivalentOf returns what to do in place of a command of Docker Compose that the CLI lacks, or "" for any other word.
func equivalentOf(word string) string {
	if word == "compose" {
		return "Leave out the word compose, as in `colloid up -d`."
	}
	if c := commands.Find("compose " + word); c != nil {
		return cmp.Or(c.InColloid, c.Note)
	}
	return ""
}

// refuseComposeFlag returns the reason for a parse error that a habit from Docker Compose has caused, or nil.
func refuseComposeFlag(command *cobra.Command, err error) error {
	unknown, isUnknown := errors.AsType[*pflag.NotExistError](err)
	if !isUnknown || !meansCompose(command) {
		return nil
	}

	typed := "--" + unknown.GetSpecifiedName()
	if unknown.GetSpecifiedShortnames() != "" {
		typed = typed[1:]
	}

	for _, f := range commands.Find("compose " + command.Name()).EachFlag() {
		if typed != "--"+f.Name && typed != "-"+f.Shorthand {
			continue
		}

		remedy := f.Note
		if f.Treatment != commands.Refused {
			remedy = "Use it with `docker compose`."
		}
		return exit.Errorf(exit.Usage, "%s does not support %s\n  %s", command.Name(), typed, remedy)
	}
	return nil
}
