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

func TestDaemonFlagsHaveTheirOwnHelpTopic(t *testing.T) {
	root := runCommand("", nil, "--help").output
	topic := runCommand("", nil, "help", "daemon-flags").output

	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	host.RegisterCellFlags(new(client.CellFlags), flags)
	flags.VisitAll(func(flag *pflag.Flag) {
		name := "--" + flag.Name + " "
		if !strings.Contains(topic, name) || strings.Contains(root, name) {
			t.Errorf("--%s must be in the topic, and not in the root help", flag.Name)
		}
	})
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
