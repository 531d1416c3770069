package cluster

import (
	"encoding/json"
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
		Short:             "Show or change the labels of a cell",
		Long: `NAME=VALUE sets a label and NAME- removes one. A change takes precedence over the cell's --label flags, lasts
across restarts, and takes effect at once, or when the cell is back. Instances whose constraints no longer hold move away.`,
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
					return exit.Errorf(exit.Usage, "the label hostname is reserved for the name of the host; choose another name")
				}

				changes[name] = value
			}

			if format == client.FormatJSON && len(changes) > 0 {
				return exit.Errorf(exit.Usage, "-o json shows labels, and cannot be combined with changes")
			}

			return a.With(func(s *client.Session) error { return label(a, s, arguments[0], changes, format) })
		},
	}

	format.Register(command)
	return command
}

func label(a *client.App, s *client.Session, name string, changes map[string]string, format client.OutputFormat) error {
	status, err := s.Status(false)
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
	if len(changes) == 0 {
		for _, name := range slices.Sorted(maps.Keys(cell.Labels)) {
			a.Data("%s=%s", name, cell.Labels[name])
		}
		return nil
	}

	request, err := json.Marshal(api.LabelRequest{Cell: cell.ID, Labels: changes})
	if err != nil {
		return err
	}
	if err := s.Call(api.CodeLabel, request, nil); err != nil {
		return s.Explain("cell "+cell.ID, err)
	}

	a.Data("%s labelled", client.WithHostNames(status, cell.ID))
	return nil
}
