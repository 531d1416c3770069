package cluster

import (
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

func labelCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:               "label CELL [NAME=VALUE | NAME-]...",
		ValidArgsFunction: a.CompleteFirst(client.CellNames),
		Short:             "Show or change the labels of a host",
		Long: `NAME=VALUE sets a label, and NAME- removes a label. The change overrides the host's --label flags and lasts across
restarts. It takes effect at once or, if the host is down, when the host returns. Instances move away if the host no
longer meets their constraints.`,
		Example: "  colloid cells label node2 zone=b disk-\n  colloid cells label node2",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(_ *cobra.Command, arguments []string) error {
			changes := map[string]string{}
			for _, argument := range arguments[1:] {
				name, value, _ := strings.Cut(argument, "=")
				if removed, ok := strings.CutSuffix(argument, "-"); ok && name == argument {
					name = removed
				} else if value == "" {
					return exit.Errorf(exit.Usage, "invalid argument %q: expected NAME=VALUE, or NAME- to remove a label", argument)
				}

				if name == "hostname" && value != "" {
					return exit.Errorf(exit.Usage, "the label hostname is reserved for the name of the host\n  Choose another name.")
				}

				changes[name] = value
			}

			if format == client.FormatJSON && len(changes) > 0 {
				a.WantResult()
			}

			return a.With(func(s *client.Session) error { return label(a, s, arguments[0], changes, format) })
		},
	}

	format.Register(command, map[string]string{}, client.Result{})
	return command
}

func label(a *client.App, s *client.Session, name string, changes map[string]string, format client.OutputFormat) error {
	if len(changes) > 0 {
		return changeLabels(a, s, name, changes)
	}

	status, err := s.Status()
	if err != nil {
		return err
	}

	cell, err := client.FindCell(status.Cells, name)
	if err != nil {
		return err
	}

	if format == client.FormatJSON {
		labels := map[string]string{} // not null
		maps.Copy(labels, cell.Labels)
		return a.PrintJSON(labels)
	}

	for _, name := range slices.Sorted(maps.Keys(cell.Labels)) {
		a.Data("%s=%s", name, cell.Labels[name])
	}
	return nil
}

func changeLabels(a *client.App, s *client.Session, name string, changes map[string]string) error {
	id, err := s.ResolveCell(name)
	if err != nil {
		return err
	}
	if err := s.CheckCell(id, func(api.CellInfo) error { return nil }); err != nil {
		return err
	}
	if err := s.SetLabels(id, changes); err != nil {
		return err
	}

	status, _ := s.Status() // only for the name
	a.Data("%s labelled", client.WithHostNames(status, id))
	a.Result.Add(client.KindCell, id, "labelled")
	return recordLabels(a, id, changes)
}

// recordLabels repeats a change in the cluster file, if there is one, so that the host's replacement gets it too.
func recordLabels(a *client.App, cell string, changes map[string]string) error {
	f, path := a.ClusterFile()
	if f == nil || f.HostOf(cell) == nil {
		return nil
	}

	labels := f.HostOf(cell).Labels
	maps.Copy(labels, changes)
	maps.DeleteFunc(labels, func(_, value string) bool { return value == "" })
	if err := f.Write(path); err != nil {
		return exit.Errorf(exit.Failed, "record the labels in the cluster file: %w", err)
	}
	return nil
}
