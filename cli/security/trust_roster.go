package security

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/canonjson"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
)

// roster is the document of "colloid trust export": the statements that root keys have signed.
type roster []*trust.Statement

func rosterOf(l *trust.Store) roster {
	return slices.DeleteFunc(l.Statements(), func(s *trust.Statement) bool { return !s.NeedsRoot() })
}

// addTo verifies the roster and adds it to a trust store, which need not know the earlier root keys.
func (r roster) addTo(l *trust.Store) error {
	if len(r) == 0 || slices.Contains(r, nil) {
		return exit.Errorf(exit.Failed, "the roster is empty\n  See `colloid trust show`.")
	}

	for _, s := range slices.SortedFunc(slices.Values(r), trust.Compare) {
		err := s.Verify()
		if err == nil && (s.Subject != trust.SubjectRoot || s.Signer == l.Root) {
			_, err = l.Add(s)
		}
		if err != nil {
			return exit.Errorf(exit.Failed, "the roster is outdated, altered or from another root key: %.100q: %w", s.Subject, err)
		}
	}

	return nil
}

// nextEpoch uses the clock so that the statements of an interrupted change never belong to a later one.
func nextEpoch(epoch uint64) uint64 { return max(epoch+1, uint64(time.Now().UnixMilli())) }

func signRoster(root ed25519.PrivateKey, cluster trust.ID, epoch uint64, operators []trust.Operator,
	control trust.Control) (roster, error) {
	if !slices.ContainsFunc(operators, func(o trust.Operator) bool { return o.Role == trust.RoleAdmin }) {
		return nil, exit.Errorf(exit.Usage, "the roster would have no admin\n  Add another one first.")
	}

	r := roster{{Subject: trust.SubjectRoster}}
	if !control.Plane.IsZero() {
		r[0].Value, _ = canonjson.Marshal(control) // has only a digest and a count
	}

	for _, o := range operators {
		value, _ := canonjson.Marshal(o) // has only strings
		r = append(r, &trust.Statement{Subject: trust.PrefixOperator + o.Name, Value: value})
	}

	for _, s := range r {
		s.Header = (trust.Header{Cluster: cluster, Epoch: epoch, Revision: 1})
		if s.Sign(root) != nil {
			return nil, exit.Errorf(exit.Usage, "%s is too large\n  Use fewer or shorter prefixes.", s.Subject)
		}
	}

	return r, nil
}

// amend makes a roster follow one of the same epoch. A changed entry gets a higher revision, and the others stay as they are.
func (r roster) amend(current *trust.Store, root ed25519.PrivateKey) error {
	for i, s := range r {
		heads := current.Heads[s.Subject]
		if len(heads) == 0 {
			continue
		}
		if len(heads) == 1 && bytes.Equal(heads[0].Value, s.Value) {
			r[i] = heads[0]
			continue
		}

		// With the clock, two admins who extend one entry at once do not choose the same revision.
		s.Revision = uint64(time.Now().UnixMilli())
		s.Supersede(heads)
		if err := s.Sign(root); err != nil {
			return exit.Errorf(exit.Usage, "%s is too large\n  Use fewer or shorter prefixes.", s.Subject)
		}
	}
	return nil
}

// publishRoster stores a roster. If it begins an epoch, the current statements are signed again first, and the
// statement that puts everything into effect is stored last. An interruption therefore changes nothing, except that the
// removed keys, which are disabled before all else, stay so.
func publishRoster(g *client.Signer, r roster, current []*trust.Statement) error {
	before := g.Clone()
	if err := r.addTo(&g.Verified.Store); err != nil {
		return err
	}

	all := slices.DeleteFunc(rosterOf(&g.Verified.Store), before.Obsolete)
	slices.Reverse(all)
	if g.Epoch == before.Epoch {
		return amendRoster(g, all)
	}
	if o, _ := g.Operator(trust.PublicKey(g.Key)); o.Role != trust.RoleAdmin {
		return exit.Errorf(exit.Failed, "this change signs all workloads again\n  Set $%s to the key of an admin in the new roster.",
			client.EnvironmentOperatorKey)
	}

	storeDisablings(g.Session, r)

	for _, key := range g.Unsigned() {
		if g.Controlled() {
			break // its leader signs them
		}
		g.Session.App.Talk("warning: %s has no valid signature, and so gets no new one\n  Apply it from its file.", client.NameOf(key))
	}

	current = carriedOver(current, &g.Verified.Store)
	for _, line := range reviewList(before, &g.Verified.Store, current) {
		g.Session.App.Talk("%s", line)
	}

	last := slices.IndexFunc(all, func(s *trust.Statement) bool { return s.Subject == trust.SubjectRoster })
	drafts := redraft(g, before, current)
	if err := g.Store(slices.Concat(drafts, all[:last])...); err != nil {
		return err
	}
	return beginEpoch(g, before, drafts, all[last:])
}

// amendRoster stores entries of the current epoch, and makes sure that no later one has voided them.
func amendRoster(g *client.Signer, entries roster) error {
	if err := g.Store(entries...); err != nil {
		return err
	}

	now, err := g.Session.Verify(trust.SubjectRoster)
	if err == nil && now.Epoch > g.Epoch {
		return errRosterChanged
	}
	return nil // the entries are stored, even if no host can confirm the epoch
}

// carriedOver returns the statements that an admin signs again in the new epoch of a trust store.
func carriedOver(current []*trust.Statement, after *trust.Store) []*trust.Statement {
	return slices.DeleteFunc(slices.Clone(current), func(s *trust.Statement) bool {
		// The control plane's leader signs the workloads again when it sees the roster.
		signedByLeader := s.Subject == trust.SubjectBundle || (s.IsWorkload() && after.Controlled())
		// The new epoch refuses all that a range tombstone has retired.
		return s.NeedsRoot() || signedByLeader || s.Subject == trust.SubjectDeleted
	})
}

// reviewList returns a line for each statement whose signer a change of the roster removes.
func reviewList(before, after *trust.Store, carried []*trust.Statement) (lines []string) {
	for _, s := range carried {
		_, stays := after.Operator(s.Signer)
		o, was := before.Entry(s.Signer)
		if !was || stays || o.Role == trust.RoleControl {
			continue
		}

		lines = append(lines, "review: the removed key of "+o.Name+" signed "+describeStatement(s))
	}

	if len(lines) > 0 {
		lines = append(lines, "These changes stay in effect. If the key was stolen, check them with `colloid up --dry-run` and `colloid cells`.",
			"warning: `colloid rollback` may refuse the releases of a removed key, so keep their files")
	}

	return lines
}

// describeStatement returns a noun phrase for what a statement does. It calls a cell by its ID, because a cell that a thief
// has admitted could take any host name.
func describeStatement(s *trust.Statement) string {
	kind, rest, _ := strings.Cut(s.Subject, ".")
	name, setting, _ := strings.Cut(rest, ".")

	var text string
	switch prefix := kind + "."; {
	case s.IsWorkload() && len(s.Value) == 0:
		return "the deletion of " + name
	case s.IsWorkload():
		return "the current version of " + name
	case s.Subject == trust.SubjectFreeze:
		text = "the deployment freeze"
	case prefix == trust.PrefixAdmit:
		text = "the admission of cell " + name
	case prefix == trust.PrefixRevoke:
		text = "the revocation of cell " + name
	case prefix == trust.PrefixForget:
		text = "the removal of cell " + name
	case prefix == trust.PrefixRestore:
		text = "a temporary permission for cell " + name + " to overwrite volumes"
	case prefix == trust.PrefixRead:
		text = "a temporary permission for cell " + name + " to read backups"
	case prefix == trust.PrefixTransfer:
		text = "the permission for volume " + name + " to read a backup"
	case kind == "cell":
		text = "the " + setting + " of cell " + name
	case kind == "volume":
		text = "the deletion of volume " + name
	default:
		text = s.Subject
	}

	if len(s.Value) == 0 {
		return "the end of " + text
	}
	return text
}

// rosterEdit is a change of the roster in progress.
type rosterEdit struct {
	operators []trust.Operator
	disabled  []trust.Operator // by an interrupted change, which this one completes
	newEpoch  bool             // a key loses rights
	nextRoot  string           // file for a new root key
	isRepeat  bool             // another change has interrupted this one, and may have completed its removals
}

func (e *rosterEdit) remove(name string) (found bool) {
	count := len(e.operators)
	e.operators = slices.DeleteFunc(e.operators, func(o trust.Operator) bool { return o.Name == name })
	found = len(e.operators) < count
	e.newEpoch = e.newEpoch || found
	return found || e.isRepeat || slices.ContainsFunc(e.disabled, func(o trust.Operator) bool { return o.Name == name })
}

func errOperatorName(name string) error {
	return exit.Errorf(exit.Usage, "invalid operator name %.80q\n  Use a-z, 0-9 and -.", name)
}

// add lists an operator, in place of any other with that name. Only a loss of rights begins an epoch, because that signs all
// workloads again, and so undoes the changes on the other side of a partition.
func (e *rosterEdit) add(o trust.Operator) error {
	e.operators = slices.DeleteFunc(e.operators, o.Extends)
	e.remove(o.Name)
	if err := o.Check(); err != nil {
		return exit.Errorf(exit.Usage, "%w", err)
	}
	if slices.ContainsFunc(e.operators, func(other trust.Operator) bool { return other.Key == o.Key }) {
		return exit.Errorf(exit.Usage, "another operator already has this key\n  See `colloid trust show`.")
	}

	e.operators = append(e.operators, o)
	return nil
}

func errWrongRoot() error {
	return exit.Errorf(exit.Failed, "--root-key is not the cluster's current root key\n  See `colloid trust show`.")
}

// editRoster applies a change to the roster in l and passes the signed result to save.
func editRoster(a *client.App, l *trust.Store, root ed25519.PrivateKey, change func(*rosterEdit) error,
	save func(roster) error) (err error) {
	if trust.PublicKey(root) != l.Root {
		return errWrongRoot()
	}

	e, epoch, chain := rosterEdit{operators: l.Operators(), disabled: l.Disabled()}, l.Epoch, slices.Clone(l.Heads[trust.SubjectRoot])
	if err := change(&e); err != nil {
		return err
	}

	for _, member := range l.Members() {
		if !slices.ContainsFunc(e.operators, func(o trust.Operator) bool { return o.Name == member.Name && o.Role == member.Role }) {
			return exit.Errorf(exit.Usage, "%s is a member of the control plane\n  Use `colloid cluster control rm`.", member.Name)
		}
	}

	if e.newEpoch || len(e.disabled) > 0 {
		epoch = nextEpoch(l.LastEpoch())
	}

	disablings, err := signDisablings(root, l, epoch, e.operators)
	if err != nil {
		return err
	}

	if previous := root; e.nextRoot != "" {
		root, err = createRootKey(a, e.nextRoot)
		if err != nil {
			return err
		}
		next := trust.PublicKey(root)
		s := &trust.Statement{Subject: trust.SubjectRoot, Value: next[:], Header: trust.Header{Cluster: l.Cluster, Revision: epoch}}
		chain, err = append(chain, s), s.Sign(previous)
	}

	r, invalid := signRoster(root, l.Cluster, epoch, e.operators, l.Control())
	err = cmp.Or(err, invalid)
	if err == nil && epoch == l.Epoch {
		err = r.amend(l, root)
	}
	if err == nil {
		err = save(slices.Concat(chain, r, disablings))
	}

	if err != nil {
		return err
	} else if e.nextRoot != "" {
		advisePin(a, e.nextRoot, trust.PublicKey(root))
		return nil
	}

	return printRoster(a, e.operators)
}

// changeRoster publishes the newest roster that any host has, with a change. It begins again if another change comes first.
func changeRoster(s *client.Session, root ed25519.PrivateKey, change func(*rosterEdit) error) error {
	const attemptsMax = 4
	for attempt := 1; ; attempt++ {
		var createsRoot bool // its file cannot be created twice
		err := changeRosterOnce(s, root, func(e *rosterEdit) error {
			e.isRepeat = attempt > 1
			err := change(e)
			createsRoot = e.nextRoot != ""
			return err
		})
		if !errors.Is(err, errRosterChanged) || createsRoot || attempt == attemptsMax {
			return err
		}
	}
}

func changeRosterOnce(s *client.Session, root ed25519.PrivateKey, change func(*rosterEdit) error) error {
	g, err := client.NewRosterSigner(s)
	if err != nil {
		return err
	}

	former, current := withoutFormerOperators(g)
	edit := func(e *rosterEdit) error {
		for _, name := range former {
			e.remove(name)
		}
		return change(e)
	}
	return editRoster(s.App, &g.Verified.Store, root, edit, func(r roster) error { return publishRoster(g, r, current) })
}

// withoutFormerOperators returns the names of the roster's operators whom the cluster file records as removed, and the
// statements that may be signed again. The roster has such an operator if the hosts that answer have withheld a newer one.
func withoutFormerOperators(g *client.Signer) (former []string, current []*trust.Statement) {
	current = g.Statements()
	f, path := g.Session.App.ClusterFile()
	if f == nil {
		return nil, current
	}

	for _, o := range g.Operators() {
		if _, wasRemoved := f.Removed[o.Name]; !wasRemoved || f.Operator(o.Key) != nil {
			continue
		}

		former = append(former, o.Name)
		g.Session.App.Talk("warning: the roster has operator %s, whom %s records as removed, so the new one does not", o.Name, path)

		// With that key and an old roster, a single host could have made up any statement.
		isDoubtful := func(s *trust.Statement) bool { return !g.IsConfirmed && s.Signer == o.Key && !s.NeedsRoot() }
		for _, s := range current {
			if isDoubtful(s) {
				g.Session.App.Talk("warning: %s is not signed again, because only %s shows that %s has signed it\n"+
					"  Repeat that change if it is genuine.", s.Subject, g.Session.Path, o.Name)
			}
		}
		current = slices.DeleteFunc(current, isDoubtful)
	}

	return former, current
}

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
