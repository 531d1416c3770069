package client

import (
	"regexp"
	"strings"

	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// choicesAnnotation holds the values that a shell offers for a flag.
const choicesAnnotation = "choices"

// CompleteFlag makes a shell offer choices for a flag's value, and no files.
func CompleteFlag(command *cobra.Command, name string, choices ...string) {
	_ = command.Flags().SetAnnotation(name, choicesAnnotation, choices) // the flag exists
}

// RegisterChoices hands the choices of a command, and of those below it, to cobra. Only a request for completions should call it,
// because cobra keeps the flags, and with them all state of the run, until the process ends.
func RegisterChoices(command *cobra.Command) {
	command.Flags().VisitAll(func(flag *pflag.Flag) {
		if choices, isAnnotated := flag.Annotations[choicesAnnotation]; isAnnotated {
			// Registering fails for a flag that two commands share, which then has its choices already.
			_ = command.RegisterFlagCompletionFunc(flag.Name, cobra.FixedCompletions(choices, cobra.ShellCompDirectiveNoFileComp))
		}
	})

	for _, sub := range command.Commands() {
		RegisterChoices(sub)
	}
}

// CompleteFirst completes only the first argument, with the names derived from the current status.
func (a *App) CompleteFirst(names func(*api.Status) []string) cobra.CompletionFunc {
	return func(_ *cobra.Command, arguments []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
		if len(arguments) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}

		var found []cobra.Completion
		err := a.With(func(s *Session) error {
			status, err := s.Status()
			if err != nil {
				return err
			}

			for _, name := range names(status) {
				if completes(prefix, name) {
					found = append(found, name)
				}
			}

			return nil
		})
		if err != nil {
			return nil, cobra.ShellCompDirectiveError
		}

		return found, cobra.ShellCompDirectiveNoFileComp
	}
}

// completionPattern matches the names that are safe to hand to a shell, which may expand them. Names come from a cell.
var completionPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_./-]*$`)

func completes(prefix, name string) bool {
	return strings.HasPrefix(name, prefix) && completionPattern.MatchString(name)
}

// CellNames returns cell IDs, because host names may not be unique.
func CellNames(status *api.Status) (names []string) {
	for i := range status.Cells {
		names = append(names, status.Cells[i].ID)
	}
	return names
}

// WorkloadNames returns the names of all workloads.
func WorkloadNames(status *api.Status) (names []string) {
	for i := range status.Workloads {
		names = append(names, NameOf(status.Workloads[i].Key))
	}
	return names
}

// ReplicaNames returns the names of all replicas that have an instance.
func ReplicaNames(status *api.Status) (names []string) {
	for _, w := range status.Workloads {
		for _, r := range onePerName(Replicas(status, w.Key)) {
			names = append(names, r.Name())
		}
	}
	return names
}

// WorkloadAndReplicaNames returns the names of all workloads and their replicas, for shell completion.
func WorkloadAndReplicaNames(status *api.Status) []string {
	return append(WorkloadNames(status), ReplicaNames(status)...)
}

// CompleteKeys provides shell completion for workload names.
func (a *App) CompleteKeys(_ *cobra.Command, _ []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
	var found []cobra.Completion
	err := a.With(func(s *Session) error {
		for _, kind := range WorkloadKinds {
			keys, err := s.List(string(kind) + ".")
			if err != nil {
				return err
			}

			for _, key := range keys {
				if name := NameOf(key); completes(prefix, name) {
					found = append(found, name)
				}
			}
		}

		return nil
	})
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}

	return found, cobra.ShellCompDirectiveNoFileComp
}
