package cli_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/cli"
	"colloid.net/cli/client"
	"colloid.net/cli/host"
	"colloid.net/test/clitest"
)

func TestDaemonFlagsHaveTheirOwnHelpTopic(t *testing.T) {
	root := clitest.Run("", nil, "--help").Output
	topic := clitest.Run("", nil, "help", "daemon-flags").Output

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
			if err := cli.CheckArguments(strings.Fields(line)); err != nil {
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

	check(cli.Commands())
}

func TestHelpShowsASwitchWithoutValues(t *testing.T) {
	for _, line := range []string{"up --help", "exec --help", "volumes --help", "help daemon-flags"} {
		if help := clitest.Run("", nil, strings.Fields(line)...).Output; !strings.Contains(help, " --") || strings.Contains(help, "true|false") {
			t.Errorf("%s:\n%s", line, help)
		}
	}
}

func TestHelpLeadsWithTheEverydayCommands(t *testing.T) {
	help := clitest.Run("", nil, "--help").Output
	firstScreen := strings.Join(strings.Split(help, "\n")[:24], "\n")
	for _, name := range []string{"up", "ps", "logs", "status", "rollback"} {
		if !strings.Contains(firstScreen, "\n  "+name+" ") {
			t.Errorf("the first screen lacks %s:\n%s", name, firstScreen)
		}
	}
}
