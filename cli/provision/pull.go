package provision

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/internal/safepath"
	"github.com/spf13/cobra"
)

// PullCommand returns `colloid cluster pull`.
func PullCommand(a *client.App) *cobra.Command {
	var o options
	command := &cobra.Command{
		Use:   "pull",
		Short: "Rebuild the cluster file from the hosts",
		Long: `Logs in to the hosts of the context, and writes the copy of the cluster file that most of them have. It adds the
signed roster, and the policy lines that were written by hand on each host. It changes no host, and also works for a
cluster that was set up by hand. An existing file is kept with the suffix .old.

A compromised host can put anything into its part of the result, so review the file before you use it.`,
		Example: "  colloid cluster pull\n  colloid cluster pull --dry-run",
		Args:    cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			target, err := selectedContext(a)
			if err != nil {
				return err
			}
			return newChange(a, o, target, nil, target.ClusterFilePath()).pull(command.Context())
		},
	}

	command.Flags().BoolVar(&o.dryRun, "dry-run", false, "print the file instead of writing it")
	return command
}

func (c *change) pull(ctx context.Context) error {
	c.seed, c.seedErr = findSeed(c.app)
	if c.seedErr != nil {
		return c.seedErr
	}
	if !c.knowsMembers() {
		return c.seed.disagreement
	}

	var hosts []*plannedHost
	for _, destination := range c.target.Cells {
		h := surveyHost(ctx, c.app, destination)
		if h.status == nil || h.status.Cell.Cluster != c.target.Cluster {
			c.app.Talk("warning: %v", cmp.Or(h.err, fmt.Errorf("%s runs no cell of this cluster", destination)))
			continue
		}
		hosts = append(hosts, h)
	}
	if len(hosts) == 0 || ctx.Err() != nil {
		return cmp.Or(ctx.Err(), exit.Errorf(exit.Unreachable, "no host can be read as root"))
	}

	c.file = c.commonCopy(hosts)
	isFirst := len(c.file.Hosts) == 0
	for _, h := range hosts {
		c.adopt(h)
	}
	if isFirst {
		shareCommon(c.file)
	}

	c.dropDeparted()
	c.concealAll()
	if err := c.pullRoster(); err != nil {
		return err
	}
	return c.writePulled()
}

// commonCopy returns the copy of the file that most hosts have, or else the newest, with the newest revision of any.
func (c *change) commonCopy(hosts []*plannedHost) *clusterfile.File {
	holders := slices.DeleteFunc(slices.Clone(hosts), func(h *plannedHost) bool { return h.record.file.Cluster != c.target.Cluster })
	if len(holders) == 0 {
		return &clusterfile.File{Cluster: c.target.Cluster, Policy: clusterfile.Policy{}}
	}

	votes := map[string]int{}
	for _, h := range holders {
		votes[h.record.Text]++
	}

	byRevision := func(a, b *plannedHost) int {
		return cmp.Compare(a.record.file.Revision.Number, b.record.file.Revision.Number)
	}
	chosen := slices.MaxFunc(holders, func(a, b *plannedHost) int {
		return cmp.Or(votes[a.record.Text]-votes[b.record.Text], byRevision(a, b))
	})

	f, _ := clusterfile.Parse(recordPath, chosen.record.Text) // a copy of what has been parsed before
	if len(votes) > 1 {
		c.app.Talk("warning: the hosts have different copies, so this is the copy from %s\n  See `colloid cluster diff`.", chosen.destination)
		f.Revision = slices.MaxFunc(holders, byRevision).record.file.Revision.Next()
	}
	return f
}

// adopt adds a host and its hand-written statements to the file.
func (c *change) adopt(h *plannedHost) {
	cell := h.status.Cell.ID
	entry := cmp.Or(c.file.Host(h.destination), c.file.HostOf(cell))
	if entry == nil {
		entry = clusterfile.NewHost(h.destination)
		c.file.Hosts = append(c.file.Hosts, entry)
	}

	entry.Cell = cmp.Or(entry.Cell, cell)
	entry.Labels = c.seed.cell(entry.Cell).Labels
	c.hosts[entry] = h

	for _, policy := range clusterfile.PolicyNames {
		known := slices.Concat(h.managed(cell, policy), c.file.Statements(entry, policy))
		for _, s := range h.policyFile(policy).statements() {
			isPin := policy == "trust" && s.startsWith("root")
			if !isPin && !slices.Contains(known, s.text) {
				entry.Policy[policy] = append(entry.Policy[policy], s.text)
			}
		}
	}
}

// shareCommon moves the statements that every host has to the policy of all hosts.
func shareCommon(f *clusterfile.File) {
	for _, policy := range clusterfile.PolicyNames {
		for _, text := range slices.Clone(f.Hosts[0].Policy[policy]) {
			lacks := func(h *clusterfile.Host) bool { return !slices.Contains(h.Policy[policy], text) }
			if slices.ContainsFunc(f.Hosts, lacks) || clusterfile.SettingOf(policy, text).IsAddress() {
				continue
			}

			f.Policy[policy] = append(f.Policy[policy], text)
			for _, h := range f.Hosts {
				h.Policy[policy] = slices.DeleteFunc(h.Policy[policy], func(other string) bool { return other == text })
			}
		}
	}
}

// policiesOf returns the policy of all hosts, followed by that of each.
func policiesOf(f *clusterfile.File) []clusterfile.Policy {
	all := []clusterfile.Policy{f.Policy}
	for _, h := range f.Hosts {
		all = append(all, h.Policy)
	}
	return all
}

func (c *change) concealAll() {
	for _, policies := range policiesOf(c.file) {
		for policy, statements := range policies {
			for i, text := range statements {
				statements[i] = c.conceal(policy, text)
			}
		}
	}
}

// pullRoster replaces the file's operators with those that the context's root key has signed.
func (c *change) pullRoster() error {
	c.file.Root = c.target.Root
	roster, err := currentRoster(c.seed.session, c.file.Root)
	if err != nil {
		return exit.Errorf(exit.Failed, "%w\n  If that key was replaced, run `colloid context set` with the hosts first.", err)
	}

	c.file.Operators = slices.DeleteFunc(c.file.Operators, func(o clusterfile.Operator) bool { return !hasOperator(roster, o.Operator) })
	for _, o := range roster {
		if c.file.Operator(o.Key) == nil {
			c.file.Operators = append(c.file.Operators, clusterfile.Operator{Operator: o})
		}
	}
	return nil
}

func (c *change) writePulled() error {
	text := c.file.String()
	if _, err := clusterfile.Parse("the file from the hosts", text); err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}
	if c.dryRun {
		_, err := io.WriteString(c.app.Output, text)
		return err
	}

	if err := saveSecrets(c.app, c.secrets); err != nil {
		return err
	}

	var err error
	old, _ := filetree.ReadAlike(c.path) // there may be none
	if len(old) > 0 && string(old) != text {
		err = safepath.WriteFile(c.path+".old", old, 0o644)
	}
	if err == nil {
		err = c.file.Write(c.path)
	}
	if err != nil {
		return exit.Errorf(exit.Failed, "save the cluster file: %w", err)
	}

	// The context gets the file's hosts only when the operator uses the file.
	c.app.Data("wrote %s: review it, and then run `colloid cluster diff`", c.path)
	c.app.Result.Add(client.KindFile, c.path, "written")
	return updateContext(c.app, c.target, func(saved *client.Context) { saved.File = c.path })
}
