// Package contexts implements `colloid context`, which names remote clusters.
package contexts

import (
	"cmp"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/clusterfile"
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
		Long: `A context lists the hosts through which your machine reaches a cluster. Commands log in to one of them with ssh,
and try the next host if that one is down. The remote user must be root, or a member of groups colloid and colloid-admin.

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
	var path, user string
	command := &cobra.Command{
		Use:   "set NAME [[USER@]HOST[:PORT]...]",
		Short: "Create a context or replace its hosts, and make it current",
		Long: `If you name no hosts, the command reads the hosts, their identities and the root key from the cluster file. If that
file lists an SSH key for you, later commands log in as the user colloid-relay.

If you name hosts, the command logs in to each host and records its identity. Later commands skip a host that has
joined another cluster. HOST may be an alias from your ssh configuration.`,
		Example: "  colloid context set prod -f colloid.cluster\n  colloid context set prod root@host1 root@host2 root@host3",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			name, hosts := arguments[0], arguments[1:]
			if a.Socket != "" || a.SSH != "" || a.Context != "" {
				return exit.Errorf(exit.Usage, "the arguments name the hosts\n  Omit --socket, --ssh and --context.")
			}
			if len(hosts) == 0 {
				return setContext(a, name, func(c *client.Context) error { return takeFromFile(a, c, path, user) })
			}

			if command.Flags().Changed("file") || user != "" {
				return exit.Errorf(exit.Usage, "--file and --user cannot be combined with hosts")
			}
			return setContext(a, name, func(c *client.Context) error { return takeFromHosts(a, c, hosts) })
		},
	}

	command.Flags().StringVarP(&path, "file", "f", clusterfile.DefaultName, "the cluster `FILE`")
	command.Flags().StringVar(&user, "user", "", "log in to the hosts of the file as this user")
	return command
}

// setContext fills in a new or existing context, and makes it current.
func setContext(a *client.App, name string, fill func(*client.Context) error) error {
	if err := client.CheckContextName(name); err != nil {
		return err
	}

	err := a.UpdateContexts(func(contexts *client.Contexts) error {
		contexts.All[name] = cmp.Or(contexts.All[name], new(client.Context))
		contexts.Current = name
		return fill(contexts.All[name])
	})
	if err == nil {
		a.Data("the current context is %s", name)
		a.Result.Add(client.KindContext, name, "selected")
	}
	return err
}

func takeFromFile(a *client.App, c *client.Context, path, user string) error {
	absolute, err := filepath.Abs(path)
	if err != nil {
		return err
	}

	f, err := clusterfile.Read(absolute)
	if err != nil {
		return exit.Errorf(exit.Usage, "%w\n  Name the cluster file with --file, or list the hosts.", err)
	}

	if user != "" {
		if _, err := ssh.ParseDestination(user + "@host"); err != nil {
			return exit.Errorf(exit.Usage, "invalid --user %.80q", user)
		}
	}

	c.Cells, c.User = nil, cmp.Or(user, relayUser(a, f))
	c.Follow(f, absolute)
	return nil
}

// relayUser returns the user that the cluster file provides for the operator, or "".
func relayUser(a *client.App, f *clusterfile.File) string {
	key, err := client.OperatorKey(a)
	if err != nil {
		return ""
	}

	o := f.Operator(trust.PublicKey(key))
	if o == nil || o.SSHKey == "" {
		return ""
	}
	return clusterfile.RelayUser
}

// takeFromHosts records the cluster and the root key of the first cell that answers, and the ID of each.
func takeFromHosts(a *client.App, c *client.Context, hosts []string) error {
	cells, err := client.Destinations(hosts)
	if err != nil {
		return err
	}

	var first *trust.View
	var failures []string
	ids := map[ssh.Destination]string{}
	for _, destination := range cells {
		view, err := viewAt(a, destination)
		if err != nil {
			failures = append(failures, output.Printable(err.Error()))
			continue
		}

		first = cmp.Or(first, view)
		ids[destination] = view.Cell.String()
	}

	if first == nil {
		return &exit.Error{Code: exit.Unreachable, Lines: failures}
	}
	for _, failure := range failures {
		a.Talk("warning: %s", failure)
	}

	if c.Cluster != first.Cluster.String() {
		*c = client.Context{Cluster: first.Cluster.String()}
	}
	c.Cells, c.IDs, c.Root, c.User = cells, ids, first.Root, ""
	return nil
}

func viewAt(a *client.App, destination ssh.Destination) (*trust.View, error) {
	s, err := a.DialCell(destination)
	if err != nil {
		return nil, err
	}
	defer s.Close()

	return s.TrustView(trust.SubjectRoster)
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
				a.Result.Add(client.KindContext, name, "selected")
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
				cells := output.OrDash(strings.Join(row.Cells, ", "))
				if row.Name == client.LocalContext {
					cells = "this machine"
				}
				if row.Current {
					row.Name += " *"
				}
				t.Row(row.Name, cells)
			}

			return t.Flush()
		},
	}

	format.Register(command, []contextRow{})
	return command
}

func removeCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:     "rm NAME",
		Short:   "Remove a context, without changing its cluster",
		Long:    "The cluster file stays, and so do the keys and secrets on this machine.",
		Example: "  colloid context rm staging",
		Args:    cobra.ExactArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindContext, Result: "deleted"},
		}.Annotations(),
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
