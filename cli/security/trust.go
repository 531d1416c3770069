package security

import (
	"context"
	"crypto/ed25519"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/verify"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/safepath"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trustfile"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// TrustCommand returns `colloid trust`.
func TrustCommand(a *client.App, team Team) *cobra.Command {
	command := &cobra.Command{
		Use: "trust", Short: "Require operator signatures for changes",
		Long: `After "colloid init" or "colloid trust init", the cluster accepts a change only if an operator has signed it. This
covers applying and deleting workloads, and adding, draining, labeling and removing hosts. Commands sign
automatically with your operator key; see "colloid trust operator".

The list of operators is called the roster. Changing the roster needs the cluster's root key.`,
		Example: "  colloid trust init\n  colloid trust show",
	}

	command.AddCommand(trustInitCommand(a), trustPinCommand(a), trustShowCommand(a), trustAdmitCommand(a))
	command.AddCommand(rosterCommands(a, team)...)
	command.AddCommand(rosterFileCommands(a)...)
	return command
}

// online adapts a function that needs the daemon to cobra.
func online(a *client.App, run func(*client.Session, []string) error) func(*cobra.Command, []string) error {
	return func(_ *cobra.Command, arguments []string) error {
		return a.With(func(s *client.Session) error { return run(s, arguments) })
	}
}

func trustInitCommand(a *client.App) *cobra.Command {
	var rootFile, name string
	var replace bool
	command := &cobra.Command{
		Use: "init", Short: "Create a root key and sign the current cells and workloads",
		Long: `Creates the root key, and your operator key if you have none. It makes you an admin and signs the current cells
and workloads, so review them first. Nothing restarts. This cannot be undone.`,
		Example: "  colloid trust init --root-key /media/usb/colloid-root.key", Args: cobra.NoArgs,
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "root-key", Result: "created"},
		}.Annotations(),
		RunE: online(a, func(s *client.Session, _ []string) error { return initTrust(s, rootFile, name, replace) }),
	}

	command.Flags().StringVar(&rootFile, "root-key", client.RootKeyDefault, "file for the new root key")
	command.Flags().StringVar(&name, "name", "admin", "your name in the roster")
	command.Flags().BoolVar(&replace, "replace", false, "replace a lost or stolen root; takes effect as each host pins the new one")
	return command
}

func initTrust(s *client.Session, rootFile, name string, replace bool) error {
	isSigned, err := s.RequiresSignatures()
	switch {
	case err != nil:
		return err
	case isSigned && !replace:
		return exit.Errorf(exit.Failed, "this cell already has a root key\n  See `colloid trust show`, or use --replace if it is lost.")
	case !workload.ValidName(name):
		return errOperatorName(name)
	}

	var previous *verify.Verified
	if isSigned {
		previous, err = s.VerifyAll()
	}
	if err != nil {
		return err
	}
	if _, err := EnsureOperatorKey(s.App); err != nil {
		return err
	}

	g, current, err := prepareFirstRoster(s, previous)
	if err != nil {
		return err
	}

	view := g.Verified
	if view.Controlled() {
		s.App.Talk("warning: replacing the root key disables the control plane; enable it again with `colloid cluster control init`")
	}

	root, err := createRootKey(s.App, rootFile)
	if err != nil {
		return err
	}

	admin := trust.Operator{Name: name, Key: trust.PublicKey(g.Key), Role: trust.RoleAdmin}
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
			s.App.Talk("signed %s", statement.Subject)
		}
	}

	advisePin(s.App, rootFile, view.Root)
	return nil
}

// prepareFirstRoster returns a signer for the first roster of a root key, and the state to sign: the statements of
// previous or, if that is nil or has none, the cluster's unsigned state.
func prepareFirstRoster(s *client.Session, previous *verify.Verified) (g *client.Signer, current []*trust.Statement, err error) {
	if previous == nil {
		previous, err = s.NoStatements()
	}
	if err != nil {
		return nil, nil, err
	}

	g, err = s.Signer(previous)
	if err != nil {
		return nil, nil, err
	}

	current = previous.Statements()
	if len(current) == 0 {
		current, err = agreeOnUnsignedState(g, s)
	}
	return g, current, err
}

// cellKeyTimeout is how long the key of a cell that has just joined may take to reach the other hosts.
const cellKeyTimeout = 10 * time.Second

var errNoCellKey = errors.New("its key has not arrived: repeat the command, or forget that cell")

// agreeOnUnsignedState returns the unsignedState on which two hosts agree, once they have the keys of all cells.
func agreeOnUnsignedState(g *client.Signer, s *client.Session) (all []*trust.Statement, err error) {
	ask := func(host *client.Session) ([]*trust.Statement, error) { return unsignedState(g, host) }

	// At the timeout, the last answer names the cell.
	_ = s.Await(context.Background(), client.Within(cellKeyTimeout, func() (bool, error) {
		all, err = client.Agree(s.Distrusting(), "the state of the cluster", ask)
		return !errors.Is(err, errNoCellKey), nil
	}))
	return all, err
}

// createRootKey creates no directories, so that a mistyped path to removable media does not leave the key on a cell.
func createRootKey(a *client.App, path string) (ed25519.PrivateKey, error) {
	if _, err := os.Stat(filepath.Dir(path)); err != nil {
		return nil, exit.Errorf(exit.Failed, "create the root key: %w: mount or create the directory first", err)
	}
	if _, err := os.Lstat(path); err == nil {
		return nil, exit.Errorf(exit.Failed, "create the root key: %s already exists: move it away, or name a new file", path)
	}
	return createKey(a, path)
}

// admittedCells returns the sorted IDs that have an admission and no revocation, whether or not they have joined.
func admittedCells(v *trust.Store) []string {
	ids := []string{}
	for subject := range v.Heads {
		if id, ok := strings.CutPrefix(subject, trust.PrefixAdmit); ok && v.Heads[trust.PrefixRevoke+id] == nil {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

func advisePin(a *client.App, file string, root trust.Key) {
	a.Talk("colloid: root key written to %s; move it off the cluster. Now run this as root on every host:", file)
	a.Data("%s", cmdline.Format("colloid trust pin %v", root))
}

// unsignedState drafts the members, workloads and removed volumes that a host reports before "trust init".
func unsignedState(g *client.Signer, host *client.Session) (all []*trust.Statement, err error) {
	status, err := host.Status()
	if err != nil {
		return nil, err
	}

	view, err := host.TrustView("")
	if err != nil {
		return nil, err
	}

	for _, cell := range status.Cells {
		key, hasKey := view.Keys[trust.ID(volumes.VolumeCellID(cell.ID))]
		switch {
		case cell.Revoked:
			all = append(all, g.Draft(trust.PrefixRevoke+cell.ID, []byte("revoked")))
		case cell.Self:
			all = append(all, g.Draft(trust.PrefixAdmit+cell.ID, view.CellKey[:]))
		case cell.State == api.MemberGone:
		case !hasKey:
			return nil, fmt.Errorf("cannot sign cell %s: %w", cell.ID, errNoCellKey)
		default:
			all = append(all, g.Draft(trust.PrefixAdmit+cell.ID, key[:]))
		}
	}

	keys, err := host.List("")
	for _, key := range keys {
		_, _, isWorkload := workload.SplitKey(key)
		isRemoval := strings.HasPrefix(key, "volume.") && strings.Contains(key, ".rm.")
		isDrainOrLabels := strings.HasPrefix(key, "cell.") && (strings.HasSuffix(key, ".drain") || strings.HasSuffix(key, ".labels"))
		if !isWorkload && !isRemoval && !isDrainOrLabels {
			continue
		}

		// A cell that has pinned the new root key shows these values without a signature, so Get would not return them.
		var entries api.Entries
		if err := host.Call(api.CodeGet, []byte(key), &entries); err != nil && !errors.Is(err, api.ErrNotFound) {
			return nil, host.Explain(key, err)
		}

		for _, entry := range entries.Entries {
			s := g.Draft(key, entry.Value)
			s.Cell, s.Stamp = trust.ID(volumes.VolumeCellID(entry.Actor)), trust.ID(entry.Sequence)
			if isWorkload {
				s.Rollback, err = host.LastGood(key)
			}
			if err != nil {
				return nil, err
			}
			all = append(all, s)
		}
	}

	slices.SortStableFunc(all, func(a, b *trust.Statement) int { return strings.Compare(a.Subject, b.Subject) })
	return all, err
}

func trustPinCommand(a *client.App) *cobra.Command {
	var directory string
	command := &cobra.Command{
		Use: "pin KEY", Short: "Make this host trust a root key",
		Long: `Writes trust.policy, which the daemons apply within seconds. Take KEY from "colloid trust init" or from a host
that you trust. Pin a new host before it joins.`,
		Example: "  colloid trust pin 7c1e...", Args: cobra.ExactArgs(1),
		Annotations: client.Properties{
			Scope:  client.ScopeHost,
			Effect: &client.Object{Kind: client.KindSetting, Name: "root-key", Result: "pinned"},
		}.Annotations(),
		RunE: func(_ *cobra.Command, arguments []string) error {
			root, err := parsePublicKey(arguments[0])
			if err != nil {
				return err
			}

			path := filepath.Join(directory, trustfile.PolicyName)
			old, _ := os.ReadFile(path)
			err = os.MkdirAll(directory, 0o755)
			if err == nil {
				err = safepath.WriteFile(path, trustfile.WithRoot(old, root), 0o644)
			}
			if err != nil {
				return exit.Errorf(exit.Failed, "write %s: %w\n  Run as root, or set --config-dir.", path, err)
			}

			a.Data("pinned in %s", path)
			return nil
		},
	}

	command.Flags().StringVar(&directory, "config-dir", paths.SystemConfigDirectory, "directory of the policy files")
	return command
}

func parsePublicKey(text string) (key trust.Key, err error) {
	if key.UnmarshalText([]byte(text)) != nil || key.IsZero() {
		return key, exit.Errorf(exit.Usage, "invalid public key %.80q: expected 64 hexadecimal digits", text)
	}
	return key, nil
}

// trustDocument is the output of `colloid trust show -o json`. Keys are hexadecimal.
type trustDocument struct {
	Root      trust.Key        `json:"root"`
	IsPinned  bool             `json:"pinned"` // the host policy of the cell that has answered names the root
	Epoch     uint64           `json:"epoch"`  // of the roster
	IsFrozen  bool             `json:"frozen"`
	Operators []trust.Operator `json:"operators"`
	Admitted  []string         `json:"admitted"` // cell IDs
	CellKey   trust.Key        `json:"cell_key"` // of the cell that has answered
}

func trustShowCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use: "show", Short: "Show the root key and the operators", Example: "  colloid trust show", Args: cobra.NoArgs,
		RunE: online(a, func(s *client.Session, _ []string) error {
			v, err := s.TrustView("")
			switch {
			case err != nil:
				return err
			case v.Root.IsZero():
				return exit.Errorf(exit.Failed, "%w", client.ErrNoTrust)
			case format == client.FormatJSON:
				return a.PrintJSON(trustDocument{
					Root: v.Root, IsPinned: v.Pinned == v.Root, Epoch: v.Epoch, IsFrozen: v.Frozen(), Operators: v.Operators(),
					Admitted: admittedCells(&v.Store), CellKey: v.CellKey,
				})
			}

			a.Data("Root:    %v\nPinned:  %t\nEpoch:   %d\nFrozen:  %t", v.Root, v.Pinned == v.Root, v.Epoch, v.Frozen())
			a.Data("Cell:    %v\n", v.CellKey)
			if err := printRoster(a, v.Operators()); err != nil {
				return err
			}

			for _, o := range v.Disabled() {
				a.Talk("warning: %s is disabled, but not yet removed\n  Run `%s`.",
					output.Printable(o.Name), cmdline.Format("colloid trust rm %s", o.Name))
			}

			status, err := s.Status()
			if err != nil {
				return err
			}

			a.Data("\nAdmitted cells:")
			for _, line := range describeCells(status.Cells, admittedCells(&v.Store)...) {
				a.Data("  %s", output.Printable(line))
			}

			return nil
		}),
	}

	format.Register(command, trustDocument{})
	return command
}

func printRoster(a *client.App, operators []trust.Operator) error {
	t := output.NewTable(a.Output, "OPERATOR", "ROLE", "PREFIXES", "MAY CLAIM", "KEY")
	for _, o := range operators {
		t.Row(o.Name, o.Role, output.OrDash(strings.Join(o.Prefixes, ",")), output.OrDash(strings.Join(o.Grants(), ",")), o.Key.String())
	}
	return t.Flush()
}

func trustAdmitCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use: "admit CELL-KEY", Short: "Sign the admission of a cell",
		Long: `A host gets no workloads, traffic or volumes until an admin admits it. You can admit a host before or after it
joins. Revoking any host also expels all hosts that have not been admitted.

To get CELL-KEY, run "colloid trust show" on the new host and read the line "Cell". A host name is not enough,
because any member can claim any name.`,
		Example: "  colloid trust admit 3f9a6c01d2b47e58...", Args: cobra.ExactArgs(1),
		RunE: online(a, func(s *client.Session, arguments []string) error { return admit(s, arguments[0]) }),
	}
}

func admit(s *client.Session, text string) error {
	key, err := parsePublicKey(text)
	if err != nil {
		return exit.Errorf(exit.Usage, "invalid cell key %.80q\n  Use all 64 digits from `colloid trust show` on that machine.", text)
	}

	id := trust.ID(binary.BigEndian.Uint64(key[:]))
	g, err := client.NewSigner(s, trust.PrefixAdmit+id.String())
	if err != nil {
		return err
	}

	known, err := client.Agree(s, "the key of cell "+id.String(), func(host *client.Session) (trust.Key, error) {
		view, err := host.TrustView("")
		return view.Keys[id], err
	})
	if err != nil {
		return err
	}

	// A mistyped key would make all records of the real cell count as forged.
	hasJoined := !known.IsZero()
	if hasJoined && known != key {
		return exit.Errorf(exit.Failed, "cell %v has joined with another key\n  Check yours, or run `%s`.",
			id, cmdline.Format("colloid cells revoke %v", id))
	}

	if err := g.Store(g.Draft(trust.PrefixAdmit+id.String(), key[:])); err != nil {
		return err
	}
	if !hasJoined {
		s.App.Talk("warning: no cell with this key has joined\n  If it is mistyped, run `%s`.",
			cmdline.Format("colloid cells revoke %v", id))
	}

	s.App.Data("%v admitted", id)
	s.App.Result.Add(client.KindCell, id.String(), "admitted")
	return nil
}

// FreezeCommand returns `colloid trust freeze`.
func FreezeCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use: "freeze", Short: "Pause all deployments",
		Long: `Refuses every apply, scale and delete until "colloid trust unfreeze". The current revisions keep restarting, failing
over and rolling back. Needs "colloid trust init" and an admin's key.`,
		Example: "  colloid trust freeze", Args: cobra.NoArgs,
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "revisions", Result: "frozen"},
		}.Annotations(),
		RunE: online(a, func(s *client.Session, _ []string) error {
			g, err := client.NewSigner(s, "")
			if err == nil && !g.Frozen() && g.Controlled() {
				err = freezeAtIndex(g)
			} else if err == nil && !g.Frozen() {
				// Marking the current revisions lets a host that has never seen them accept them during the freeze.
				freeze := g.Draft(trust.SubjectFreeze, []byte("frozen"))
				drafts := g.Redraft(slices.DeleteFunc(g.Statements(), func(s *trust.Statement) bool { return !s.IsWorkload() }))
				for _, draft := range drafts {
					draft.Freeze = freeze.Stamp
				}
				err = g.Store(append(drafts, freeze)...)
			}

			if err == nil {
				a.Data("frozen")
			}

			return err
		}),
	}
}

// freezeAtIndex freezes a cluster with a control plane at the highest index that this cell or any member knows.
func freezeAtIndex(g *client.Signer) error {
	index, err := client.AgreeNow(g.Session, "the control plane's index", func(host *client.Session) (uint64, error) {
		survey, err := surveyControl(host, &g.Verified.Store)
		if err != nil {
			return 0, err
		}
		return survey.Index, nil
	})
	if errors.Is(err, verify.ErrDisagreement) {
		index = 0 // one that is too high would void the freeze
	} else if err != nil {
		return err
	}

	bundle, _ := g.Bundle()
	index = max(index, bundle.Index)
	for _, revision := range g.Revisions() {
		index = max(index, revision)
	}

	return g.Store(g.Draft(trust.SubjectFreeze, trust.FrozenAt(index)))
}

// UnfreezeCommand returns `colloid trust unfreeze`.
func UnfreezeCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use: "unfreeze", Short: "Resume deployments", Example: "  colloid trust unfreeze", Args: cobra.NoArgs,
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "revisions", Result: "unfrozen"},
		}.Annotations(),
		RunE: online(a, func(s *client.Session, _ []string) error {
			err := client.Declare(s, trust.SubjectFreeze, "")
			if err == nil {
				a.Data("unfrozen")
			}
			return err
		}),
	}
}

// revokeSigned revokes a cell, with a signature if the cluster requires one. If the cell was revoked before, it also
// replaces that signature, which other cells may have refused.
func revokeSigned(s *client.Session, request api.RevokeRequest, expelled []string, again bool) (reply api.RevokeReply, err error) {
	id := request.Cell
	g, err := client.NewSigner(s, trust.PrefixRevoke+id)
	if errors.Is(err, client.ErrNoTrust) {
		return callRevoke(s, request)
	} else if err != nil {
		return reply, err
	}

	if again {
		if err := client.Declare(s, trust.PrefixRevoke+id, "revoked"); err != nil {
			return reply, err
		}
	}

	statement := g.Draft(trust.PrefixRevoke+id, []byte("revoked"))
	if err := g.Sign(statement); err != nil {
		return reply, err
	}
	if slices.ContainsFunc(g.Members(), func(o trust.Operator) bool { return o.Cell().String() == id }) {
		s.App.Talk("warning: this cell is a control plane member, and its key CAN STILL SIGN WORKLOADS\n"+
			"  Run `%s` now, or `colloid cluster control restore` without it if the host was compromised.",
			cmdline.Format("colloid cluster control rm %s", id))
	}

	request.Authorization = statement.Encode()

	// Two hosts get the request, because either could drop it. A cell never expels itself, so none that has to go is asked.
	var mutex sync.Mutex
	hasReply := false
	err = s.Deliver("the revocation", func(host *client.Session) error {
		if host.Path != s.Path && slices.Contains(expelled, host.Cell()) {
			return errors.New("its cell is to be expelled")
		}

		received, err := callRevoke(host, request)

		mutex.Lock()
		defer mutex.Unlock()
		if err == nil && (!hasReply || host.Path == s.Path) {
			reply = received
			hasReply = true
		}
		return err
	})
	return reply, err
}
