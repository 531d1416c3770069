package provision

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/workload/syntax"
)

const policyHelp = `HELPER names a file in /etc/colloid, such as runnerd for runnerd.policy. The command edits the cluster file and
applies it, after all hosts have checked the change. If some hosts are down, it changes the others and then fails.
Secrets are stored on the hosts and in your configuration directory; the cluster file only refers to them.

With --ssh, or in a cluster that was set up by hand, it edits only the hosts' files. Without a context, it edits the file
that this host's cell reads, and names the other hosts.`

// PolicyCommands returns the subcommands of `colloid cluster policy` that act on all hosts.
func PolicyCommands(a *client.App) []*cobra.Command {
	return []*cobra.Command{policyShow(a), policyAdd(a), policyRemove(a)}
}

func checkHelper(name string) error {
	if !slices.Contains(clusterfile.Helpers, name) {
		return exit.Errorf(exit.Usage, "no policy is called %.40q\n  Use one of %s.", name, strings.Join(clusterfile.Helpers, ", "))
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

	format.Register(command, map[string][]string{})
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
	var replace bool
	command := policyCommand(a, &cobra.Command{
		Use:   "add HELPER STATEMENT...",
		Short: "Add statements to a helper's policy on every host",
		Long: "Each STATEMENT is one argument, so quote it. A statement that begins with \"HOST: \" is only for that host.\n" +
			"Write ${NAME} in place of a secret, because every account of a machine can see arguments. The value comes from the\n" +
			"environment variable NAME. If that is not set, the command asks without an echo.\n\n" + policyHelp,
		Example: "  colloid cluster policy add runnerd 'port_min 25' 'host1: path /srv/media project=tv'\n" +
			"  colloid cluster policy add notifyd 'webhook ntfy ${WEBHOOK_URL}'\n" +
			"  colloid cluster policy add edged 'public_address 192.0.2.10' --host host1",
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindDaemon, Result: "configured"},
		}.Annotations(),
	}, func(e *policyEdit, statements []statement) {
		e.added = statements
		e.removes = func(s statement) bool {
			hasOneValue := e.policy == "runnerd" && s.startsWith(string(hostaccess.PortMin))
			return (replace || hasOneValue) && slices.ContainsFunc(statements, s.isReplacedBy)
		}
	})

	command.Flags().BoolVar(&replace, "replace", false, "remove the other statements with the same keywords, or the line of the same operator")
	return command
}

func policyRemove(a *client.App) *cobra.Command {
	return policyCommand(a, &cobra.Command{
		Use:   "rm HELPER STATEMENT...",
		Short: "Remove statements from a helper's policy on every host",
		Long: "Removes the statements that start with the words of a STATEMENT. Instances that are then no longer allowed stop.\n\n" +
			policyHelp,
		Example: "  colloid cluster policy rm runnerd port_min 'share /mnt/media'",
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindDaemon, Result: "configured"},
		}.Annotations(),
	}, func(e *policyEdit, patterns []statement) {
		e.removes = func(s statement) bool { return slices.ContainsFunc(patterns, s.matches) }
	})
}

// policyCommand completes a command whose arguments are a helper and statements. define turns those into an edit.
func policyCommand(a *client.App, command *cobra.Command, define func(*policyEdit, []statement)) *cobra.Command {
	var e policyEdit
	e.register(command)
	command.Flags().StringSliceVar(&e.hosts, "host", nil, "change only this `HOST` of the cluster file; may be repeated")
	command.Args = cobra.MinimumNArgs(2)

	command.RunE = func(_ *cobra.Command, arguments []string) error {
		e.policy = arguments[0]
		if err := checkHelper(e.policy); err != nil {
			return err
		}

		byHost := map[string][]statement{}
		for _, argument := range arguments[1:] {
			host, text := cutHost(argument)
			s, err := clusterfile.ParseStatement(text)
			if err != nil {
				return exit.Errorf(exit.Usage, "in an argument after %s: %w\n"+
					"  Pass each line of policy as one argument, in quotes, as in 'port_min 25'.", e.policy, err)
			}
			if command.Name() == "add" {
				s, err = askForReferences(command.Context(), a, text)
				if err != nil {
					return err
				}
			}
			byHost[host] = append(byHost[host], newStatement(s))
		}

		for _, host := range slices.Sorted(maps.Keys(byHost)) {
			if host != "" {
				part := &policyEdit{policy: e.policy, hosts: []string{host}}
				define(part, byHost[host])
				e.parts = append(e.parts, part)
			}
		}

		define(&e, byHost[""])
		return e.run(command.Context(), a)
	}

	return command
}

// cutHost splits "HOST: STATEMENT". The host is "" if the argument names none.
func cutHost(argument string) (host, text string) {
	first, rest, _ := strings.Cut(argument, " ")
	if host, found := strings.CutSuffix(first, ":"); found {
		return host, rest
	}
	return "", argument
}

// policyEdit is a change of one policy.
type policyEdit struct {
	consent
	policy  string
	hosts   []string    // empty selects all
	added   []statement // may have references
	removes func(statement) bool
	parts   []*policyEdit // further changes of single hosts
}

func (e *policyEdit) run(ctx context.Context, a *client.App) error {
	setsPassword := slices.ContainsFunc(e.added, func(s statement) bool { return s.startsWith("password") })
	if e.policy == "backup" && setsPassword {
		a.Talk("Keep the password and the destination's key somewhere else, as in a password manager. " +
			"Nothing can be restored without them, and the cluster file does not contain them.")
	}

	setsDestination := slices.ContainsFunc(e.added, func(s statement) bool { return s.startsWith("destination") })
	if e.policy == "backup" && setsDestination {
		a.Talk("A compromised host can erase both snapshots and backups. To recover from that, use an S3 bucket with versioning, " +
			"and a key that cannot delete versions. The guide to backups has the commands.")
		a.Talk("To verify the backups, one host downloads all data of each volume once a month. The setting verify_every changes that.")
	}

	edits := append([]*policyEdit{e}, e.parts...)
	for _, edit := range edits {
		e.explanations = append(e.explanations, edit.explain()...)
		a.WarnOfWidePatterns(edit.workloadPatterns())
	}

	// Advice names this command wherever host policy lacks a statement, also on hosts that were set up by hand.
	isForAll := len(e.hosts)+len(e.parts) == 0
	if target, err := a.Target(); err == nil && target == nil {
		return e.editLocalCell(ctx, a, isForAll)
	}
	if !usesFile(a) && isForAll {
		e.revokes = len(e.added) == 0
		return editAll(ctx, a, e.consent, fileNameOf(e.policy), e.editHostFile)
	}

	c, err := openChange(ctx, a, options{consent: e.consent})
	if err != nil {
		return err
	}
	for _, edit := range edits {
		if err := edit.editClusterFile(c); err != nil {
			return err
		}
	}

	if err := c.apply(ctx); err != nil {
		return err
	}

	if e.policy == "backup" && !c.dryRun {
		a.Talk("Keep a new copy of %s away from the hosts. `colloid cluster rebuild` finds the backups through that file.", c.path)
	}
	return nil
}

// explain says what the added statements grant. The operator may have copied them from the advice for an untrusted file.
func (e *policyEdit) explain() (lines []string) {
	for _, s := range e.added {
		if grant := hostaccess.Describe(s.words); grant != "" && e.policy == "runnerd" {
			lines = append(lines, "On "+cmp.Or(strings.Join(e.hosts, ", "), "every host")+", "+grant+".")
		}
	}
	return lines
}

// workloadPatterns returns the patterns of workloads to which the added statements give an operator access.
func (e *policyEdit) workloadPatterns() (patterns []string) {
	for _, s := range e.added {
		if e.policy == "runnerd" && s.startsWith("operator") && len(s.words) > 3 {
			patterns = append(patterns, s.words[3:]...)
		}
	}
	return patterns
}

func hasText(statements []statement, text string) bool {
	return slices.ContainsFunc(statements, func(s statement) bool { return s.text == text })
}

func (e *policyEdit) editHostFile(f *file) error {
	var added []statement
	for _, template := range e.added {
		s, err := clusterfile.Expand(template.text, f.machine.app.Variable)
		if err != nil {
			return err
		}
		added = append(added, newStatement(s))
	}

	err := f.remove(func(s statement) bool { return e.removes(s) && !hasText(added, s.text) })
	for _, s := range added {
		isExtended := func(earlier statement) bool { return e.extends(s, earlier) }
		if at := slices.IndexFunc(f.statements(), isExtended); at >= 0 {
			s = s.withOptionsOf(f.statements()[at].text)
			err = cmp.Or(err, f.remove(isExtended))
		}
		f.add(s)
	}
	return err
}

func (e *policyEdit) editClusterFile(c *change) error {
	destinations, err := client.Destinations(e.hosts)
	if err != nil {
		return err
	}

	var selected []*clusterfile.Host
	for _, destination := range destinations {
		entry := c.file.Host(destination)
		if entry == nil {
			return c.errNoHost(destination)
		}
		selected = append(selected, entry)
	}

	earlier := c.alsoRemoves
	c.alsoRemoves = func(entry *clusterfile.Host, policy string, s statement) bool {
		if earlier != nil && earlier(entry, policy, s) {
			return true
		}

		isSelected := len(selected) == 0 || slices.Contains(selected, entry)
		return isSelected && policy == e.policy && e.removes(s)
	}

	isAddress := func(s statement) bool { return clusterfile.SettingOf(e.policy, s.text).IsAddress() }
	shared := slices.DeleteFunc(slices.Clone(e.added), isAddress)
	addresses := slices.DeleteFunc(slices.Clone(e.added), func(s statement) bool { return !isAddress(s) })
	if len(addresses) > 0 && cmp.Or(len(selected), len(c.file.Hosts)) > 1 {
		return exit.Errorf(exit.Usage, "%s belongs to one host\n  Name it with --host.", addresses[0].words[0])
	}

	for _, entry := range selected {
		e.unshare(c, entry)
		e.edit(c, entry.Policy, e.added)
	}
	if len(selected) > 0 {
		return nil
	}

	e.edit(c, c.file.Policy, shared)
	for _, entry := range c.file.Hosts {
		e.edit(c, entry.Policy, addresses)
	}
	return nil
}

// unshare gives a host its own copy of each setting of all hosts from which the edit removes a statement.
func (e *policyEdit) unshare(c *change, entry *clusterfile.Host) {
	shared := c.file.Policy[e.policy]
	for _, template := range shared {
		setting := clusterfile.SettingOf(e.policy, template)
		if !e.removes(c.reveal(template)) || slices.Contains(entry.Without, setting) {
			continue
		}

		entry.Withhold(setting)
		for _, other := range shared {
			if clusterfile.SettingOf(e.policy, other) == setting {
				entry.Policy[e.policy] = append(entry.Policy[e.policy], other)
			}
		}
	}
}

// edit changes one block of the file. A statement that the block already has keeps its references.
func (e *policyEdit) edit(c *change, block clusterfile.Policy, added []statement) {
	isSame := func(template string, s statement) bool {
		return template == s.text || c.reveal(template).text == s.text
	}

	block[e.policy] = slices.DeleteFunc(block[e.policy], func(template string) bool {
		stays := slices.ContainsFunc(added, func(s statement) bool { return isSame(template, s) })
		literal, _ := clusterfile.ParseStatement(template) // the operator may name a statement by its reference
		return !stays && (e.removes(c.reveal(template)) || e.removes(newStatement(literal)))
	})

	for _, s := range added {
		isExtended := func(template string) bool { return !isSame(template, s) && e.extends(s, c.reveal(template)) }
		if at := slices.IndexFunc(block[e.policy], isExtended); at >= 0 {
			block[e.policy][at] = s.withOptionsOf(block[e.policy][at]).text
			continue
		}

		if !slices.ContainsFunc(block[e.policy], func(template string) bool { return isSame(template, s) }) {
			block[e.policy] = append(block[e.policy], c.conceal(e.policy, s.text))
		}
	}
}

// extends reports whether an added statement gives further options to an earlier one. A registry may need several options, of which
// each failed pull names only the next.
func (e *policyEdit) extends(added, earlier statement) bool {
	isRegistry := e.policy == "runnerd" && added.startsWith("registry")
	return isRegistry && slices.Equal(added.words, earlier.words) && added.text != earlier.text
}

// withOptionsOf returns s with those options of an earlier statement that s does not set.
func (s statement) withOptionsOf(earlier string) statement {
	merged, err := clusterfile.ParseStatement(earlier)
	added, errAdded := clusterfile.ParseStatement(s.text)
	if err != nil || errAdded != nil {
		return s
	}

	for _, option := range added.Body {
		at := slices.IndexFunc(merged.Body, func(other syntax.Statement) bool { return other.Name == option.Name })
		if at >= 0 {
			merged.Body[at] = option
		} else {
			merged.Body = append(merged.Body, option)
		}
	}
	return newStatement(merged)
}
