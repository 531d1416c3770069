// Package contexts implements `colloid context`, which names remote clusters.
package contexts

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/trust"
	"github.com/spf13/cobra"
)

// Command returns `colloid context`.
func Command(a *client.App) *cobra.Command {
	command := &cobra.Command{
		Use:   "context",
		Short: "Name and select remote clusters",
		Long: `A context lists the cells through which this machine reaches a cluster. Commands log in to one of them with ssh,
and try the next if it is down. The remote user must be root, or a member of groups colloid and colloid-admin.

A command uses the first of these that is set:

  --socket, --ssh or --context
  $COLLOID_SOCKET or $COLLOID_DIR, which select a local cell
  $COLLOID_SSH or $COLLOID_CONTEXT
  the current context

The context "local" is this machine's cell. Contexts are stored in ~/.config/colloid/contexts.json.`,
		Example: "  colloid context set prod root@host1 root@host2\n  colloid --context prod status",
	}

	command.AddCommand(setCommand(a), useCommand(a), listCommand(a), removeCommand(a))
	return command
}

func setCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:   "set NAME [USER@]HOST[:PORT]...",
		Short: "Create a context or replace its cells, and make it current",
		Long: `Logs in to the first host that answers and records its cluster. From then on, commands skip a host that belongs
to another cluster. HOST may be an alias from your ssh configuration.`,
		Example: "  colloid context set prod root@host1 root@host2 root@host3",
		Args:    cobra.MinimumNArgs(2),
		RunE: func(_ *cobra.Command, arguments []string) error {
			name := arguments[0]
			if err := client.CheckContextName(name); err != nil {
				return err
			}

			cells, err := client.Destinations(arguments[1:])
			if err != nil {
				return err
			}

			cluster, err := clusterOf(a, arguments[1:])
			if err != nil {
				return err
			}

			err = a.UpdateContexts(func(contexts *client.Contexts) error {
				c := contexts.All[name]
				if c == nil || c.Cluster != cluster {
					c = &client.Context{Cluster: cluster}
				}

				c.Cells = cells
				c.Root = trust.Key{} // the next signed change records it
				contexts.All[name] = c
				contexts.Current = name
				return nil
			})
			if err == nil {
				a.Data("the current context is %s", name)
			}

			return err
		},
	}
}

// clusterOf returns the cluster ID of the first cell that answers.
func clusterOf(a *client.App, cells []string) (cluster string, err error) {
	if a.Socket != "" || a.SSH != "" || a.Context != "" {
		return "", exit.Errorf(exit.Usage, "the arguments name the cells: omit --socket, --ssh and --context")
	}

	a.SSH = strings.Join(cells, ",")
	err = a.With(func(s *client.Session) error {
		status, err := s.Status(false)
		cluster = status.Cell.Cluster
		return err
	})

	return cluster, err
}

func useCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:     "use NAME",
		Short:   "Make a context current",
		Example: "  colloid context use prod\n  colloid context use local",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, arguments []string) error {
			name := arguments[0]
			err := a.UpdateContexts(func(contexts *client.Contexts) error {
				if name == client.LocalContext {
					contexts.Current = ""
					return nil
				}
				contexts.Current = name
				_, err := contexts.Find(name)
				return err
			})
			if err == nil {
				a.Data("the current context is %s", name)
			}

			return err
		},
	}
}

// contextRow is one element of `colloid context ls -o json`.
type contextRow struct {
	Name    string   `json:"name"`
	Current bool     `json:"current"`
	Cells   []string `json:"cells,omitempty"`
}

func contextRows(contexts *client.Contexts) []contextRow {
	current := cmp.Or(contexts.Current, client.LocalContext)
	rows := []contextRow{{Name: client.LocalContext, Current: current == client.LocalContext}}
	for _, name := range slices.Sorted(maps.Keys(contexts.All)) {
		row := contextRow{Name: name, Current: name == current}
		for _, cell := range contexts.All[name].Cells {
			row.Cells = append(row.Cells, cell.String())
		}
		rows = append(rows, row)
	}

	return rows
}

func listCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:     "ls",
		Short:   "List the contexts",
		Example: "  colloid context ls",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			contexts, err := a.Contexts()
			if err != nil {
				return err
			}

			rows := contextRows(contexts)
			if format == client.FormatJSON {
				return a.PrintJSON(rows)
			}

			t := output.NewTable(a.Output, "NAME", "CELLS")
			for _, row := range rows {
				if row.Current {
					row.Name += " *"
				}
				t.Row(row.Name, cmp.Or(strings.Join(row.Cells, ", "), "this machine"))
			}

			return t.Flush()
		},
	}

	format.Register(command)
	return command
}

func removeCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:     "rm NAME",
		Short:   "Remove a context, without changing its cluster",
		Example: "  colloid context rm staging",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, arguments []string) error {
			name := arguments[0]
			return a.UpdateContexts(func(contexts *client.Contexts) error {
				if _, err := contexts.Find(name); err != nil {
					return err
				}
				delete(contexts.All, name)
				if contexts.Current == name {
					contexts.Current = ""
				}
				return nil
			})
		},
	}
}
