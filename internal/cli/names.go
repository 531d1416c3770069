package cli

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/ipc/api"
)

// suggest returns " (did you mean X?)" for the candidates that resemble typed, or "". A Compose service's name
// suggests its workload.
func suggest(typed string, candidates []string) string {
	matcher := &cobra.Command{SuggestionsMinimumDistance: min(2, len(typed)-1)}
	for _, name := range candidates {
		candidate := &cobra.Command{Use: name, Run: func(*cobra.Command, []string) {}}
		if strings.HasSuffix(name, "-"+typed) {
			candidate.SuggestFor = []string{typed}
		}
		matcher.AddCommand(candidate)
	}
	return didYouMean(matcher.SuggestionsFor(typed))
}

func didYouMean(names []string) string {
	if names = slices.Compact(names); len(names) == 0 {
		return ""
	}
	return " (did you mean " + strings.Join(names[:min(3, len(names))], " or ") + "?)"
}

// noSubcommand is the argument check of a command that has subcommands and takes no arguments itself.
func noSubcommand(command *cobra.Command, arguments []string) error {
	if len(arguments) == 0 {
		return nil
	}
	command.SuggestionsMinimumDistance = min(2, len(arguments[0])/2)
	return fmt.Errorf("unknown command %q for %q%s", arguments[0], command.CommandPath(),
		didYouMean(command.SuggestionsFor(arguments[0])))
}

// flagError explains a flag that did not parse. In "colloid aply -f FILE", the cause is the command's name.
func flagError(command *cobra.Command, err error) error {
	if unknown := noSubcommand(command, command.Flags().Args()); unknown != nil && command.HasSubCommands() {
		return unknown
	}
	var names []string
	typed, unknown := strings.CutPrefix(err.Error(), "unknown flag: ")
	if unknown {
		command.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, "--"+f.Name) })
	}
	return fail(ExitUsage, "%w%s; see %s --help", err, suggest(typed, names), command.CommandPath())
}

// workloadKey is like fullKey, but accepts only existing workloads.
func (s *session) workloadKey(name string) (string, error) {
	key, err := s.fullKey(name)
	if err != nil {
		return "", err
	}
	keys, err := s.workloadKeys()
	if err == nil && !slices.Contains(keys, key) {
		err = s.unknownWorkload(name)
	}
	return key, err
}

func (s *session) unknownWorkload(name string) error {
	names, _ := s.workloadKeys() // only for the suggestion
	for i, key := range names {
		if !strings.Contains(name, ".") {
			names[i] = nameOf(key)
		}
	}
	return fail(ExitError, "workload %s not found%s: see colloid status", name, suggest(name, names))
}

var cellIDPattern = regexp.MustCompile(`\b[0-9a-f]{16}\b`)

// withHostNames replaces the cell IDs in text with host names, where those are unambiguous.
func withHostNames(status *api.Status, text string) string {
	return cellIDPattern.ReplaceAllStringFunc(text, func(id string) string {
		name := hostOf(status, id)
		namesake := func(c api.CellInfo) bool { return c.Hostname == name && c.ID != id && c.State != "gone" }
		if name == shortID(id) || slices.ContainsFunc(status.Cells, namesake) {
			return id
		}
		return name
	})
}

// cellName returns a short name that identifies a cell in any command: its host name, or else an ID prefix.
func cellName(status *api.Status, id string) string {
	if name := withHostNames(status, id); name != id {
		return name
	}
	return shortID(id)
}
