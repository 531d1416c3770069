package cli_test

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/cli"
	"colloid.net/cli/client"
)

var rewriteReference = flag.Bool("rewrite", false, "regenerate the CLI reference and the transcripts")

const referenceDirectory = "../docs/reference/"

func TestReferenceIsCurrent(t *testing.T) {
	described := describeJSON(t, cli.Commands())
	for name, want := range map[string]string{
		"cli.md":             renderReference(cli.Commands()),
		"docker-commands.md": renderDockerCommands(),
		"json.md":            described.page(),
		"cli.schema.json":    described.schemaText(t),
		"refusals.md":        renderRefusals(t, cli.Commands()),
		"sources.md":         renderSources(t, cli.Commands()),
	} {
		path := referenceDirectory + name
		if *rewriteReference {
			if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
				t.Fatal(err)
			}
		}

		got, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if string(got) != want {
			t.Errorf("%s differs from the commands; run make docs", path)
		}
	}
}

// renderReference returns the help of all visible commands as one Markdown page.
func renderReference(root *cobra.Command) string {
	var index []string
	var page strings.Builder
	block := func(language, text string) {
		if text != "" {
			fmt.Fprintf(&page, "\n```%s\n%s\n```\n", language, strings.TrimRight(text, "\n"))
		}
	}

	shared := sharedFlags(root)
	page.WriteString("\n## Shared flags\n\nEach command names those of these flags that it takes.\n")
	block("text", client.FlagUsages(shared))

	var render func(*cobra.Command)
	render = func(command *cobra.Command) {
		if command.Hidden {
			return
		}

		path := command.CommandPath()
		if command.IsAdditionalHelpTopicCommand() {
			path = "colloid help " + command.Name()
		}
		if command.Parent() == root {
			index = append(index, fmt.Sprintf("[%s](#%s)", command.Name(), strings.ReplaceAll(path, " ", "-")))
		}

		fmt.Fprintf(&page, "\n## %s\n\n%s.\n", path, command.Short)
		var help []string
		if command.Runnable() {
			help = append(help, "Usage: "+command.UseLine())
		}
		if command.Long != "" {
			help = append(help, command.Long)
		}

		own, sharedNames := divideFlags(command, shared)
		if own.HasFlags() {
			help = append(help, "Flags:\n"+strings.TrimRight(client.FlagUsages(own), "\n"))
		}
		if len(sharedNames) > 0 {
			help = append(help, "Shared flags: "+strings.Join(sharedNames, " "))
		}

		block("text", strings.Join(help, "\n\n"))
		block("sh", strings.TrimPrefix(strings.ReplaceAll(command.Example, "\n  ", "\n"), "  "))
		for _, sub := range command.Commands() {
			render(sub)
		}
	}

	render(root)
	return "# Command line\n\nThis page is generated from the command help by `make docs`. Do not edit it.\n\n" +
		strings.Join(index, " ·\n") + "\n" + page.String()
}

// helpOf returns all that the help says about a flag.
func helpOf(f *pflag.Flag) [4]string {
	return [4]string{f.Name, f.Shorthand, f.Usage, f.DefValue}
}

// sharedFlags returns the flags that at least three commands define alike. Of two such flags with one name, it has the more common.
func sharedFlags(root *cobra.Command) *pflag.FlagSet {
	uses := map[[4]string]int{}
	commonest := map[string]*pflag.Flag{}

	var count func(*cobra.Command)
	count = func(command *cobra.Command) {
		if command.Hidden {
			return
		}

		command.LocalFlags().VisitAll(func(f *pflag.Flag) {
			uses[helpOf(f)]++
			if other := commonest[f.Name]; other == nil || uses[helpOf(f)] > uses[helpOf(other)] {
				commonest[f.Name] = f
			}
		})
		for _, sub := range command.Commands() {
			count(sub)
		}
	}
	count(root)

	shared := pflag.NewFlagSet("", pflag.ContinueOnError)
	for _, name := range slices.Sorted(maps.Keys(commonest)) {
		f := commonest[name]
		if !f.Hidden && uses[helpOf(f)] >= 3 && shared.ShorthandLookup(f.Shorthand) == nil {
			shared.AddFlag(f)
		}
	}
	return shared
}

// divideFlags returns the visible flags of a command that are its own, and the names of the shared ones.
func divideFlags(command *cobra.Command, shared *pflag.FlagSet) (own *pflag.FlagSet, sharedNames []string) {
	own = pflag.NewFlagSet("", pflag.ContinueOnError)
	command.LocalFlags().VisitAll(func(f *pflag.Flag) {
		switch other := shared.Lookup(f.Name); {
		case f.Hidden:
		case other != nil && helpOf(other) == helpOf(f):
			sharedNames = append(sharedNames, "--"+f.Name)
		default:
			own.AddFlag(f)
		}
	})
	return own, sharedNames
}
