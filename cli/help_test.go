package cli

import (
	"regexp"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/host"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Daemon flags appear in their own section, and only for commands that start a cell.
func TestHelpShowsTheFlagsOfTheDaemon(t *testing.T) {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	host.RegisterCellFlags(new(client.CellFlags), flags)
	for _, arguments := range [][]string{{"--help"}, {"connect", "--help"}} {
		own, daemon, split := strings.Cut(runCommand("", nil, arguments...).output, "\nDaemon Flags:\n")
		if !split || !strings.Contains(own, "\nFlags:\n") || !strings.Contains(own, "--help") {
			t.Errorf("%q: %q", arguments, own)
		}

		flags.VisitAll(func(flag *pflag.Flag) {
			name := "--" + flag.Name + " "
			if !flag.Hidden && !strings.Contains(daemon, name) || strings.Contains(own, "  "+name) {
				t.Errorf("%q: --%s is not among the daemon flags:\n%s", arguments, flag.Name, daemon)
			}
		})
	}

	if r := runCommand("", nil, "status", "--help"); strings.Contains(r.output, "Daemon Flags:") ||
		!strings.Contains(r.output, "\nFlags:\n") || !strings.Contains(r.output, "--metrics") {
		t.Errorf("%s", r.output)
	}
}

// Every command has an example that invokes it, and every colloid command line in an example parses.
func TestEveryCommandHasExample(t *testing.T) {
	invocation := regexp.MustCompile(`(?m)(?:^ *|\| |sudo )colloid( [^|<>\n]*)`)
	var check func(*cobra.Command)
	check = func(command *cobra.Command) {
		if command.Hidden || command.IsAdditionalHelpTopicCommand() {
			return
		}

		shown := false
		for _, match := range invocation.FindAllStringSubmatch(command.Example, -1) {
			line, _, _ := strings.Cut(match[1], " #")
			if err := CheckArguments(strings.Fields(line)); err != nil {
				t.Errorf("%s: example %q: %v", command.CommandPath(), match[0], err)
			}

			invoked, _, _ := command.Root().Find(strings.Fields(line))
			shown = shown || strings.HasPrefix(invoked.CommandPath(), command.CommandPath())
		}
		if !shown {
			t.Errorf("%s: no example in its help", command.CommandPath())
		}

		for _, sub := range command.Commands() {
			check(sub)
		}
	}

	check(rootCommand(&client.App{Environment: client.Environment{Variable: func(string) string { return "" }}}))
}
