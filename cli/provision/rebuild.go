package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/accept"
	"colloid.net/cli/backups"
	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/restore"
	"colloid.net/cli/volumes"
	"colloid.net/ipc/api"
)

// rebuild holds the flags of `colloid cluster rebuild`.
type rebuild struct {
	options
	name, path, from string
}

// RebuildCommand returns `colloid cluster rebuild`.
func RebuildCommand(a *client.App) *cobra.Command {
	var r rebuild
	command := &cobra.Command{
		Use:   "rebuild [[USER@]HOST[:PORT]...]",
		Short: "Bring a lost cluster back from the cluster file and a backup",
		Long: `Sets up a new cluster with the policy, labels and operators of the cluster file, and restores the projects of the
old cluster's newest backup. The hosts that you name replace the hosts in the file, in order. Without arguments, the
file's hosts must have been reinstalled. If your machine has not stored a secret that the file refers to, set that
secret as an environment variable.

If a project is incomplete in that backup, the command offers an older backup and shows its age. If a
project cannot be restored, the command restores the others, names that project, and fails. If another cluster has a
newer backup of the same projects, as after an earlier rebuild, you must choose with --from.

No backup has a firewall's rules. Once the hosts are set up, the command therefore refuses to restore while that would
publish a port other than 80 and 443 on all addresses.

The new cluster takes over the DNS records and the backup destination, so the command needs confirmation, and refuses
if it can log in to a member of the old cluster. The old backups never expire.
It is safe to interrupt and to repeat.`,
		Example: "  colloid cluster rebuild root@new1 root@new2 root@new3",
		Args:    cobra.ArbitraryArgs,
		RunE: func(command *cobra.Command, arguments []string) error {
			destinations, err := client.Destinations(arguments)
			if err != nil {
				return err
			}
			return r.run(command.Context(), a, destinations)
		},
	}

	command.Flags().StringVar(&r.name, "name", "", "context that will name the new cluster (default: the current one)")
	command.Flags().StringVarP(&r.path, "file", "f", "", "the cluster `FILE` (default: the context's)")
	command.Flags().StringVar(&r.from, "from", "", "restore from this `BACKUP`")
	r.registerSetUp(command)
	a.RegisterAccept(command, accept.OpenPorts)
	return command
}

func (r *rebuild) run(ctx context.Context, a *client.App, destinations []ssh.Destination) error {
	c, err := r.open(a)
	if err != nil {
		return err
	}

	if err := resolveLocalhost(a, c.target, destinations); err != nil {
		return err
	}

	c.named = destinations
	if c.file.Restoring == "" {
		err = c.succeed(ctx, destinations)
	} else {
		err = c.resume(ctx, destinations)
	}
	if err != nil {
		return err
	}
	if err := c.apply(ctx); err != nil || c.dryRun {
		return err
	}

	outcome := c.restore(ctx, r.from)
	if !isFinal(outcome) {
		remedy := "repeat the command"
		if damage, isDamaged := errors.AsType[*volumes.DamagedError](outcome); isDamaged && damage.Newest.ID != "" {
			remedy += " with --from " + damage.Newest.ID
		}
		return exit.WithLine(outcome, "the new cluster runs, but is not rebuilt yet: "+remedy)
	}

	c.file.Restoring = ""
	c.keepGivenSecrets()
	if err := c.save(); err != nil {
		return err
	}
	if err := c.writeRecords(ctx); err != nil {
		return err
	}

	result := "the cluster is rebuilt"
	if errors.Is(outcome, restore.ErrPartial) {
		result += ", EXCEPT for the projects below"
	}

	a.Data("%s: commit %s, and have the other operators run `colloid context set` again", result, c.path)
	a.Result.Add(client.KindFile, c.path, "written")
	a.Talk("The new cluster has its own root key. Replace the copies that you keep of your keys and of that file.")
	a.Talk("Live directories and the docker command belong to a host, and are not restored. See the runbook \"Set up a moved server again\".")
	c.warnOfLocalKeys()
	return outcome
}

// isFinal reports whether the result of its restore ends a rebuild. A project that fails beside others that work may do so
// every time, and is left to `colloid restore`. On new addresses, the routes often lack only their DNS records.
func isFinal(outcome error) bool {
	failure, hasStatus := errors.AsType[*exit.Error](outcome)
	if !hasStatus {
		return outcome == nil
	}

	wasInterrupted := failure.Code == exit.Interrupted || failure.Code == exit.Unreachable
	return failure.Code == exit.NeedsDNS || (errors.Is(outcome, restore.ErrPartial) && !wasInterrupted)
}

func (r *rebuild) open(a *client.App) (*change, error) {
	contexts, err := a.Contexts()
	if err != nil {
		return nil, err
	}

	target, err := contextNamed(a, cmp.Or(r.name, contexts.Current, "default"))
	if err != nil {
		return nil, err
	}

	if r.path == "" {
		if err := checkWorkingCopy(a, target); err != nil {
			return nil, err
		}
	}

	path, err := filepath.Abs(cmp.Or(r.path, target.ClusterFilePath()))
	if err != nil {
		return nil, err
	}

	f, err := clusterfile.Read(path)
	if err != nil {
		return nil, exit.Errorf(exit.Usage, "read the cluster file: %w", err)
	}
	if !slices.Contains([]string{"", f.Cluster, f.Restoring}, target.Cluster) {
		return nil, exit.Errorf(exit.Usage, "context %s names another cluster than %s\n  Update the file, or choose another --name.",
			target.Name, path)
	}

	c := newChange(a, r.options, target, f, path)
	if c.backupHost() == nil || f.Cluster == "" {
		return nil, exit.Errorf(exit.Usage, "%s names no cluster with a backup destination\n"+
			"  If this copy of the file is older than your backups, you can restore those without it:\n"+
			"  1. Create a cluster with `colloid init HOST --name NAME`, under a new name.\n"+
			"  2. Give it the old destination, key and password with `colloid backups setup DESTINATION`.\n"+
			"  3. Run `colloid restore --all`.", path)
	}
	return c, nil
}

// backupHost returns the first host that has a backup destination, or nil.
func (c *change) backupHost() *clusterfile.Host {
	for _, entry := range c.file.Hosts {
		if hasKeyword(c.file.Statements(entry, "backup"), "destination") {
			return entry
		}
	}
	return nil
}

func hasKeyword(statements []string, keyword string) bool {
	return slices.ContainsFunc(statements, func(text string) bool { return strings.HasPrefix(text, keyword+" ") })
}

// succeed turns the file into that of a new cluster on the given hosts.
func (c *change) succeed(ctx context.Context, destinations []ssh.Destination) error {
	f := c.file
	if len(destinations) > 0 && len(destinations) != len(f.Hosts) {
		return exit.Errorf(exit.Usage, "%s has %s\n  Name the same number of new hosts, or edit the file first.", c.path, output.Counted(len(f.Hosts), "host"))
	}
	if err := c.checkLost(destinations); err != nil {
		return err
	}

	for i, entry := range f.Hosts {
		if len(destinations) == 0 && c.isRevoked(entry.Cell) {
			return unchanged(fmt.Sprintf("%s was revoked: name the new hosts", entry.Destination))
		}

		entry.Cell = ""
		if len(destinations) > 0 {
			c.moveEntry(ctx, entry, destinations[i])
		}
	}

	f.Restoring, f.Cluster = f.Cluster, ""
	for _, policy := range policiesOf(f) {
		policy["edged"] = slices.DeleteFunc(policy["edged"], func(text string) bool { return strings.HasPrefix(text, "dns_predecessor ") })
		if hasKeyword(policy["edged"], "dns_provider") {
			policy["edged"] = append(policy["edged"], "dns_predecessor "+f.Restoring)
		}
	}

	if err := c.enrol(); err != nil {
		return err
	}

	// No host is left to tell whether the file is current, so the operator has to check who gets access.
	c.roster = rosterChange{added: f.Roster(), isRecovery: true}
	c.risks = append(c.risks, fmt.Sprintf("the new cluster trusts the operators above and the backup, and takes over the DNS "+
		"records and backups of cluster %s, which must stay off", f.Restoring))
	return nil
}

// checkLost returns an error if a member of the file's cluster answers at a host of the file, the context or the command.
func (c *change) checkLost(destinations []ssh.Destination) error {
	candidates := map[ssh.Destination]bool{}
	for _, destination := range slices.Concat(destinations, c.target.Cells) {
		candidates[destination] = true
	}
	for _, entry := range c.file.Hosts {
		if !c.isRevoked(entry.Cell) {
			candidates[entry.Destination] = true
		}
	}

	answers := make(chan error, len(candidates))
	for destination := range candidates {
		go func() { answers <- c.checkLostAt(destination) }()
	}

	var err error
	for range candidates {
		err = cmp.Or(err, <-answers)
	}
	return err
}

func (c *change) checkLostAt(destination ssh.Destination) error {
	session, status, err := (&machine{app: c.app, destination: destination}).connect()
	if errors.Is(err, client.ErrNotInstalled) {
		return nil
	}
	if err != nil {
		// A new server seldom has a login on the old one, so this failure does not show that the host is off.
		c.app.Talk("warning: cannot ask %v\n  Make sure that the old cluster no longer runs there.", err)
		return nil
	}

	session.Close()
	if status.Cell.Cluster != c.file.Cluster {
		return nil
	}
	return unchanged(fmt.Sprintf("the cluster is not lost, because %s answers\n"+
		"  To replace single hosts, use `colloid cells replace`. To rebuild anyway, turn that host off first.", destination))
}

// resume continues a rebuild whose new cluster exists.
func (c *change) resume(ctx context.Context, destinations []ssh.Destination) error {
	for _, destination := range destinations {
		if c.file.Host(destination) == nil {
			return exit.Errorf(exit.Usage, "a rebuild on other hosts than %s is under way\n  Change them in %s.", destination, c.path)
		}
	}
	return c.survey(ctx)
}

// restore restores a backup of the lost cluster, by default the newest one.
func (c *change) restore(ctx context.Context, backup string) error {
	cell := c.backupHost().Cell
	var status *api.Status
	err := poll(ctx, startTimeout, func() (err error) {
		status, err = c.seed.session.Status()
		return cmp.Or(err, c.checkRestorable(status, cell))
	})
	if err != nil {
		return exit.Errorf(exit.Failed, "%w\n  See `colloid status`.", err)
	}

	if backup == "" {
		backup, err = backups.Newest(ctx, c.seed.session, status, cell, c.file.Restoring)
	}
	if err != nil {
		return err
	}

	return c.app.With(func(s *client.Session) error { return restore.Lost(ctx, s, backup, cell, c.yes) })
}

// checkRestorable returns nil once a cell offers its backups, and every cell takes work.
func (c *change) checkRestorable(status *api.Status, cell string) error {
	isOffered := func(h api.BackupHost) bool { return h.Cell == cell && h.State != api.BackupDown }
	if !slices.ContainsFunc(status.Backups, isOffered) {
		return errors.New("the host's backup service does not answer")
	}

	for _, entry := range c.file.Hosts {
		isPlaced := slices.ContainsFunc(status.Cells, func(m api.CellInfo) bool { return m.ID == entry.Cell && m.InPlacement })
		if !isPlaced {
			return fmt.Errorf("%s does not accept workloads yet", entry.Destination)
		}
	}
	return nil
}
