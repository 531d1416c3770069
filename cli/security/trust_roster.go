package security

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
)

// withRoster completes a command that edits the roster, in the cluster or in a file.
func withRoster(a *client.App, command *cobra.Command, edit func(*rosterEdit, []string) error) *cobra.Command {
	rootFile := command.Flags().String("root-key", client.RootKeyDefault, "file of the root key")
	file := command.Flags().String("roster", "", "edit this exported roster instead of the cluster's; needs no daemon")
	command.RunE = func(_ *cobra.Command, arguments []string) error {
		root, err := client.ReadKey(*rootFile, "root key", "name its file with --root-key")
		if err != nil {
			return err
		}

		change := func(e *rosterEdit) error { return edit(e, arguments) }
		if *file != "" {
			var document roster
			if err := readDocument(*file, &document); err != nil {
				return err
			}

			r, basis := document.cutBasis()
			l := &trust.Store{Root: trust.PublicKey(root)}
			if err := r.addTo(l); err != nil {
				return err
			}

			basis = cmp.Or(basis, basisOf(l))
			l.Heads[trust.SubjectRoot] = slices.DeleteFunc(r, func(s *trust.Statement) bool { return s.Subject != trust.SubjectRoot })
			return editRoster(a, l, root, change, func(r roster) error { return writeDocument(*file, append(r, basis)) })
		}

		return a.With(func(s *client.Session) error { return changeRoster(s, root, change) })
	}

	return command
}

func parseGrants(ports, vips []string) (numbers []uint16, addresses []netip.Addr, err error) {
	for _, text := range ports {
		number, err := strconv.ParseUint(text, 10, 16)
		if err != nil || number == 0 {
			return nil, nil, exit.Errorf(exit.Usage, "invalid --port %.20q: want a number from 1 to 65535", text)
		}
		numbers = append(numbers, uint16(number))
	}

	for _, text := range vips {
		address, err := netip.ParseAddr(text)
		if err != nil || address.Zone() != "" {
			return nil, nil, exit.Errorf(exit.Usage, "invalid --vip %.60q: want an IP address", text)
		}
		addresses = append(addresses, address.Unmap())
	}

	return numbers, addresses, nil
}

func addOperatorCommand(a *client.App, team Team) *cobra.Command {
	var o trust.Operator
	var ports, vips []string
	var sshKeyFile string
	add := withRoster(a, &cobra.Command{
		Use: "add NAME KEY", Short: "Add an operator, or replace an operator's key or role",
		Long: `KEY is the public key that "colloid trust operator show" prints for that operator.

In a cluster from "colloid init", the command finds the root key by itself and edits the cluster file. With --ssh-key, the
operator can log in to every host as the user colloid-relay, which has no shell. A deploy key then sees only its projects.`,
		Example: "  colloid trust add anna 5b1f... --role admin\n  colloid trust add ci 90d2... --prefix shop- --ssh-key ci.pub",
		Args:    cobra.ExactArgs(2),
		PreRunE: func(command *cobra.Command, arguments []string) (err error) {
			o.Name = arguments[0]
			o.Key, err = parsePublicKey(arguments[1])
			if err != nil {
				return err
			}

			for _, host := range o.Hosts {
				if domain, isWildcard := strings.CutPrefix(host, "*."); isWildcard {
					a.Talk("warning: %s may take all requests below %s that no other route matches; for previews, allow only 'preview-%s'",
						o.Name, domain, host)
				}
			}

			if !command.Flags().Changed("roster") { // that needs no daemon
				var patterns []string
				for _, prefix := range o.Prefixes {
					patterns = append(patterns, prefix+"*")
				}
				a.WarnOfWidePatterns(patterns)
			}

			o.Ports, o.VIPs, err = parseGrants(ports, vips)
			return err
		},
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindOperator, Result: "added"},
		}.Annotations(),
	}, func(e *rosterEdit, _ []string) error {
		if sshKeyFile != "" {
			return exit.Errorf(exit.Usage, "--ssh-key needs a context with a cluster file\n  See `colloid cluster pull`.")
		}
		return e.add(o)
	})
	forTeam(team, add, func(ctx context.Context, rootFile string, _ []string) error {
		return team.Add(ctx, o, rootFile, sshKeyFile)
	})

	add.Flags().StringVar(&sshKeyFile, "ssh-key", "", "`FILE` with the operator's public SSH key")
	add.Flags().StringVar(&o.Role, "role", trust.RoleDeploy, "admin or deploy")
	add.Flags().StringSliceVar(&o.Prefixes, "prefix", nil, "beginning of the names that a deploy key may use; shop- also covers a project shop-billing")
	add.Flags().StringSliceVar(&o.Hosts, "host", nil, "ingress host that a deploy key may route, as written in the workload or as PREFIX*.DOMAIN")
	add.Flags().StringSliceVar(&o.Copies, "copy", nil, "`PROJECT` whose current data a deploy key may copy; the key may then also delete its own volumes")
	add.Flags().StringSliceVar(&o.Rehearses, "rehearse", nil, "`PROJECT` of a deploy key for which it may make and delete the copy of \"colloid update\"")
	add.Flags().Var(&o.MaxMemory, "max-memory", "maximum and default memory limit of a deploy key's workloads, such as 1gb")
	add.Flags().Var(&o.MaxVolumeSize, "max-volume-size", "maximum and default size of a deploy key's volumes, which must then be synchronous")
	add.Flags().StringSliceVar(&ports, "port", nil, "host port that a deploy key may publish")
	add.Flags().BoolVar(&o.Proxy, "proxy", false, "let a deploy key run a proxy, on those of the ports 80 and 443 that --port names")
	add.Flags().StringSliceVar(&vips, "vip", nil, "virtual IP address that a deploy key may use")
	return add
}

// OperatorLineRemains says what a key that the roster has lost can still do.
func OperatorLineRemains(name string) string {
	return "A key can run commands and read secrets for as long as a host's runnerd.policy has an operator line for it. Remove such a line with `" +
		cmdline.Format("colloid cluster policy rm runnerd %s", "operator "+name) + "`."
}

func rosterCommands(a *client.App, team Team) []*cobra.Command {
	var removed trust.Operator
	remove := withRoster(a, &cobra.Command{
		Use: "rm NAME", Short: "Remove an operator",
		Long: `Disables the key at once. It then signs the current state again with your key, so nothing stops, and lists the changes
that the removed key signed last. If the key was stolen, review them.

With a cluster file, the command also removes the operator lines with that name or key from every host's runnerd.policy. Without
a cluster file, it names the lines that it finds, and fails. It also fails if it cannot read the policy of some host.`,
		Example: "  colloid trust rm ci", Args: cobra.ExactArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindOperator, Result: "deleted"},
		}.Annotations(),
	}, func(e *rosterEdit, arguments []string) error {
		removed.Name = arguments[0]
		for _, o := range slices.Concat(e.disabled, e.operators) {
			if o.Name == removed.Name {
				removed = o
			}
		}

		if !e.remove(removed.Name) {
			return exit.Errorf(exit.Failed, "operator %.80q not found\n  List the operators with `colloid trust show`.", removed.Name)
		}
		return nil
	})

	removeFromRoster := remove.RunE
	remove.RunE = func(command *cobra.Command, arguments []string) error {
		if err := removeFromRoster(command, arguments); err != nil {
			return exit.WithLine(err, "  "+OperatorLineRemains(arguments[0]))
		}

		if command.Flags().Changed("roster") { // that needs no host
			a.Talk("warning: with --roster, this command does not change host policy\n  %s", OperatorLineRemains(removed.Name))
			return nil
		}
		return team.CheckOperatorLines(command.Context(), removed)
	}
	forTeam(team, remove, func(ctx context.Context, rootFile string, arguments []string) error {
		return team.Remove(ctx, arguments[0], rootFile)
	})

	rotate := withRoster(a, &cobra.Command{
		Use: "rotate-root NEW-FILE", Short: "Replace the root key with a new one",
		Long:    `The old root signs its successor, so hosts follow at once. They warn until they pin the new key.`,
		Example: "  colloid trust rotate-root new-root.key --root-key colloid-root.key", Args: cobra.ExactArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "root-key", Result: "replaced"},
		}.Annotations(),
	}, func(e *rosterEdit, arguments []string) error {
		e.nextRoot, e.newEpoch = arguments[0], true
		return nil
	})
	forTeam(team, rotate, func(context.Context, string, []string) error {
		return exit.Errorf(exit.Usage, "this cluster has a cluster file: replace its root key with `colloid trust recover`")
	})

	return []*cobra.Command{addOperatorCommand(a, team), remove, rotate}
}

func rosterFileCommands(a *client.App) []*cobra.Command {
	return []*cobra.Command{{
		Use: "export FILE", Short: "Save the roster, to edit it where the root key is kept",
		Example: "  colloid trust export roster.json", Args: cobra.ExactArgs(1),
		Annotations: client.Properties{Streams: true}.Annotations(),
		RunE: online(a, func(s *client.Session, arguments []string) error {
			view, err := s.VerifyAll()
			if err != nil {
				return err
			}
			return writeDocument(arguments[0], rosterOf(&view.Store))
		}),
	}, {
		Use: "import FILE", Short: "Publish a roster that was edited with --roster",
		Example: "  colloid trust import roster.json", Args: cobra.ExactArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "roster", Result: "updated"},
		}.Annotations(),
		RunE: online(a, func(s *client.Session, arguments []string) error {
			var file roster
			g, err := client.NewRosterSigner(s)
			if err != nil {
				return err
			}
			if err := readDocument(arguments[0], &file); err != nil {
				return err
			}

			r, basis := file.cutBasis()
			if err := r.checkBasis(basis, &g.Verified.Store); err != nil {
				return err
			}
			if err := publishRoster(g, r, g.Statements()); err != nil {
				return err
			}

			return printRoster(a, g.Operators())
		}),
	}}
}
