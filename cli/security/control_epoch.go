package security

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"errors"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/control/fsm"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

const (
	controlMembersMax = 5
	// offerWait lets a controld that was just configured start and announce itself.
	offerWait = 10 * time.Second
	// epochWait is how long the members may take to follow a new roster.
	epochWait = 40 * time.Second
)

// epochChange is a command that enables, disables or reconfigures the control plane by signing a new roster.
type epochChange struct {
	*client.Signer
	root  ed25519.PrivateKey
	admin trust.Operator
	force bool
}

func controlEpochCommands(a *client.App) []*cobra.Command {
	var e epochChange
	define := func(run func([]string) error, command *cobra.Command) *cobra.Command {
		rootFile := command.Flags().String("root-key", client.RootKeyDefault, "file of the root key")
		command.RunE = online(a, func(s *client.Session, arguments []string) error {
			if err := e.open(s, *rootFile); err != nil {
				return err
			}
			return run(arguments)
		})
		return command
	}

	adopting := []*cobra.Command{define(e.enable, &cobra.Command{
		Use: "init CELL...", Short: "Enable the control plane on 1, 3 or 5 cells",
		Long: `Needs "colloid trust init", the root key and an admin's key. On each named host, install controld and add
"listen :12422" to /etc/colloid/controld.policy first. The current workloads are adopted, and nothing restarts.`,
		Example: "  colloid cluster control init node1 node2 node3 --root-key colloid-root.key", Args: cobra.MinimumNArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "control-plane", Result: "enabled"},
		}.Annotations(),
	}), define(e.restore, &cobra.Command{
		Use: "restore FILE CELL...", Short: "Start a new control plane from a backup",
		Long: `Replaces the members with 1, 3 or 5 cells, which may include old members. It needs no quorum. Changes that the
cells received after the backup are kept, so nothing restarts or rolls back; only their ledger entries are lost.
Without a backup, use "colloid cluster control disable" and "colloid cluster control init".`,
		Example: "  colloid cluster control restore control.backup node4 node5 node6", Args: cobra.MinimumNArgs(2),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "control-plane", Result: "restored"},
		}.Annotations(),
	}), define(e.disable, &cobra.Command{
		Use: "disable", Short: "Return to changes that operators sign directly",
		Long: `Signs the current workloads with your key, so nothing restarts. It needs no quorum. To keep the ledger, run
"colloid cluster control backup" first.`,
		Example: "  colloid cluster control disable --root-key colloid-root.key", Args: cobra.NoArgs,
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "control-plane", Result: "disabled"},
		}.Annotations(),
	})}

	for _, command := range adopting {
		command.Flags().BoolVar(&e.force, "force", false, "continue even if other cells or members may have newer state")
	}

	return append(adopting, define(e.add, &cobra.Command{
		Use: "add CELL...", Short: "Add members, or update a member's key or address",
		Long:    `Prepare each host as for "colloid cluster control init". Needs a quorum, except to update an address.`,
		Example: "  colloid cluster control add node4 node5", Args: cobra.MinimumNArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "control-plane", Result: "updated"},
		}.Annotations(),
	}), define(e.remove, &cobra.Command{
		Use: "rm CELL", Short: "Remove a member",
		Long:    "Hosts stop accepting the member's signature. Needs a quorum, both with and without that member.",
		Example: "  colloid cluster control rm node2", Args: cobra.ExactArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "control-plane", Result: "updated"},
		}.Annotations(),
	}))
}

func (e *epochChange) open(s *client.Session, rootFile string) (err error) {
	e.Signer, err = client.NewRosterSigner(s)
	if err != nil {
		return err
	}

	// In a cluster from "colloid init", the key is in the operator's configuration directory.
	if f, _ := s.App.ClusterFile(); f != nil && rootFile == client.RootKeyDefault {
		saved, _ := rootKeyPath(s.App, e.Root)
		if _, err := os.Stat(saved); err == nil {
			rootFile = saved
		}
	}

	e.root, err = client.ReadKey(rootFile, "root key", "name its file with --root-key")
	if err != nil {
		return err
	} else if trust.PublicKey(e.root) != e.Root {
		return errWrongRoot()
	}

	e.admin, _ = e.Operator(trust.PublicKey(e.Key))
	if e.admin.Role != trust.RoleAdmin {
		return exit.Errorf(exit.Failed, "this command needs an admin's key\n  Set $%s.", client.EnvironmentOperatorKey)
	}

	return nil
}

// candidates returns roster entries for the controlds of the named cells, each of which has answered with its key.
func (e *epochChange) candidates(names []string) (members []trust.Operator, err error) {
	for _, name := range names {
		id, err := e.Session.ResolveCell(name)
		member := trust.Operator{Name: trust.MemberPrefix + id, Role: trust.RoleControl}
		switch {
		case err != nil:
			return nil, err
		case !slices.Contains(admittedCells(&e.Verified.Store), id):
			return nil, exit.Errorf(exit.Failed, "cell %s is not admitted\n  See `colloid trust admit`.", name)
		case slices.ContainsFunc(members, func(o trust.Operator) bool { return o.Name == member.Name }):
			return nil, exit.Errorf(exit.Usage, "cell %s is named twice", name)
		}

		err = client.Retry(context.Background(), 200*time.Millisecond, offerWait, func() error { return e.probe(name, &member) })
		if err != nil {
			return nil, err
		}

		members = append(members, member)
	}

	return members, nil
}

// probe fills in a member's key and address from its cell's offer, and connects to it.
func (e *epochChange) probe(name string, member *trust.Operator) error {
	entries, err := e.Session.Get(api.ControlOfferKey(member.Cell().String()))
	if err != nil {
		return err
	}

	var offer api.ControlOffer
	if live := client.LiveValues(entries); len(live) == 0 || json.Unmarshal(live[0].Value, &offer) != nil ||
		member.Key.UnmarshalText([]byte(offer.Key)) != nil {
		return exit.Errorf(exit.Failed, "controld is not running on %s\n"+
			"  Run `colloid cluster policy add controld 'listen :12422' --host HOST`.", name)
	}

	member.Address = offer.Address.String()
	if err := e.post(*member, protocol.PathMember, nil); err != nil {
		return exit.Errorf(exit.Failed, "connect to controld on %s at %s: %w: every cell must reach that TCP address",
			name, member.Address, err)
	}

	return nil
}

func (e *epochChange) post(to trust.Operator, path string, in any) error {
	ctx, cancel := context.WithTimeout(context.Background(), transferTimeout)
	defer cancel()
	return protocol.ViaCell(e.Session.Dialer, nil).Post(ctx, to, path, in, new(any))
}

// adopt reads the workloads that the new epoch begins with. They replace those of every host, so this cell must not
// be behind.
func (e *epochChange) adopt() (err error) {
	survey, err := agreedSurvey(e.Session, &e.Verified.Store)
	if err != nil {
		return err
	}
	if survey.Quorum {
		if err := e.CatchUp(); err == nil {
			return nil
		}
	}
	e.Verified, err = e.Session.VerifyAll()
	if err != nil {
		return err
	}

	unreachable := slices.DeleteFunc(survey.Members, func(m api.ControlMember) bool { return m.Error == "" })
	if 2*len(unreachable) > len(e.Members()) {
		e.Session.App.Talk("warning: make sure that the old members are stopped; behind a partition, they would keep " +
			"accepting changes that are discarded when it heals")
	}

	bundle, epoch := e.Bundle()
	incomplete := epoch == e.Epoch && bundle.Digest != trust.DigestRevisions(e.Revisions())
	behind := survey.Index > bundle.Index || incomplete

	for _, cell := range survey.local.Cells {
		if isMissing(cell) {
			e.Session.App.Talk("warning: %s is unreachable; changes that only it has received will be lost",
				client.CellName(survey.local, cell.ID))
		}
	}

	if (behind || !survey.reachesMostCells()) && !e.force {
		return exit.Errorf(exit.Failed, "this cell lacks committed changes or cannot reach most cells, "+
			"so this command could undo changes\n"+
			"  Run it on another cell, or review `colloid status` and use --force.")
	}

	return nil
}

func (e *epochChange) enable(names []string) error {
	warnOfConfinedKeys(e.Session.App)
	if e.Controlled() {
		return exit.Errorf(exit.Failed, "the control plane is already enabled\n  Check the members with `colloid cluster control status`.")
	}
	return e.start(names, nil)
}

func (e *epochChange) restore(arguments []string) error {
	text, err := os.ReadFile(arguments[0])
	if err != nil {
		return exit.Errorf(exit.Usage, "read the backup: %w", err)
	}

	backup, err := openBackup(text, &e.Verified.Store)
	if err != nil {
		return exit.Errorf(exit.Usage, "%s: %w", arguments[0], err)
	}

	survey, err := agreedSurvey(e.Session, &e.Verified.Store)
	if err != nil {
		return err
	}
	if _, live, _ := survey.backup(e.Session, &e.Verified.Store); live != nil && !e.force && hasNewerChanges(live, backup) {
		return exit.Errorf(exit.Failed, "a member has ledger entries that %s lacks\n"+
			"  Run `colloid cluster control backup` and restore that file, or discard them with --force.", arguments[0])
	}

	return e.start(arguments[1:], backup)
}

func hasNewerChanges(live, backup *fsm.State) bool {
	for _, s := range live.Statements {
		if !backup.Recorded(s) {
			return true
		}
	}
	return live.Index > backup.Index
}

// start gives every member the genesis before the roster names it, so an interruption changes nothing.
func (e *epochChange) start(names []string, backup *fsm.State) error {
	if len(names)%2 == 0 || len(names) > controlMembersMax {
		return exit.Errorf(exit.Usage, "name 1, 3 or 5 cells, not %d", len(names))
	}

	members, err := e.candidates(names)
	if err != nil {
		return err
	}
	if err := e.adopt(); err != nil {
		return err
	}

	genesis, err := fsm.NewGenesis(&e.Verified.Store, backup)
	if err != nil {
		return exit.Errorf(exit.Conflict, "%w", err)
	}

	genesis.Nonce, genesis.Operator = rand.Text(), e.admin.Name
	for _, member := range members {
		genesis.Members = append(genesis.Members, member.Key)
	}

	signed, err := protocol.Sign(e.Key, &e.Verified.Store, protocol.KindGenesis, genesis)
	if err != nil {
		return exit.Errorf(exit.Failed, "sign the initial state: %w", err)
	}

	ctx, cancel := context.WithTimeout(context.Background(), transferTimeout)
	defer cancel()

	for i := range members {
		if err := protocol.ViaCell(e.Session.Dialer, members[i:i+1]).Call(ctx, protocol.PathPrepare, signed, nil); err != nil {
			return exit.Errorf(exit.Failed, "send the initial state to %s: %w; nothing was changed", names[i], err)
		}
	}

	return e.publish(signed.Digest(), members)
}

func (e *epochChange) disable([]string) error {
	if !e.Controlled() {
		return exit.Errorf(exit.Failed, "%w", client.ErrNoControl)
	}
	if err := e.adopt(); err != nil {
		return err
	}
	return e.publish(trust.Digest{}, nil)
}

// catchUpWithQuorum is like CatchUp, but does not take a remote cell's word that the members have a quorum.
func (e *epochChange) catchUpWithQuorum() error {
	if err := e.CatchUp(); err != nil || !e.Session.HasPeer() {
		return err
	}

	survey, err := agreedSurvey(e.Session, &e.Verified.Store)
	if err == nil && !survey.Quorum {
		return protocol.ErrNoQuorum
	}
	return err
}

func (e *epochChange) add(names []string) error {
	if !e.Controlled() {
		return exit.Errorf(exit.Failed, "%w", client.ErrNoControl)
	}

	added, err := e.candidates(names)
	if err != nil {
		return err
	}

	members, needsQuorum, changed := e.Members(), false, false
	for _, member := range added {
		old, listed := e.Operator(member.Key)
		needsQuorum = needsQuorum || !listed
		changed = changed || old.Address != member.Address || old.Name != member.Name
		members = append(slices.DeleteFunc(members, func(o trust.Operator) bool {
			return o.Name == member.Name || o.Key == member.Key
		}), member)
	}

	switch {
	case !changed:
		return e.await()
	case len(members) > controlMembersMax:
		return exit.Errorf(exit.Usage, "the control plane has at most %d members\n  Remove one first.", controlMembersMax)
	case needsQuorum:
		if err := e.catchUpWithQuorum(); err != nil {
			return exit.Errorf(exit.Failed, "add a member: %w\n  Check the members with `colloid cluster control status`.", err)
		}
	}

	return e.publish(e.Control().Plane, members)
}

func (e *epochChange) remove(names []string) error {
	if !e.Controlled() {
		return exit.Errorf(exit.Failed, "%w", client.ErrNoControl)
	}
	if err := e.catchUpWithQuorum(); err != nil {
		return exit.Errorf(exit.Failed, "remove a member: %w\n  Check the members with `colloid cluster control status`.", err)
	}

	survey, err := agreedSurvey(e.Session, &e.Verified.Store)
	if err != nil {
		return err
	}

	// A member's cell may have been forgotten, and then has only its ID.
	id, err := e.Session.ResolveCell(names[0])
	isNamed := func(o trust.Operator) bool {
		return o.Cell().String() == id || (err != nil && strings.HasPrefix(o.Cell().String(), names[0]))
	}

	members := slices.DeleteFunc(e.Members(), isNamed)
	if len(members) != len(e.Members())-1 {
		return exit.Errorf(exit.Failed, "%.80q does not name one member\n  Check the members with `colloid cluster control status`.", names[0])
	}

	removed := e.Members()[slices.IndexFunc(e.Members(), isNamed)].Cell().String()
	working := slices.DeleteFunc(survey.Members, func(m api.ControlMember) bool { return m.Cell == removed || m.Index == 0 })
	switch {
	case len(members) == 0:
		return exit.Errorf(exit.Failed, "%s is the last member\n  Use `colloid cluster control disable`.", names[0])
	case 2*len(working) <= len(members):
		return exit.Errorf(exit.Failed, "the other members would have no quorum\n  First remove or repair those that are down.")
	}

	return e.publish(e.Control().Plane, members)
}

// publish begins an epoch with the given control plane, or with none.
func (e *epochChange) publish(plane trust.Digest, members []trust.Operator) error {
	former, current := withoutFormerOperators(e.Signer)
	operators := slices.DeleteFunc(e.Operators(), func(o trust.Operator) bool {
		return o.Role == trust.RoleControl || slices.Contains(former, o.Name)
	})

	r, err := signRoster(e.root, e.Cluster, nextEpoch(e.LastEpoch()), append(operators, members...),
		trust.Control{Plane: plane, Members: len(members)})
	if err == nil {
		err = publishRoster(e.Signer, r, current)
	}

	switch {
	case err != nil:
		return err
	case len(members) == 0:
		e.Session.App.Data("control plane disabled")
		e.Session.App.Talk("colloid: its ledger is now available only from an earlier backup or export")
		return nil
	case len(members)%2 == 0:
		e.Session.App.Talk("warning: %d members tolerate no more failures than %d\n  Add or remove one.", len(members), len(members)-1)
	}

	return e.await()
}

// await waits until the voters match the roster and this cell has the workloads of the new epoch.
func (e *epochChange) await() error {
	err := e.Session.Await(context.Background(), client.Within(epochWait, func() (bool, error) {
		survey, err := surveyControl(e.Session, &e.Verified.Store)
		if err != nil {
			return false, err
		}

		pending := func(m api.ControlMember) bool {
			hasNoState := m.Index == 0 && m.Error == ""
			return !m.Voter || hasNoState
		}

		votersMatch := len(survey.voters) == len(survey.Members) && !slices.ContainsFunc(survey.Members, pending)
		if !survey.Quorum || !votersMatch {
			return false, nil
		}
		if err := e.CatchUp(); err != nil {
			return false, nil // the next poll tries again
		}

		survey.local, err = e.Session.Status()
		if err != nil {
			return false, err
		}
		return true, survey.print(e.Session.App)
	}))
	if !errors.Is(err, client.ErrTimeout) {
		return err
	}

	return exit.Errorf(exit.NeedsOperator, "the new roster is in effect, but the members have not all followed it\n"+
		"  Check that they reach each other, and see `colloid cluster control status` and controld's logs.")
}
