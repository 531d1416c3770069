package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/cli/security"
	"colloid.net/cli/volumes"
	"colloid.net/ipc/api"
)

const setupHelp = `The SSH user must be root, or able to use sudo without a password. The command checks each host and shows what it
will change there. On a terminal, it then asks for confirmation. It is safe to interrupt and to repeat.

By default, a host serves HTTP and HTTPS on ports 80 and 443, lets admins use exec and cp, and stores synchronous
volumes. The --no flags turn these off; to turn one off later, use "colloid cluster policy rm". With synchronous
volumes, the host's kernel mounts ext4 images that other hosts have written.

Without --packages, the command looks for Colloid's packages in $COLLOID_PACKAGES, then where this context last
found them, and then in ../dist, relative to the colloid binary. Otherwise it copies the .deb that is installed on this
machine. A new host must get the version that the cluster runs.`

// registerSetUp adds the flags of a command that sets up hosts.
func (o *options) registerSetUp(command *cobra.Command) {
	o.setsUpHosts = true
	o.consent.register(command)
	o.packageFlags.register(command)
}

// defaultGrants is the policy of a new cluster.
var defaultGrants = []struct {
	flag, usage, policy string
	statements          []string
	// choices are the keywords with which a host has made its own choice. An exec statement applies to all operators, so
	// adding one would widen the access of those that the host lists.
	choices []string
}{
	{
		"no-ingress", "do not serve HTTP and HTTPS on ports 80 and 443",
		"edged", []string{"listen http :80", "listen https :443"}, []string{"listen"},
	},
	{"no-exec", "do not allow exec and cp", "runnerd", []string{"exec *"}, []string{"exec", "operator"}},
	{"no-sync-volumes", "do not allow synchronous volumes", "mountd", []string{"sync_volumes true"}, []string{"sync_volumes"}},
}

// withheld holds the flags that withhold the default grants, by policy.
type withheld map[string]*bool

func (w withheld) register(command *cobra.Command) {
	for _, g := range defaultGrants {
		w[g.policy] = command.Flags().Bool(g.flag, false, g.usage)
	}
}

// addHost adds a host to the file. It goes without the grants that are withheld, or that it has decided on itself.
func (c *change) addHost(ctx context.Context, destination ssh.Destination, w withheld) error {
	entry := clusterfile.NewHost(destination)
	c.file.Hosts = append(c.file.Hosts, entry)
	if err := c.inspectHosts(ctx); err != nil {
		return err
	}

	c.hosts[entry].isAdded = true
	for _, g := range defaultGrants {
		own := c.hosts[entry].policyFile(g.policy).statements()
		own = slices.DeleteFunc(own, func(s statement) bool { return !slices.Contains(g.choices, s.words[0]) })
		for _, s := range own {
			entry.Policy[g.policy] = append(entry.Policy[g.policy], s.text)
		}

		hasChosen := *w[g.policy] || len(own) > 0
		isBlocked := g.policy == "edged" && !hasChosen && c.yieldsWebPorts(entry)
		if isBlocked && len(c.file.Hosts) == 1 {
			delete(c.file.Policy, g.policy)
		}

		isShared := len(c.file.Policy[g.policy]) > 0
		if isShared && (hasChosen || isBlocked) {
			entry.Withhold(clusterfile.SettingOf(g.policy, g.statements[0]))
		}
	}
	return nil
}

// yieldsWebPorts reports whether a host of a new cluster becomes no edge, because another server has its ports, and says so.
func (c *change) yieldsWebPorts(entry *clusterfile.Host) bool {
	if !c.isInit || len(c.file.Policy["edged"]) == 0 || c.hosts[entry].facts["web_ports"] != "taken" {
		return false
	}

	c.app.Talk("another server listens on port 80 or 443 of %s, so Colloid leaves those ports alone, as with --no-ingress", entry.Destination)
	return true
}

// InitCommand returns `colloid init`.
func InitCommand(a *client.App) *cobra.Command {
	var o options
	var name string
	w := withheld{}
	command := &cobra.Command{
		Use:   "init [USER@]HOST[:PORT]...",
		Short: "Set up a new cluster, over SSH or on this machine",
		Long: `Installs Colloid on one or more hosts, and joins them into a new cluster. The cluster becomes the current context, so
later commands act on it. You can add more hosts at any time with "colloid cells add".

The host localhost, without a port, is this machine itself, and needs no SSH. If another server has port 80 or 443,
the command acts as with --no-ingress.

The cluster accepts only signed changes. The command creates the signing keys on your machine, and they stay there.
It also writes the cluster file, colloid.cluster or NAME.cluster, to the working directory. That file lists the
hosts and their settings, so keep it in version control.

` + setupHelp,
		Example: "  colloid init root@host1\n  colloid init localhost\n  colloid init root@host1 root@host2\n" +
			"  colloid init admin@host1 --name staging --packages dist --no-ingress",
		Args: cobra.MinimumNArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			destinations, err := client.Destinations(arguments)
			if err != nil {
				return err
			}

			target, err := contextNamed(a, name)
			if err != nil {
				return err
			}

			if err := resolveLocalhost(a, target, destinations); err != nil {
				return err
			}

			c, err := openFirst(command.Context(), a, o, target, destinations[0], w)
			if err != nil {
				return err
			}
			if err := c.addCells(command.Context(), destinations, w); err != nil {
				return err
			}

			c.warnOfRemoteDocker()
			if o.dryRun {
				return nil
			}

			a.Data("The cluster is ready. The current context is now %s.\n"+
				"The cluster file is %s. Keep it in version control.\n%s", name, c.path, c.nextStep())
			return a.UpdateContexts(func(contexts *client.Contexts) error {
				contexts.Current = name
				return nil
			})
		},
	}

	command.Flags().StringVar(&name, "name", "default", "name of the new context")
	o.registerSetUp(command)
	w.register(command)
	return command
}

// contextNamed returns the saved context with a name, or a new one.
func contextNamed(a *client.App, name string) (*client.Context, error) {
	if a.Socket != "" || a.SSH != "" || a.Context != "" {
		return nil, exit.Errorf(exit.Usage, "this command creates a context\n"+
			"  Name it with --name, and omit --socket, --ssh and --context.")
	}
	if err := client.CheckContextName(name); err != nil {
		return nil, err
	}

	contexts, err := a.Contexts()
	if err != nil {
		return nil, err
	}
	return cmp.Or(contexts.All[name], &client.Context{Name: name}), nil
}

// openFirst begins a cluster file with one host, or opens the file of an earlier init of that host.
func openFirst(ctx context.Context, a *client.App, o options, target *client.Context, first ssh.Destination, w withheld,
) (*change, error) {
	path := target.ClusterFilePath()
	taken := exit.Errorf(exit.Usage, "context %s or the file %s already belongs to another cluster\n"+
		"  To add a host to that cluster, use `colloid cells add`. If its hosts are lost, use `colloid cluster rebuild`.\n"+
		"  To create a second cluster, choose another --name.", target.Name, path)

	f, err := clusterfile.Read(path)
	switch {
	case err == nil && f.Host(first) != nil && cmp.Or(target.Cluster, f.Cluster) == f.Cluster && !f.Root.IsZero():
		c := newChange(a, o, target, f, path)
		c.isInit = true
		return c, c.survey(ctx)
	case !errors.Is(err, fs.ErrNotExist) || target.Cluster != "":
		return nil, taken
	}

	c := newChange(a, o, target, &clusterfile.File{Policy: clusterfile.Policy{}}, path)
	c.isInit = true
	for _, g := range defaultGrants {
		if !*w[g.policy] {
			c.file.Policy[g.policy] = slices.Clone(g.statements)
		}
	}

	if err := c.enrol(); err != nil {
		return nil, err
	}
	return c, c.addHost(ctx, first, w)
}

// applyFor is like apply for a command that succeeds if the given hosts are members, even while others are down.
func (c *change) applyFor(ctx context.Context, destinations []ssh.Destination) error {
	for _, destination := range destinations {
		entry := c.file.Host(destination)
		if entry.Cell == "" || c.runsItsCell(entry) {
			continue
		}

		reason := fmt.Errorf("Colloid is not running on %s\n"+
			"  Start it there with `systemctl start colloid.target`. If the host is lost, use `colloid cells replace`.", destination)
		if c.hosts[entry] != nil {
			reason = cmp.Or(c.whyOutOfReach(entry), reason)
		}
		return unchanged(reason.Error(), "  If all hosts are lost, use `colloid cluster rebuild`.")
	}

	c.named, c.toleratesMissed = destinations, true
	return c.apply(ctx)
}

// AddCommand returns `colloid cells add`.
func AddCommand(a *client.App) *cobra.Command {
	var o options
	w := withheld{}
	command := &cobra.Command{
		Use:   "add [USER@]HOST[:PORT]...",
		Short: "Set up hosts over SSH and join them to the cluster",
		Long: `Installs Colloid on each host, and adds the host to the cluster, the cluster file and the context. The new hosts get
the policy that the cluster file sets for all hosts.

Existing volumes gain a copy on the new hosts while their services keep running. The command waits for those copies,
and then says what a dead host would cost. It asks first if each commit would wait for a round trip of over 35 ms.

A new host publishes the cluster's ports too, and no other host's firewall protects them there. The command therefore
refuses while a port other than 80 and 443 is published on all addresses, unless ufw or firewalld opens that port to all.

` + setupHelp,
		Example: "  colloid cells add root@host2 root@host3",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			destinations, err := client.Destinations(arguments)
			if err != nil {
				return err
			}

			c, err := openChange(command.Context(), a, o)
			if err != nil {
				return err
			}
			return c.addCells(command.Context(), destinations, w)
		},
	}

	o.registerSetUp(command)
	o.registerOpenPorts(a, command)
	w.register(command)
	return command
}

func (c *change) addCells(ctx context.Context, destinations []ssh.Destination, w withheld) error {
	for _, destination := range destinations {
		entry := c.file.Host(destination)
		if entry != nil && c.hasDeparted(entry) {
			c.moveEntry(ctx, entry, destination)
		}
		if entry != nil {
			continue
		}

		if err := c.addHost(ctx, destination, w); err != nil {
			return err
		}
	}

	return c.applyAndAnnounce(ctx, destinations...)
}

func (c *change) applyAndAnnounce(ctx context.Context, destinations ...ssh.Destination) error {
	if err := c.applyFor(ctx, destinations); err != nil || c.dryRun {
		return err
	}

	for _, destination := range destinations {
		c.app.Data("%s is a member of the cluster", destination)
		c.app.Result.Add(client.KindHost, destination.String(), "added")
	}

	c.warnOfLocalKeys()
	c.noteMovedProjects()
	return c.reportRedundancy(ctx)
}

// moveEntry gives the labels and the policy of a host to a machine that has yet to join. If that is at another
// destination, it does not get the old one's addresses.
func (c *change) moveEntry(ctx context.Context, entry *clusterfile.Host, to ssh.Destination) {
	isSameMachine := entry.Destination.Host == to.Host
	if entry.Destination != to {
		delete(c.hosts, entry)
	}

	entry.Destination, entry.Cell = to, ""
	if isSameMachine {
		return
	}

	for policy, statements := range entry.Policy {
		entry.Policy[policy] = nil
		for _, text := range statements {
			if clusterfile.SettingOf(policy, text).IsAddress() {
				text = c.readdress(ctx, to, text)
			}
			if text != "" {
				entry.Policy[policy] = append(entry.Policy[policy], text)
			}
		}
	}
}

// readdress returns the statement that replaces an address of another machine, or "" if the operator has to give one.
func (c *change) readdress(ctx context.Context, to ssh.Destination, old string) string {
	words := strings.Fields(old)
	previous, _ := netip.ParseAddr(words[len(words)-1])
	address := to.Address(ctx)

	// The operator may log in through a private network that the site's clients cannot reach.
	isAlike := address.IsGlobalUnicast() && address.IsPrivate() == previous.IsPrivate() && !sharedAddresses.Contains(address)
	if words[0] == "public_address" && isAlike {
		return "public_address " + address.String()
	}

	c.app.Talk("warning: %s does not inherit %q, because that setting belongs to one host\n"+
		"  Set the new host's own value with `colloid cluster policy add --host`.", to, old)
	return ""
}

// sharedAddresses (RFC 6598) are common in VPNs.
var sharedAddresses = netip.MustParsePrefix("100.64.0.0/10")

// ReplaceCommand returns `colloid cells replace`.
func ReplaceCommand(a *client.App) *cobra.Command {
	var o options
	command := &cobra.Command{
		Use:   "replace OLD-HOST [[USER@]NEW-HOST[:PORT]]",
		Short: "Set up a host in place of a dead or revoked one",
		Long: `Removes OLD-HOST from the cluster, and sets up NEW-HOST with the same labels and policy, as "colloid cells add"
would. OLD-HOST is its name in the cluster file or in "colloid cells". Without NEW-HOST, the command expects the new
machine at the old SSH address. It is safe to interrupt and to repeat.

If the cluster has only one host, NEW-HOST can be a server that was started from a disk image of that host. The command
then asks whether the original is off for good, and continues with the workloads and the data of the image.

If the old machine or its disk may be in other hands, run "colloid cells revoke" first.`,
		Example: "  colloid cells replace host2\n  colloid cells replace host2 root@host4",
		Args:    cobra.RangeArgs(1, 2),
		RunE: func(command *cobra.Command, arguments []string) error {
			destinations, err := client.Destinations(arguments)
			if err != nil {
				return err
			}

			c, err := openChange(command.Context(), a, o)
			if err != nil {
				return err
			}

			destinations[0] = c.resolveHostname(destinations[0])
			next := destinations[len(destinations)-1]
			if err := c.replaceHost(command.Context(), destinations[0], next); err != nil || c.dryRun {
				return err
			}

			// A context refuses a cell that it does not know, so other operators would lose one host with each replacement.
			a.Talk("Commit %s, and have the other operators run `colloid context set` again. They cannot use %s until then.", c.path, next)
			return nil
		},
	}

	o.registerSetUp(command)
	o.registerOpenPorts(a, command)
	return command
}

// resolveHostname returns the file's destination for the name that `colloid status` shows. The file may know that host by its
// address, as after `colloid init localhost`. Any other name is returned as it is.
func (c *change) resolveHostname(name ssh.Destination) ssh.Destination {
	if c.file.Host(name) != nil || c.seed == nil {
		return name
	}

	cell, err := client.FindCell(c.seed.status.Cells, name.Host)
	entry := c.file.HostOf(cell.ID)
	if err != nil || cell.Hostname != name.Host || entry == nil {
		return name
	}

	name.Host, name.Port = entry.Destination.Host, entry.Destination.Port
	return name
}

// errNoHost names the hosts that the file has in place of a destination.
func (c *change) errNoHost(destination ssh.Destination) error {
	var listed []string
	for _, entry := range c.file.Hosts {
		listed = append(listed, entry.Destination.String())
	}
	return exit.Errorf(exit.Usage, "%s has no host %s\n  Name one of these: %s.", c.path, destination, strings.Join(listed, ", "))
}

func (c *change) replaceHost(ctx context.Context, old, next ssh.Destination) error {
	if h, original := c.findOriginal(ctx, next); original != "" {
		return c.adoptCopy(ctx, h, original)
	}

	entry, successor := c.file.Host(old), c.file.Host(next)
	switch {
	case entry == nil && successor == nil:
		return c.errNoHost(old)
	case entry == nil, entry == successor && c.runsItsCell(entry): // an earlier run has come this far
		return c.applyAndAnnounce(ctx, successor.Destination)
	case successor != nil && successor != entry:
		return exit.Errorf(exit.Usage, "%s is already in the cluster file", next)
	case c.runsItsCell(entry):
		return unchanged(fmt.Sprintf("%s is running, so it cannot be replaced\n"+
			"  Add the new host with `colloid cells add`, and then run `colloid cells leave` on the old host.", old))
	case c.seed == nil:
		return unchanged(c.seedErr.Error(), "  If all hosts are lost, use `colloid cluster rebuild`.")
	case !c.knowsMembers():
		return unchanged(c.seed.disagreement.Error())
	case entry == successor && entry.Cell != "" && !c.hasDeparted(entry) && !c.wasReinstalled(entry):
		return unchanged(fmt.Sprintf("no new machine answers at %s\n  Reinstall that machine, or name another host.", old))
	}

	if cell := entry.Cell; cell != "" && !c.hasDeparted(entry) {
		c.app.Data("forget cell %s of %s", cell, entry.Destination)
		volumes.WarnOfLostData(c.app, c.seed.status, cell)
		volumes.NoteDeparture(c.app, c.seed.status, cell)
		c.seed.membership.Cells = slices.DeleteFunc(c.seed.membership.Cells, func(other api.CellInfo) bool { return other.ID == cell })
		c.prepare = func() error {
			keys := security.LinkKeysOf(c.seed.session, c.seed.status, cell)
			if err := c.seed.forget(ctx, cell); err != nil {
				return err
			}

			c.linkKeys = append(c.linkKeys, keys)
			return nil
		}
	}

	next.User = cmp.Or(next.User, entry.Destination.User)
	c.moveEntry(ctx, entry, next)
	return c.applyAndAnnounce(ctx, next)
}
