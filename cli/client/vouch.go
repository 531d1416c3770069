package client

import (
	"bytes"
	"crypto/sha256"
	"slices"

	"colloid.net/cli/exit"
	"colloid.net/internal/trust"
)

// This file keeps a remote cell from obtaining the operator's signature for text of its own choice. On a cell itself
// the checks would be pointless, because a key that is stored there is stolen with the cell.

// checkView refuses a view of another cluster or root than the context's. It records the root on first use.
func (s *Session) checkView(view *trust.View) error {
	target, _ := s.App.Target()
	if s.Relay == nil || target == nil || target.Name == "" {
		return nil
	}
	if target.Cluster != "" && view.Cluster.String() != target.Cluster {
		return exit.Errorf(exit.Failed, "%s asks for a signature for another cluster: nothing was signed", s.Path)
	}

	if target.Root.IsZero() {
		target.Root = view.Root
		return s.App.UpdateContexts(func(contexts *Contexts) error {
			saved, err := contexts.Find(target.Name)
			if err == nil {
				saved.Root = view.Root
			}
			return err
		})
	}

	if view.Root != target.Root {
		return exit.Errorf(exit.Failed, "%s reports another root key than context %s has recorded: if you have replaced "+
			"the root, run `colloid context set` again", s.Path, target.Name)
	}

	return nil
}

// EditedFrom declares that the next write of a key is derived from a value that the cell has supplied. A remote
// session signs the write only if that value was signed before.
func (s *Session) EditedFrom(key string, value []byte) {
	if s.origins == nil {
		s.origins = map[string][]byte{}
	}
	s.origins[key] = value
}

// vouchedHeads returns a key's current statements. Of a remote cell's, it returns only those whose signatures lead
// to the root.
func (g *Signer) vouchedHeads(key string) []*trust.Statement {
	if g.Session.Relay == nil {
		return g.Heads[key]
	}

	genuine := g.genuineStore()
	return slices.DeleteFunc(slices.Clone(genuine.Heads[key]), func(s *trust.Statement) bool { return genuine.Authorize(s) != nil })
}

// genuineStore returns the signer's view without the statements that a cell could have forged.
func (g *Signer) genuineStore() *trust.Store {
	isForged := func(s *trust.Statement) bool {
		if s == nil || s.Cluster != g.Cluster || s.Verify() != nil {
			return true
		}
		return s.NeedsRoot() && s.Signer != g.Root
	}

	genuine := g.View.Store.Clone()
	for subject, heads := range genuine.Heads {
		genuine.Heads[subject] = slices.DeleteFunc(slices.Clone(heads), func(s *trust.Statement) bool {
			return isForged(s) || s.Subject != subject
		})
		if len(genuine.Heads[subject]) == 0 {
			delete(genuine.Heads, subject)
		}
	}

	return genuine
}

// isVouched reports whether an operator has signed a value, or named it as the one to roll back to.
func (g *Signer) isVouched(key string, value []byte) bool {
	return slices.ContainsFunc(g.vouchedHeads(key), func(head *trust.Statement) bool {
		return bytes.Equal(head.Value, value) || head.Rollback == sha256.Sum256(value)
	})
}

// LacksSignature reports whether a remote cell of a signed cluster has supplied a value for which it shows no valid
// signature. Unlike EditedFrom it is for commands that must go on, because they are the way to sign a workload again.
func (s *Session) LacksSignature(key string, value []byte) bool {
	target, _ := s.App.Target()
	if s.Relay == nil || target == nil || target.Root.IsZero() {
		return false
	}

	view, err := s.TrustView(key)
	if err != nil || s.checkView(view) != nil {
		return true
	}

	g := &Signer{View: view, Session: s}
	return !g.isVouched(key, value)
}

// checkOrigin applies the rule of EditedFrom.
func (g *Signer) checkOrigin(key string) error {
	value, edited := g.Session.origins[key]
	if !edited || g.Session.Relay == nil {
		return nil
	}

	if g.isVouched(key, value) {
		return nil
	}

	return exit.Errorf(exit.Failed, "%s: %s shows no valid signature for the version to change: apply it from its file",
		key, g.Session.Path)
}
