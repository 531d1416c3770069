package security

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"errors"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/canonjson"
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
		s := &trust.Statement{Subject: trust.SubjectRoot, Value: next[:], Cluster: l.Cluster, Revision: epoch}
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
