package cli

import (
	"fmt"
	"strings"

	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// completeFirst completes only the first argument, with the names derived from the current status.
func (a *app) completeFirst(names func(*api.Status) []string) cobra.CompletionFunc {
	return func(_ *cobra.Command, arguments []string, prefix string) ([]cobra.Completion, cobra.ShellCompDirective) {
		if len(arguments) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		var found []cobra.Completion
		err := a.with(func(s *session) error {
			status, err := s.status(false)
			if err != nil {
				return err
			}
			for _, name := range names(status) {
				if strings.HasPrefix(name, prefix) && printable(name) == name {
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

// cellNames returns cell IDs, because host names may not be unique.
func cellNames(status *api.Status) (names []string) {
	for i := range status.Cells {
		names = append(names, status.Cells[i].ID)
	}
	return names
}

// workloadNames returns the keys of all workloads.
func workloadNames(status *api.Status) (names []string) {
	for i := range status.Workloads {
		names = append(names, status.Workloads[i].Key)
	}
	return names
}

// replicaNames returns KEY/INDEX for every replica.
func replicaNames(status *api.Status) (names []string) {
	for i := range status.Workloads {
		w := &status.Workloads[i]
		for number := range w.Instances {
			names = append(names, fmt.Sprintf("%s/%d", w.Key, number))
		}
	}
	return names
}

func workloadAndReplicaNames(status *api.Status) []string {
	return append(workloadNames(status), replicaNames(status)...)
}
