package cli_test

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/cli"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// below returns the visible commands at every level below parent.
func below(parent *cobra.Command) (all []*cobra.Command) {
	for _, command := range parent.Commands() {
		if command.IsAvailableCommand() {
			all = append(all, command)
			all = append(all, below(command)...)
		}
	}
	return all
}

func TestTopLevelStaysSmall(t *testing.T) {
	top := slices.DeleteFunc(below(cli.Commands()), func(c *cobra.Command) bool { return c.Parent().HasParent() })
	if len(top) > 45 {
		t.Errorf("%d commands at the top level: put new ones below a noun", len(top))
	}
}

func TestOneSpellingForOneMeaning(t *testing.T) {
	shorthands := map[string]string{"p": "project-name", "o": "output", "y": "yes"}
	types := map[string]string{"wait": "bool", "follow": "bool", "timeout": "duration"}

	for _, command := range below(cli.Commands()) {
		if name := command.Name(); name == "list" || name == "remove" {
			t.Errorf("%s: use ls or rm", command.CommandPath())
		}

		command.Flags().VisitAll(func(f *pflag.Flag) {
			if want, ok := shorthands[f.Shorthand]; ok && f.Name != want {
				t.Errorf("%s: -%s means --%s elsewhere", command.CommandPath(), f.Shorthand, want)
			}
			if want, ok := types[f.Name]; ok && f.Value.Type() != want {
				t.Errorf("%s: --%s is a %s elsewhere", command.CommandPath(), f.Name, want)
			}
			if f.Name == "timeout" && !strings.Contains(f.Usage, "0 for no limit") {
				t.Errorf("%s: --timeout 0 means no limit elsewhere", command.CommandPath())
			}
		})
	}
}

func TestWordsOfOtherToolsSuggestOurs(t *testing.T) {
	for typed, want := range map[string]string{
		"deploy": "up", "destroy": "delete", "nodes": "cells", "inspect web": "get", "drain one": "cells drain",
		"login": "images login", "netcheck": "network check",
	} {
		clitest.Run("", nil, strings.Fields(typed)...).ExpectError(t, exit.Usage, "did you mean `colloid "+want+"`")
	}

	root := cli.Commands()
	for _, line := range cli.Synonyms {
		if word := unknownWord(root, strings.Fields(line)); word != "" {
			t.Errorf("colloid %s: %s is unknown", line, word)
		}
	}
}

// unknownWord returns the first word of a command line that should name a command or a flag but does not, or "".
func unknownWord(root *cobra.Command, words []string) string {
	command, rest, _ := root.Find(words)
	if command.HasSubCommands() && len(rest) > 0 && !strings.HasPrefix(rest[0], "-") {
		return rest[0]
	}

	command.InitDefaultHelpFlag()
	for _, word := range rest {
		if name, isFlag := strings.CutPrefix(word, "--"); isFlag && name != "" && command.Flag(name) == nil {
			return word
		}
	}

	return ""
}

func TestBesideAComposeFile(t *testing.T) {
	d := clitest.New(t)
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{
		"compose.yaml":          "name: shop\nservices: {web: {image: example.org/web:1}}",
		"compose.override.yaml": "services: {web: {scale: 2}}",
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	d.Run("", "apply").Expect(t, 0, "shop-web created\n")
	d.Status.Workloads = []api.WorkloadStatus{{Key: "spread.shop-web", Project: "shop", Replicas: 2}}
	for line, want := range map[string]string{"get web": "replicas 2", "ps web": "shop-web/1", "convert": "shop-web"} {
		if r := d.Run("", strings.Fields(line)...); !strings.Contains(r.Output, want) {
			t.Errorf("%s: output %q, errors %q", line, r.Output, r.Errors)
		}
	}
	d.Run("", "restart", "web", "--wait=false").Expect(t, 0, "shop-web restarting\n")
	d.Run("", "exec", "web/0", "--", "true").ExpectError(t, exit.Failed, "shop-web/0 has no instance")

	// An unset shell variable must not delete the project, and the file's services win over other workloads.
	d.Run("", "delete").ExpectError(t, exit.Usage, "-p PROJECT")
	d.Status.Workloads = append(d.Status.Workloads, api.WorkloadStatus{Key: d.Hold(clitest.Web2)})
	d.Run("", "delete", "web").Expect(t, 0, "shop-web deleted\n")
}
