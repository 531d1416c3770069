package provision

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/security"
	"github.com/spf13/cobra"
)

const policyHelp = `HELPER names a file in /etc/colloid, such as runnerd for runnerd.policy. The command logs in to every host of the
context, or to those of --ssh. It shows the change and checks it on all hosts before it writes to any. The context
remembers the change for the hosts that "colloid cells add" sets up later.`

// PolicyCommands returns the subcommands of `colloid cluster policy` that act on all hosts.
func PolicyCommands(a *client.App) []*cobra.Command {
	return []*cobra.Command{policyShow(a), policyAdd(a), policyRemove(a)}
}

// policyNames lists the policy files, without their extension.
var policyNames = []string{"backup", "blockd", "bpfd", "controld", "edged", "gwd", "mountd", "notifyd", "runnerd", "trust", "volumed"}

func checkHelper(name string) error {
	if !slices.Contains(policyNames, name) {
		return exit.Errorf(exit.Usage, "no policy is called %.40q: use one of %s", name, strings.Join(policyNames, ", "))
	}
	return nil
}

func policyShow(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:     "show HELPER",
		Short:   "Print a helper's policy on every host, without comments",
		Example: "  colloid cluster policy show runnerd",
		Args:    cobra.ExactArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			if err := checkHelper(arguments[0]); err != nil {
				return err
			}

			files, unreachable, err := openAll(command.Context(), a, arguments[0]+".policy")
			if format == client.FormatJSON && err == nil {
				return cmp.Or(a.PrintJSON(statementsByHost(files)), missed(unreachable))
			}

			for _, f := range files {
				a.Data("%s:", f.machine.destination)
				for _, s := range f.statements() {
					a.Data("  %s", f.withoutSecrets(s))
				}
			}

			return cmp.Or(err, missed(unreachable))
		},
	}

	format.Register(command)
	return command
}

// statementsByHost returns the output of `colloid cluster policy show -o json`.
func statementsByHost(files []*file) map[string][]string {
	byHost := map[string][]string{}
	for _, f := range files {
		statements := []string{}
		for _, s := range f.statements() {
			statements = append(statements, f.withoutSecrets(s))
		}
		byHost[f.machine.destination.String()] = statements
	}
	return byHost
}

func policyAdd(a *client.App) *cobra.Command {
	return policyEdit(a, &cobra.Command{
		Use:     "add HELPER STATEMENT...",
		Short:   "Add statements to a helper's policy on every host",
		Long:    "Each STATEMENT is one argument, so quote it. To change a value, remove the old statement first.\n\n" + policyHelp,
		Example: "  colloid cluster policy add runnerd 'port_min 25' 'bind media /srv/media'",
	}, func(f *file, s statement) error {
		f.add(s)
		return nil
	})
}

func policyRemove(a *client.App) *cobra.Command {
	return policyEdit(a, &cobra.Command{
		Use:   "rm HELPER STATEMENT...",
		Short: "Remove statements from a helper's policy on every host",
		Long: "Removes the statements that start with the words of a STATEMENT. Instances that are then no longer allowed stop.\n" +
			"If some hosts are unreachable, it changes the others and fails.\n\n" +
			policyHelp,
		Example: "  colloid cluster policy rm runnerd port_min 'bind media'",
	}, func(f *file, pattern statement) error {
		return f.remove(func(s statement) bool { return s.matches(pattern) })
	})
}

// policyEdit completes a command that calls edit for each statement in its arguments.
func policyEdit(a *client.App, command *cobra.Command, edit func(*file, statement) error) *cobra.Command {
	var c consent
	c.register(command)
	command.Args = cobra.MinimumNArgs(2)

	command.RunE = func(_ *cobra.Command, arguments []string) error {
		helper := arguments[0]
		if err := checkHelper(helper); err != nil {
			return err
		}

		statements, err := parseStatements("argument", strings.Join(arguments[1:], "\n"))
		if err != nil {
			return exit.Errorf(exit.Usage, "%w", err)
		}
		if len(statements) != len(arguments)-1 {
			return exit.Errorf(exit.Usage, "each argument after %s must be exactly one statement", helper)
		}

		editEach := func(f *file) error {
			for _, s := range statements {
				if err := edit(f, s); err != nil {
					return err
				}
			}
			return nil
		}

		c.revokes = command.Name() == "rm"
		done, err := editAll(command.Context(), a, c, helper+".policy", editEach)
		if !done {
			return err
		}

		return cmp.Or(rememberPolicy(a, helper, editEach), err)
	}

	return command
}

// rememberPolicy applies an edit to the policy that the context keeps for new hosts.
func rememberPolicy(a *client.App, helper string, edit func(*file) error) error {
	target, err := selectedCluster(a)
	if err != nil || target.Name == "" {
		return err
	}

	policy, err := policyOf(a, target)
	if err != nil {
		return err
	}

	f := &file{name: helper + ".policy", text: strings.Join(policy[helper], "\n")}
	if err := edit(f); err != nil {
		return exit.Errorf(exit.Failed, "update the policy of context %s: %w", target.Name, err)
	}

	policy[helper] = nil
	for _, s := range f.statements() {
		policy[helper] = append(policy[helper], s.text)
	}

	return updateContext(a, target, func(c *client.Context) { c.Policy = policy })
}

// policyOf returns the statements for a context's new hosts, by helper: the remembered ones, or else the defaults.
func policyOf(a *client.App, c *client.Context) (map[string][]string, error) {
	if c.Policy != nil {
		return maps.Clone(c.Policy), nil
	}

	key, err := security.EnsureOperatorKey(a)
	if err != nil {
		return nil, err
	}

	// Two operators may have the same user name, and a policy cannot list a name twice.
	words := strings.Fields(security.OperatorLine(a, key))
	name, public := words[1], words[2]
	return map[string][]string{
		"edged":   {"listen http :80", "listen https :443"},
		"mountd":  {"sync_volumes true"},
		"runnerd": {fmt.Sprintf("operator %.50s-%.8s %s", name, public, public), "exec *"},
	}, nil
}

// grantFlags withhold the default grants.
type grantFlags struct {
	noIngress     bool
	noExec        bool
	noSyncVolumes bool
}

func (g *grantFlags) register(command *cobra.Command) {
	command.Flags().BoolVar(&g.noIngress, "no-ingress", false, "do not serve HTTP and HTTPS on ports 80 and 443")
	command.Flags().BoolVar(&g.noExec, "no-exec", false, "do not allow exec and cp with your operator key")
	command.Flags().BoolVar(&g.noSyncVolumes, "no-sync-volumes", false, "do not allow synchronous volumes")
}

// withhold removes the statements of the withheld grants.
func (g *grantFlags) withhold(policy map[string][]string) {
	drop := func(helper, keyword string) {
		policy[helper] = slices.DeleteFunc(slices.Clone(policy[helper]), func(text string) bool {
			return strings.HasPrefix(text, keyword+" ")
		})
	}
	if g.noIngress {
		drop("edged", "listen")
	}
	if g.noExec {
		drop("runnerd", "operator")
		drop("runnerd", "exec")
	}

	if g.noSyncVolumes {
		drop("mountd", "sync_volumes")
	}
}

// hostChoices maps the keyword of a grant to the keywords with which a host has made its own choice. An exec statement
// applies to all operators, so adding one would widen the access of those that the host lists.
var hostChoices = map[string][]string{
	"listen":       {"listen"},
	"sync_volumes": {"sync_volumes"},
	"exec":         {"exec", "operator"},
}

// planPolicy returns the host's policy files with the statements added, except where the host has made its own choice.
func (m *machine) planPolicy(ctx context.Context, policy map[string][]string) ([]*file, error) {
	var files []*file
	for _, helper := range policyNames {
		statements, err := parseStatements("the context's policy", strings.Join(policy[helper], "\n"))
		if err != nil {
			return nil, exit.Errorf(exit.Usage, "%w", err)
		}

		// controld is a package of its own, which new hosts do not get.
		if len(statements) == 0 || helper == "controld" {
			continue
		}

		f, err := m.open(ctx, helper+".policy")
		if err != nil {
			return nil, err
		}

		own := f.statements()
		for _, s := range statements {
			decides := func(other statement) bool { return slices.Contains(hostChoices[s.words[0]], other.words[0]) }
			if !slices.ContainsFunc(own, decides) {
				f.add(s)
			}
		}

		files = append(files, f)
	}

	return files, nil
}
