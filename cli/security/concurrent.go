package security

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"maps"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/trust"
)

// A new epoch voids every statement that is not signed again for it, and every operator that its roster lacks. So it must be based on
// the newest state, and not on the one that the command read when it began.

// errRosterChanged means that another admin's change of the roster came first.
var errRosterChanged = exit.Errorf(exit.Failed, "another admin has changed the roster meanwhile\n"+
	"  Review it with `colloid trust show`, and repeat the change.")

// beginEpoch stores the statements that put a new epoch into effect. Before that, it signs again what others have changed since
// the command read the trust store before. drafts are those that it has stored so far.
func beginEpoch(g *client.Signer, before *trust.Store, drafts, last []*trust.Statement) error {
	const attemptsMax = 16 // a host gives way sooner
	for attempt := 1; ; attempt++ {
		subjects, err := catchUp(g, before)
		if err != nil {
			return err
		}

		late := redraftLate(g, before, subjects, drafts)
		drafts = append(drafts, late...)

		// A host refuses the roster if a change has come even later.
		err = g.Store(append(late, last...)...)
		if !errors.Is(err, client.ErrOvertaken) || attempt == attemptsMax {
			return err
		}
	}
}

// catchUp adds the hosts' newer statements to before, and returns their subjects.
func catchUp(g *client.Signer, before *trust.Store) (subjects map[string]bool, err error) {
	now, err := g.Session.VerifyAll()
	if err != nil || before.Epoch == 0 {
		return nil, nil // removing a key waits for no host, and a first roster replaces nothing
	}

	subjects = map[string]bool{}
	for _, s := range now.Statements() {
		_, signerStays := g.Operator(s.Signer)
		if !s.NeedsRoot() && !signerStays {
			continue
		}

		isNew, _ := before.Add(s) // a refused statement has no effect in the old epoch either
		switch {
		case isNew && s.NeedsRoot() && !s.Disables():
			return nil, errRosterChanged
		case isNew:
			subjects[s.Subject] = true
		}
	}

	// Two removals at once would each bring back the other's key.
	if slices.ContainsFunc(g.Operators(), func(o trust.Operator) bool { return subjects[trust.PrefixDisabled+o.Key.String()] }) {
		return nil, errRosterChanged
	}
	return subjects, nil
}

// redraftLate returns drafts for the heads of some subjects. They supersede the earlier drafts of those subjects.
func redraftLate(g *client.Signer, before *trust.Store, subjects map[string]bool, earlier []*trust.Statement) []*trust.Statement {
	var heads []*trust.Statement
	for _, subject := range slices.Sorted(maps.Keys(subjects)) {
		carried := carriedOver(before.Heads[subject], &g.Verified.Store)
		if len(carried) > 0 {
			g.Heads[subject] = slices.DeleteFunc(slices.Clone(earlier), func(s *trust.Statement) bool { return s.Subject != subject })
		}
		heads = append(heads, carried...)
	}
	return redraft(g, before, heads)
}

// redraft returns drafts that repeat statements of the trust store before in the signer's new epoch.
func redraft(g *client.Signer, before *trust.Store, current []*trust.Statement) []*trust.Statement {
	drafts := g.Redraft(current)
	delete(g.Heads, trust.SubjectFreeze) // a freeze must never prevent removing a key

	for _, s := range drafts {
		if s.IsWorkload() && before.Controlled() && before.Frozen() {
			s.Freeze = before.Heads[trust.SubjectFreeze][0].Stamp // replaces the index in the freeze
		}
	}
	return drafts
}

// subjectReplaces marks the entry of an edited roster file that names the exported roster. It is never signed or published.
const subjectReplaces = "replaces"

// basisOf returns that entry for the roster of a trust store.
func basisOf(l *trust.Store) *trust.Statement {
	digest := sha256.New()
	for _, s := range rosterOf(l) {
		if !s.Disables() && s.Subject != trust.SubjectRoot {
			digest.Write(s.Signature)
		}
	}
	return &trust.Statement{Subject: subjectReplaces, Value: digest.Sum(nil)}
}

// cutBasis separates the statements of a roster file from that entry, which is nil until the file's first edit.
func (r roster) cutBasis() (statements roster, basis *trust.Statement) {
	at := slices.IndexFunc(r, func(s *trust.Statement) bool { return s != nil && s.Subject == subjectReplaces })
	if at < 0 {
		return r, nil
	}
	return slices.Concat(r[:at], r[at+1:]), r[at]
}

// checkBasis refuses a file that would begin an epoch, and so undo the changes of the roster since its export.
func (r roster) checkBasis(basis *trust.Statement, current *trust.Store) error {
	beginsEpoch := slices.ContainsFunc(r, func(s *trust.Statement) bool { return s != nil && s.Epoch > current.Epoch })
	if basis == nil || !beginsEpoch || bytes.Equal(basis.Value, basisOf(current).Value) {
		return nil
	}
	return exit.Errorf(exit.Failed, "the roster has changed since this file was exported, and the file would undo that change\n"+
		"  Run `colloid trust export FILE` again, and repeat the edit.")
}
