package instances

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/edits"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

// KillCommand returns `colloid kill`. stop is `colloid stop`.
func KillCommand(a *client.App, check LocalFileCheck, stop func(context.Context, *client.App, []string) error) *cobra.Command {
	var typed string
	command := &cobra.Command{
		Use:   "kill [-s SIGNAL] [SERVICE...]",
		Short: "Send a signal to containers",
		Long: `Sends a signal to the main process of each running container of the services, or of the whole project. Host policy
must allow this, as for "colloid exec".

The signals KILL and TERM make the command a "colloid stop", because the cluster would restart a container that was
killed. KILL gives the containers no time to save their data.`,
		Example:           "  colloid kill -s HUP proxy",
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, services []string) error {
			if IsKill(typed) {
				a.Grace = workload.GraceOf(0)
			}
			if IsKill(typed) || isSignal(typed, "TERM", 15) {
				return stop(command.Context(), a, services)
			}

			signal, err := parseSignal(typed)
			if err != nil {
				return err
			}

			var replicas []client.Replica
			var unsent error
			err = a.With(func(s *client.Session) error {
				replicas, err = startedReplicas(s, services)

				var keys []string
				for _, r := range replicas {
					keys = append(keys, r.Key)
					check(s, []string{r.Key}, nil)
				}

				unsent = edits.Send(command.Context(), s, keys)
				return err
			})
			if err != nil {
				return err
			}
			return edits.After(a, unsent, sendSignal(command.Context(), a, replicas, signal))
		},
	}

	command.Flags().StringVarP(&typed, "signal", "s", "KILL", "name or number of the `SIGNAL`")
	return a.InProject(command)
}

// isSignal reports whether a text such as SIGHUP, hup or 1 means a signal.
func isSignal(text, name string, number int) bool {
	return strings.TrimPrefix(strings.ToUpper(text), "SIG") == name || text == strconv.Itoa(number)
}

// IsKill reports whether a text means the signal KILL.
func IsKill(text string) bool { return isSignal(text, "KILL", 9) }

// parseSignal returns the key in attach.Signals for a text.
func parseSignal(text string) (string, error) {
	for name, number := range attach.Signals {
		if isSignal(text, name, number) {
			return name, nil
		}
	}

	return "", exit.Errorf(exit.Usage, "kill cannot send the signal %.20q\n  Use KILL, TERM, or one of %s.",
		text, strings.Join(slices.Sorted(maps.Keys(attach.Signals)), ", "))
}

// startedReplicas returns the replicas of some services that may have a process. There is at least one.
func startedReplicas(s *client.Session, services []string) (all []client.Replica, err error) {
	status, err := s.Status()
	if err != nil {
		return nil, err
	}

	selected, err := selectReplicas(s, status, services)
	if err != nil {
		return nil, err
	}
	for _, r := range selected {
		isRepeated := slices.ContainsFunc(all, func(other client.Replica) bool { return other.Name() == r.Name() })
		if r.Info.ExitCode == nil && !isRepeated {
			all = append(all, r)
		}
	}

	if len(all) == 0 {
		return nil, exit.Errorf(exit.Failed, "no container is running")
	}
	return all, nil
}

// selectReplicas returns the instances of some containers, services and projects or, without names, of the selected project.
func selectReplicas(s *client.Session, status *api.Status, names []string) (all []client.Replica, err error) {
	var others []string
	for _, name := range names {
		c, err := s.FindContainer(name, client.ProjectFirst)
		if err != nil {
			return nil, err
		}
		if c == nil {
			others = append(others, name)
			continue
		}

		all = append(all, slices.DeleteFunc(client.Replicas(status, c.Key), func(r client.Replica) bool { return r.Info.Slot != c.Index })...)
	}
	if len(names) > 0 && len(others) == 0 {
		return all, nil
	}

	keys, err := s.Select(others)
	if err != nil {
		return nil, err
	}
	if len(names) == 0 {
		project, _ := s.App.LocalProject() // Select has found it
		s.App.Announce(project.Name)
	}

	for _, key := range keys {
		if len(names) > 0 || s.App.IsEnabled(key) {
			all = append(all, client.Replicas(status, key)...)
		}
	}
	return all, nil
}

// sendSignal goes on after a failure, so that one unreachable host does not keep the others from reloading.
func sendSignal(ctx context.Context, a *client.App, replicas []client.Replica, signal string) (failure error) {
	for _, r := range replicas {
		if _, err := runBuiltIn(ctx, a, r.Reference(), &attach.Request{Arguments: []string{attach.CommandSignal, signal}}, nil); err != nil {
			failure = exit.Silent(exit.Report(a.Errors, err))
			continue
		}

		a.Data("%s signalled", r.Name())
		a.Result.Add(client.KindWorkload, r.Name(), "signalled")
	}
	return failure
}
