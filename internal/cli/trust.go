package cli

import (
	"cmp"
	"crypto/ed25519"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/internal/launcher"
	"colloid.net/internal/safepath"
	"colloid.net/internal/trust"
	"colloid.net/internal/trustfile"
	"colloid.net/ipc/api"
	"colloid.net/workload"
)

func trustCommand(a *app) *cobra.Command {
	command := &cobra.Command{
		Use: "trust", Short: "Require operator signatures for changes",
		Long: `After "colloid trust init", applies, deletes, admissions and revocations need the signature of an operator in a
roster that the root key has signed. The usual commands sign with your operator key (see "colloid operator").`,
		Example: "  colloid trust init\n  colloid trust show",
	}
	command.AddCommand(trustInitCommand(a), trustPinCommand(a), trustShowCommand(a), trustAdmitCommand(a))
	command.AddCommand(rosterCommands(a)...)
	command.AddCommand(rosterFileCommands(a)...)
	return command
}

// online adapts a function that needs the daemon to cobra.
func online(a *app, run func(*session, []string) error) func(*cobra.Command, []string) error {
	return func(_ *cobra.Command, arguments []string) error {
		return a.with(func(s *session) error { return run(s, arguments) })
	}
}

func trustInitCommand(a *app) *cobra.Command {
	var rootFile, name string
	var replace bool
	command := &cobra.Command{
		Use: "init", Short: "Create a root key and sign the current cells and workloads",
		Long: `Creates the root key, and your operator key if you have none. It makes you an admin and signs the current cells
and workloads, so review them first. Nothing restarts. This cannot be undone.`,
		Example: "  colloid trust init --root-key /media/usb/colloid-root.key", Args: cobra.NoArgs,
		RunE: online(a, func(s *session, _ []string) error { return initTrust(s, rootFile, name, replace) }),
	}
	command.Flags().StringVar(&rootFile, "root-key", rootKeyDefault, "file for the new root key")
	command.Flags().StringVar(&name, "name", "admin", "your name in the roster")
	command.Flags().BoolVar(&replace, "replace", false, "replace a lost or stolen root; takes effect as each host pins the new one")
	return command
}

func initTrust(s *session, rootFile, name string, replace bool) error {
	view, err := s.trustView("")
	switch {
	case err != nil:
		return err
	case !view.Root.IsZero() && !replace:
		return fail(ExitError, "this cell already has a root key: see `colloid trust show`, or use --replace if it is lost")
	case !workload.ValidName(name):
		return errOperatorName(name)
	}
	if view.Controlled() {
		s.app.talk("warning: replacing the root key disables the control plane; enable it again with `colloid control init`")
	}
	g, current := &signer{View: view, session: s, now: uint64(time.Now().UnixMilli())}, view.Statements()
	if len(current) == 0 {
		if current, err = unsignedState(g); err != nil {
			return err
		}
	}
	if g.key, err = ensureOperatorKey(s.app); err != nil {
		return err
	}
	root, err := createRootKey(rootFile)
	if err != nil {
		return err
	}
	admin := trust.Operator{Name: name, Key: trust.PublicKey(g.key), Role: trust.RoleAdmin}
	r, err := signRoster(root, view.Cluster, nextEpoch(view.Epoch), []trust.Operator{admin}, trust.Control{})
	if err != nil {
		return err
	}
	view.Pin(trust.PublicKey(root))
	if err := publishRoster(g, r, current); err != nil {
		return err
	}
	for _, statement := range slices.DeleteFunc(current, (*trust.Statement).Governs) {
		if len(statement.Value) > 0 {
			s.app.talk("signed %s", statement.Subject)
		}
	}
	advisePin(s.app, rootFile, view.Root)
	return nil
}

// createRootKey creates no directories, so that a mistyped path to removable media does not leave the key on a cell.
func createRootKey(path string) (ed25519.PrivateKey, error) {
	if _, err := os.Stat(filepath.Dir(path)); err != nil {
		return nil, fail(ExitError, "create the root key: %w: mount or create the directory first", err)
	}
	if _, err := os.Lstat(path); err == nil {
		return nil, fail(ExitError, "create the root key: %s already exists: move it away, or name a new file", path)
	}
	return createKey(path)
}

// admittedCells returns the sorted IDs that have an admission and no revocation, whether or not they have joined.
func admittedCells(v *trust.View) []string {
	ids := []string{}
	for subject := range v.Heads {
		if id, ok := strings.CutPrefix(subject, trust.PrefixAdmit); ok && v.Heads[trust.PrefixRevoke+id] == nil {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

func advisePin(a *app, file string, root trust.Key) {
	a.talk("colloid: root key written to %s; move it off the cluster. Now run this as root on every host:", file)
	a.data("colloid trust pin %v", root)
}

// unsignedState describes the members, workloads and removed volumes of a cluster before "trust init".
func unsignedState(g *signer) (all []*trust.Statement, err error) {
	status, err := g.session.status(false)
	if err != nil {
		return nil, err
	}
	for _, cell := range status.Cells {
		if cell.Revoked {
			all = append(all, g.draft(trust.PrefixRevoke+cell.ID, []byte("revoked")))
		} else if cell.State != "gone" {
			all = append(all, g.draft(trust.PrefixAdmit+cell.ID, []byte("admitted")))
		}
	}
	keys, err := g.session.list("")
	for _, key := range keys {
		_, _, isWorkload := workload.SplitKey(key)
		if !isWorkload && !(strings.HasPrefix(key, "volume.") && strings.Contains(key, ".rm.")) {
			continue
		}
		entries, err := g.session.get(key)
		if err != nil {
			return nil, err
		}
		for _, entry := range entries.Entries {
			s := g.draft(key, entry.Value)
			s.Cell, s.Stamp = trust.ID(volumeCellID(entry.Actor)), trust.ID(entry.Sequence)
			if s.Rollback, err = g.lastGood(key); err != nil {
				return nil, err
			}
			all = append(all, s)
		}
	}
	return all, err
}

func trustPinCommand(a *app) *cobra.Command {
	var directory string
	command := &cobra.Command{
		Use: "pin KEY", Short: "Pin the root key in this host's policy",
		Long: `Writes trust.policy, which the daemons apply within seconds. Take KEY from "colloid trust init" or from a host
that you trust. Pin a new host before it joins.`,
		Example: "  colloid trust pin 7c1e...", Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, arguments []string) error {
			root, err := parsePublicKey(arguments[0])
			if err != nil {
				return err
			}
			path := filepath.Join(directory, trustfile.PolicyName)
			old, _ := os.ReadFile(path)
			err = cmp.Or(os.MkdirAll(directory, 0o755), safepath.WriteFile(path, trustfile.WithRoot(old, root), 0o644))
			if err != nil {
				return fail(ExitError, "write %s: %w: run as root, or set --config-dir", path, err)
			}
			a.data("pinned in %s", path)
			return nil
		},
	}
	command.Flags().StringVar(&directory, "config-dir", launcher.SystemConfigDirectory, "directory of the policy files")
	return command
}

func parsePublicKey(text string) (key trust.Key, err error) {
	if key.UnmarshalText([]byte(text)) != nil || key.IsZero() {
		return key, fail(ExitUsage, "invalid public key %.80q: expected 64 hexadecimal digits", text)
	}
	return key, nil
}

func trustShowCommand(a *app) *cobra.Command {
	var format outputFormat
	command := &cobra.Command{
		Use: "show", Short: "Show the root key and the roster", Example: "  colloid trust show", Args: cobra.NoArgs,
		RunE: online(a, func(s *session, _ []string) error {
			v, err := s.trustView("")
			switch {
			case err != nil:
				return err
			case v.Root.IsZero():
				return fail(ExitError, "%w", errNoTrust)
			case format == formatJSON:
				return a.printJSON(map[string]any{
					"root": v.Root, "pinned": v.Pinned == v.Root, "epoch": v.Epoch, "frozen": v.Frozen(), "operators": v.Operators(),
					"admitted": admittedCells(v),
				})
			}
			a.data("Root:    %v\nPinned:  %t\nEpoch:   %d\nFrozen:  %t\n", v.Root, v.Pinned == v.Root, v.Epoch, v.Frozen())
			if err := printRoster(a, v.Operators()); err != nil {
				return err
			}
			status, err := s.status(false)
			if err != nil {
				return err
			}
			a.data("\nAdmitted cells:")
			for _, line := range describeCells(status.Cells, admittedCells(v)...) {
				a.data("  %s", printable(line))
			}
			return nil
		}),
	}
	format.register(command)
	return command
}

func printRoster(a *app, operators []trust.Operator) error {
	t := newTable(a.Output, "OPERATOR", "ROLE", "PREFIXES", "HOSTS", "KEY")
	for _, o := range operators {
		t.row(o.Name, o.Role, orDash(strings.Join(o.Prefixes, ",")), orDash(strings.Join(o.Hosts, ",")), o.Key.String())
	}
	return t.flush()
}

func trustAdmitCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "admit CELL-ID", Short: "Sign the admission of a cell",
		Long: `A cell gets no work, traffic, volumes or new cluster keys until an admin admits it, before or after it joins. Read
the ID from "colloid status" on that machine; any member can claim a host name.`,
		Example: "  colloid trust admit 3f9a6c01d2b47e58", Args: cobra.ExactArgs(1),
		RunE: online(a, func(s *session, arguments []string) error {
			var id trust.ID
			if id.UnmarshalText([]byte(arguments[0])) != nil || len(arguments[0]) != len(id.String()) {
				return fail(ExitUsage, "invalid cell ID %.80q: use all 16 digits from `colloid status` on that machine", arguments[0])
			}
			status, err := s.status(false)
			if err != nil {
				return err
			}
			if err := declare(s, trust.PrefixAdmit+id.String(), "admitted"); err != nil {
				return err
			}
			if _, err := findCell(status.Cells, id.String()); err != nil {
				a.talk("warning: no cell with this ID has joined; if it is mistyped, run `colloid cells revoke %v`", id)
			}
			a.data("%v admitted", id)
			return nil
		}),
	}
}

func freezeCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "freeze", Short: "Stop all hosts from admitting new revisions",
		Long: `Refuses every apply, scale and delete until "colloid unfreeze". The current revisions keep restarting, failing
over and rolling back. Needs "colloid trust init" and an admin's key.`,
		Example: "  colloid freeze", Args: cobra.NoArgs,
		RunE: online(a, func(s *session, _ []string) error {
			g, err := newSigner(s, "")
			if err == nil && !g.Frozen() && g.Controlled() {
				err = freezeAtIndex(g)
			} else if err == nil && !g.Frozen() {
				// Marking the current revisions lets a host that has never seen them accept them during the freeze.
				freeze := g.draft(trust.SubjectFreeze, []byte("frozen"))
				drafts := g.redraft(slices.DeleteFunc(g.Statements(), func(s *trust.Statement) bool { return !s.IsWorkload() }))
				for _, draft := range drafts {
					draft.Freeze = freeze.Stamp
				}
				err = g.store(append(drafts, freeze)...)
			}
			if err == nil {
				a.data("frozen")
			}
			return err
		}),
	}
}

// freezeAtIndex freezes a cluster with a control plane at the highest index that this cell or any member knows.
func freezeAtIndex(g *signer) error {
	survey, err := surveyControl(g.session, g.View)
	if err != nil {
		return err
	}
	bundle, _ := g.Bundle()
	index := max(survey.Index, bundle.Index)
	for _, revision := range g.Revisions() {
		index = max(index, revision)
	}
	return g.store(g.draft(trust.SubjectFreeze, trust.FrozenAt(index)))
}

func unfreezeCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "unfreeze", Short: "Admit new revisions again", Example: "  colloid unfreeze", Args: cobra.NoArgs,
		RunE: online(a, func(s *session, _ []string) error {
			err := declare(s, trust.SubjectFreeze, "")
			if err == nil {
				a.data("unfrozen")
			}
			return err
		}),
	}
}

// revokeSigned revokes a cell, with a signature if the cluster requires one.
func revokeSigned(s *session, id string) (reply api.KeyReply, err error) {
	request := api.KeyRequest{Revoke: id}
	g, err := newSigner(s, trust.PrefixRevoke+id)
	if errors.Is(err, errNoTrust) {
		return rotateKey(s, "revoke "+id, request)
	} else if err != nil {
		return reply, err
	}
	statement := g.draft(trust.PrefixRevoke+id, []byte("revoked"))
	if err := g.sign(statement); err != nil {
		return reply, err
	}
	if slices.ContainsFunc(g.Members(), func(o trust.Operator) bool { return o.Cell().String() == id }) {
		s.app.talk("warning: this cell is a control plane member, and its key CAN STILL SIGN WORKLOADS: run "+
			"`colloid control remove %s` now, or `colloid control restore` without it if the host was compromised", id)
	}
	request.Authorization = statement.Encode()
	return rotateKey(s, "revoke "+id, request)
}
