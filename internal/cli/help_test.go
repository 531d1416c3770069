package cli

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// Daemon flags appear in their own section, and only for commands that start a cell.
func TestHelpShowsTheFlagsOfTheDaemon(t *testing.T) {
	text, err := os.ReadFile("../../docs/commands.md")
	if err != nil {
		t.Fatal(err)
	}
	_, start, _ := strings.Cut(string(text), "### `colloid`\n")
	start, _, _ = strings.Cut(start, "\n### ")
	documented := regexp.MustCompile("(?m)^\\| `(--[a-z-]+) ").FindAllStringSubmatch(start, -1)
	if len(documented) < 9 {
		t.Fatalf("only %q are documented", documented)
	}
	for _, arguments := range [][]string{{"--help"}, {"connect", "--help"}} {
		own, daemon, split := strings.Cut(runCommand("", nil, arguments...).output, "\nDaemon Flags:\n")
		if !split || !strings.Contains(own, "\nFlags:\n") || !strings.Contains(own, "--help") {
			t.Errorf("%q: %q", arguments, own)
		}
		for _, flag := range documented {
			if !strings.Contains(daemon, flag[1]+" ") || strings.Contains(own, "  "+flag[1]+" ") {
				t.Errorf("%q: %s is not among the daemon flags:\n%s", arguments, flag[1], daemon)
			}
		}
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
		if !strings.Contains(command.Example, command.CommandPath()) {
			t.Errorf("%s: no example in its help", command.CommandPath())
		}
		for _, match := range invocation.FindAllStringSubmatch(command.Example, -1) {
			line, _, _ := strings.Cut(match[1], " #")
			if err := CheckArguments(strings.Fields(line)); err != nil {
				t.Errorf("%s: example %q: %v", command.CommandPath(), match[0], err)
			}
		}
		for _, sub := range command.Commands() {
			check(sub)
		}
	}
	check(rootCommand(&app{Environment: Environment{Variable: func(string) string { return "" }}}))
}
