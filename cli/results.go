package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
)

// streamingCommands have no -o json. They pass on bytes that have a format of their own, or run until they are stopped.
var streamingCommands = []string{
	"colloid connect", "colloid console", "colloid convert", "colloid cp", "colloid exec", "colloid logs", "colloid port-forward",
	"colloid run", "colloid cells profile", "colloid cluster audit export", "colloid cluster export", "colloid cluster metrics",
	"colloid network ingress ca", "colloid trust export", "colloid volumes export",
}

// firstArgument, as the name of an effect, stands for the command's first argument.
const firstArgument = ""

// effects has the object of each command that always does the same thing if it succeeds. The other commands record their
// objects as they go.
var effects = map[string]client.Object{
	"cells accept-loss":       {Kind: client.KindSetting, Name: "lost-state", Result: "accepted"},
	"cells approve":           {Kind: client.KindToken, Name: firstArgument, Result: "approved"},
	"cells leave":             {Kind: client.KindSetting, Name: "membership", Result: "ended"},
	"cells log-level":         {Kind: client.KindDaemon, Name: firstArgument, Result: "updated"},
	"cluster control add":     {Kind: client.KindSetting, Name: "control-plane", Result: "updated"},
	"cluster control backup":  {Kind: client.KindFile, Name: firstArgument, Result: "written"},
	"cluster control disable": {Kind: client.KindSetting, Name: "control-plane", Result: "disabled"},
	"cluster control init":    {Kind: client.KindSetting, Name: "control-plane", Result: "enabled"},
	"cluster control restore": {Kind: client.KindSetting, Name: "control-plane", Result: "restored"},
	"cluster control rm":      {Kind: client.KindSetting, Name: "control-plane", Result: "updated"},
	"cluster lock":            {Kind: client.KindSetting, Name: "join-window", Result: "closed"},
	"cluster policy add":      {Kind: client.KindDaemon, Name: firstArgument, Result: "configured"},
	"cluster policy rm":       {Kind: client.KindDaemon, Name: firstArgument, Result: "configured"},
	"cluster token rotate":    {Kind: client.KindSetting, Name: "join-tokens", Result: "replaced"},
	"cluster unlock":          {Kind: client.KindSetting, Name: "join-window", Result: "opened"},
	"cluster waive":           {Kind: client.KindSetting, Name: firstArgument, Result: "waived"},
	"context rm":              {Kind: client.KindContext, Name: firstArgument, Result: "deleted"},
	"images login":            {Kind: client.KindRegistry, Name: firstArgument, Result: "added"},
	"images logout":           {Kind: client.KindRegistry, Name: firstArgument, Result: "deleted"},
	"network ingress renew":   {Kind: client.KindSetting, Name: "certificates", Result: "renewing"},
	"trust add":               {Kind: client.KindOperator, Name: firstArgument, Result: "added"},
	"trust freeze":            {Kind: client.KindSetting, Name: "revisions", Result: "frozen"},
	"trust import":            {Kind: client.KindSetting, Name: "roster", Result: "updated"},
	"trust init":              {Kind: client.KindSetting, Name: "root-key", Result: "created"},
	"trust pin":               {Kind: client.KindSetting, Name: "root-key", Result: "pinned"},
	"trust recover":           {Kind: client.KindSetting, Name: "root-key", Result: "replaced"},
	"trust rm":                {Kind: client.KindOperator, Name: firstArgument, Result: "deleted"},
	"trust rotate-root":       {Kind: client.KindSetting, Name: "root-key", Result: "replaced"},
	"trust unfreeze":          {Kind: client.KindSetting, Name: "revisions", Result: "unfrozen"},
	"volumes scrub":           {Kind: client.KindVolume, Name: firstArgument, Result: "scrubbed"},
}

// recordEffect adds the entry of effects for a command that has succeeded, if it has one.
func recordEffect(a *client.App, command *cobra.Command, arguments []string) {
	effect, isListed := effects[strings.TrimPrefix(command.CommandPath(), "colloid ")]
	isDryRun, _ := command.Flags().GetBool("dry-run") // false for a command without the flag
	if !isListed || isDryRun {
		return
	}

	if effect.Name == firstArgument {
		effect.Name = arguments[0]
	}
	a.Result.Add(effect.Kind, effect.Name, effect.Result)
}

// addResults gives -o json to the commands below parent that have no document of their own. They print a [client.Result].
func addResults(a *client.App, parent *cobra.Command) {
	for _, command := range parent.Commands() {
		addResults(a, command)

		isAction := command.RunE != nil && !command.HasSubCommands() && !command.Hidden
		hasFormat := command.Flags().Lookup("output") != nil
		if !isAction || hasFormat || slices.Contains(streamingCommands, command.CommandPath()) {
			continue
		}

		var format client.OutputFormat
		format.Register(command, client.Result{})

		run := command.RunE
		command.RunE = func(command *cobra.Command, arguments []string) error {
			if format == client.FormatJSON {
				a.WantResult()
			}
			if err := run(command, arguments); err != nil {
				return err
			}

			recordEffect(a, command, arguments)
			return nil
		}
	}
}
