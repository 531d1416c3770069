package cli

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
)

// noSubcommand is the argument check of a command that has subcommands and takes no arguments itself.
func noSubcommand(command *cobra.Command, arguments []string) error {
	if len(arguments) == 0 {
		return nil
	}
	if answer := equivalentOf(arguments[0]); answer != "" && !command.HasParent() {
		return exit.Errorf(exit.Usage, "Colloid has no command %s\n  %s", arguments[0], answer)
	}
	return fmt.Errorf("unknown command %q for %q%s", arguments[0], command.CommandPath(),
		client.DidYouMean(suggestCommands(command, arguments[0])))
}

// Synonyms maps the words of Docker, Compose, kubectl and others to the commands that do the same here.
var Synonyms = map[string]string{
	"container":  "ps",
	"containers": "ps",
	"cordon":     "cells drain",
	"deploy":     "up",
	"describe":   "explain",
	"destroy":    "delete",
	"diff":       "up --dry-run",
	"hosts":      "cells",
	"info":       "status",
	"inspect":    "get",
	"join":       "connect",
	"machines":   "cells",
	"netcheck":   "network check",
	"node":       "cells",
	"nodes":      "cells",
	"pods":       "ps",
	"registry":   "images login",
	"remove":     "delete",
	"rollout":    "releases",
	"rmi":        "images rm",
	"history":    "releases",
	"undo":       "rollback",
	"services":   "ps",
	"shell":      "exec",
	"stack":      "up",
	"swarm":      "init",
	"update":     "up",
}

// suggestCommands returns what the operator may have meant by a word that is no subcommand of parent: a synonym, else
// the nearest commands of that name further down, else similar names.
func suggestCommands(parent *cobra.Command, word string) []string {
	if synonym, ok := Synonyms[word]; ok && !parent.HasParent() {
		return []string{"`" + cmdline.Format("colloid %s", strings.Fields(synonym)) + "`"}
	}

	for level := parent.Commands(); len(level) > 0; {
		var found []string
		var next []*cobra.Command
		for _, command := range level {
			if command.Name() == word || command.HasAlias(word) {
				found = append(found, "`"+command.CommandPath()+"`")
			}
			next = append(next, command.Commands()...)
		}
		if len(found) > 0 {
			return found
		}
		level = next
	}

	parent.SuggestionsMinimumDistance = min(2, len(word)/2)
	return parent.SuggestionsFor(word)
}

// flagError explains a flag that did not parse. In "colloid aply -f FILE", the cause is the command's name.
func flagError(command *cobra.Command, err error) error {
	if unknown := noSubcommand(command, command.Flags().Args()); unknown != nil && command.HasSubCommands() {
		return unknown
	}

	if refusal := refuseComposeFlag(command, err); refusal != nil {
		return refusal
	}

	var names []string
	var typed string
	if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok && unknown.GetSpecifiedShortnames() == "" {
		typed = "--" + unknown.GetSpecifiedName()
		command.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, "--"+f.Name) })
	}

	return exit.Errorf(exit.Usage, "%w%s; see %s --help", err, client.Suggest(typed, names), command.CommandPath())
}
