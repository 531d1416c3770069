package cli_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
)

const refusalsIntroduction = `# Refusals

This page is generated from the kinds in the source code by ~make docs~. Do not edit it.

A command that would lose data, leave it stale, open a port or run unexpected code refuses before any change. Each refusal prints
its cause and its remedy. Those that nothing lifts come first. If there is none, a terminal asks about each of the others, and the default is no.

In a script, add the ~--accept KIND=OBJECT~ that the refusal prints. It lifts only that refusal. ~--accept KIND~ lifts all refusals of
a kind, unless the table says that the object is required. Repeat the flag, or separate its values with commas. Neither ~--force~ nor ~--yes~
lifts any of these refusals.

Some questions offer a step that removes the cause, such as a rule for the firewall. Only a yes on a terminal takes that step, and ~--accept~ never does.

| ~--accept~ | Commands | Why the command refuses | If you accept |
|---|---|---|---|
`

// renderRefusals returns the page that lists the kinds of refusals.
func renderRefusals(t *testing.T, root *cobra.Command) string {
	commands := map[accept.Kind][]string{}
	var visit func(*cobra.Command)
	visit = func(command *cobra.Command) {
		if command.Hidden {
			return
		}

		for _, kind := range client.AcceptedKinds(command) {
			commands[kind] = append(commands[kind], "`"+strings.TrimPrefix(command.CommandPath(), "colloid ")+"`")
		}
		for _, sub := range command.Commands() {
			visit(sub)
		}
	}
	visit(root)

	kinds := slices.Sorted(maps.Keys(accept.Rules))
	if registered := slices.Sorted(maps.Keys(commands)); !slices.Equal(kinds, registered) {
		t.Errorf("accept.Rules describes %q, but the commands register %q", kinds, registered)
	}

	var page strings.Builder
	page.WriteString(strings.ReplaceAll(refusalsIntroduction, "~", "`"))
	for _, kind := range kinds {
		rule := kind.Rule()
		flag := "`" + accept.Choice{Kind: kind, Object: rule.Object}.String() + "`"
		if rule.NeedsObject {
			flag += " (the object is required)"
		}
		fmt.Fprintf(&page, "| %s | %s | %s | %s |\n", flag, strings.Join(commands[kind], ", "), rule.Refuses, rule.Accepts)
	}
	return page.String()
}
