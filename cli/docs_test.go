package cli_test

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"colloid.net/cli"
)

var rewriteReference = flag.Bool("rewrite", false, "regenerate the CLI reference and the transcripts")

const referenceDirectory = "../docs/reference/"

func TestReferenceIsCurrent(t *testing.T) {
	described := describeJSON(t, cli.Commands())
	for name, want := range map[string]string{
		"cli.md":          renderReference(cli.Commands()),
		"json.md":         described.page(),
		"cli.schema.json": described.schemaText(t),
		"refusals.md":     renderRefusals(t, cli.Commands()),
		"sources.md":      renderSources(t, cli.Commands()),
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

		if command.HasAvailableLocalFlags() {
			help = append(help, "Flags:\n"+command.LocalFlags().FlagUsages())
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
