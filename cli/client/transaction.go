package client

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// transaction collects the writes of one command for the control plane. Its view predates all reads of the command,
// so the commit fails if a written workload has changed since then.
type transaction struct {
	*Signer
	changes []protocol.Change
	reports []func() // see AfterCommit
}

// ErrNoControl means that the cluster has no control plane.
var ErrNoControl = errors.New("the control plane is not enabled: see `colloid cluster control init --help`")

// ErrConfinedControl means that a deploy key would have to reach the control plane through its confined login.
var ErrConfinedControl = errors.New("a deploy key that logs in as " + clusterfile.RelayUser + " cannot use the control plane, " +
	"which would show it all projects: deploy as an admin, or see `colloid cluster control disable`")

// ControlClient returns a client of the control plane, or ErrNoControl.
func (s *Session) ControlClient() (*protocol.Client, error) {
	v, err := s.Verify(trust.SubjectRoster)
	if errors.Is(err, ErrNoTrust) || (err == nil && !v.Controlled()) {
		return nil, exit.Errorf(exit.Failed, "%w", ErrNoControl)
	}
	if err != nil {
		return nil, err
	}
	return protocol.ViaCell(s.Dialer, v.Members()), nil
}

// Atomically calls f. With a control plane, f reads the newest committed state, and its writes commit together.
func (s *Session) Atomically(f func() error) error {
	if _, err := s.ControlClient(); err != nil || s.transaction != nil {
		return f() // its own requests report a problem with the cell
	}
	return s.transact(f)
}

func (s *Session) transact(f func() error) error {
	g, err := NewSigner(s, "")
	if err != nil {
		return err
	}

	o, _ := g.Operator(trust.PublicKey(g.Key))
	if o.Role == trust.RoleDeploy && strings.HasPrefix(s.Path, clusterfile.RelayUser+"@") {
		return exit.Errorf(exit.Failed, "nothing was written: %w", ErrConfinedControl)
	}
	if err := g.CatchUp(); err != nil {
		return exit.Errorf(exit.Failed, "nothing was written: %w\n  Check the members with `colloid cluster control status`.", err)
	}

	t := &transaction{Signer: g}
	s.transaction = t
	err = f()
	s.transaction = nil
	if err == nil && len(t.changes) > 0 {
		err = t.commit()
	}
	if err != nil {
		return err
	}

	for _, report := range t.reports {
		report()
	}
	return nil
}

// AfterCommit calls report once the writes so far have been made: at once, or when the current transaction has committed.
func (s *Session) AfterCommit(report func()) {
	if s.transaction == nil {
		report()
		return
	}
	s.transaction.reports = append(s.transaction.reports, report)
}

// CatchUp brings the local cell and the signer's view up to the committed state.
func (g *Signer) CatchUp() error {
	var update protocol.Update
	query := protocol.Query{Epoch: g.Epoch, Have: trust.DigestRevisions(g.Revisions())}
	if err := g.callControl(protocol.PathRead, query, &update); err != nil {
		return err
	}
	return g.deliver(update)
}

func (g *Signer) callControl(path string, in, out any) error {
	return protocol.ViaCell(g.Session.Dialer, g.Members()).Call(context.Background(), path, in, out)
}

// deliver stores an update in the local cell, so that the next command sees it without waiting for gossip.
func (g *Signer) deliver(update protocol.Update) error {
	missing := slices.DeleteFunc(update.Statements, func(s *trust.Statement) bool { return s == nil || g.Reached(s) })
	for _, s := range missing {
		if err := protocol.Publish(g.Session.Client, s); err != nil {
			return g.Session.Explain(s.Subject, err)
		}
	}

	v, err := g.Session.Verify("")
	if err != nil {
		return err
	}

	g.Verified = v
	if slices.ContainsFunc(missing, func(s *trust.Statement) bool { return !g.Reached(s) }) {
		return g.explainPause()
	}

	return nil
}

// explainPause returns the reason why the session's host has not put committed changes into effect.
func (g *Signer) explainPause() error {
	status, err := g.Session.Status()
	if err != nil {
		return fmt.Errorf("deployments are paused on %s, and the reason cannot be read: %w", g.Session.Path, err)
	}
	return pauseError(status)
}

func pauseError(status *api.Status) error {
	reason := "the host has not accepted the control plane's latest changes yet\n  Repeat the command."
	switch bundle := status.Control; {
	case bundle == nil:
	case bundle.Skewed:
		reason = "the host's clock differs from the control plane's by more than max_skew\n  Correct the clocks."
	case !bundle.Trusted:
		reason = "the host does not trust the control plane's signature\n  Check /etc/colloid/trust.policy on the host."
	case !bundle.Fresh:
		reason = "the host has not heard from the control plane within max_age\n  Check the host's connection to the other hosts."
	}
	return fmt.Errorf("deployments are paused on %s: %s", CellName(status, status.Cell.ID), reason)
}

// add authorizes a change, and keeps it for the commit.
func (t *transaction) add(c Change) (err error) {
	change := protocol.Change{Key: c.Basis.Key, Value: c.Value}
	if c.isOutdated(t.Verified) {
		return errCompareAndSet("compare-and-set failed: " + NameOf(change.Key) + " was changed after it was read")
	}
	if heads := t.Heads[change.Key]; len(heads) > 0 {
		change.Expect = heads[0].Stamp
	}

	if len(c.Value) > 0 {
		change.Rollback, err = t.rollback(change.Key)
		if err != nil {
			return err
		}
	}

	if err := t.authorizeChange(change.Key, change.Value); err != nil {
		return err
	}

	t.changes = append(slices.DeleteFunc(t.changes, func(other protocol.Change) bool { return other.Key == change.Key }), change)
	return nil
}

func (g *Signer) authorizeChange(key string, value []byte) error {
	if err := g.AuthorizeChange(trust.PublicKey(g.Key), key, value); err != nil {
		return g.notAuthorized(NameOf(key), err)
	}
	return nil
}

func errCompareAndSet(cause string) error {
	return exit.Errorf(exit.Conflict, "%s; nothing was written\n  Review the change and repeat the command.", cause)
}

func (t *transaction) commit() error {
	request, err := protocol.Sign(t.Key, &t.Verified.Store, protocol.KindRequest,
		protocol.Request{Plane: t.Control().Plane, Nonce: rand.Text(), Cell: t.Cell, Changes: t.changes})
	var update protocol.Update
	if err == nil {
		err = t.callControl(protocol.PathCommit, request, &update)
	}

	switch refusal, final := errors.AsType[*protocol.Refusal](err); {
	case final && refusal.Conflict:
		return errCompareAndSet(refusal.Text)
	case final:
		return exit.Errorf(exit.Failed, "nothing was written: %w", err)
	case err != nil:
		return exit.Errorf(exit.Failed, "the change may or may not be committed: %w\n"+
			"  Once `colloid cluster control status` shows a quorum, check whether the change was made.", err)
	}

	if err := t.deliver(update); err != nil {
		t.Session.App.Talk("warning: the change is committed at index %d, but is not in effect here: %v", update.Index, err)
		return nil
	}

	// A remote cell can make up the reply, but not the signatures of the members.
	for _, change := range t.changes {
		heads := t.Heads[change.Key]
		var now trust.Statement
		if len(heads) > 0 {
			now = *heads[0]
		}

		isMissing := now.Stamp == change.Expect && !bytes.Equal(now.Value, change.Value)
		if isMissing && t.Session.Relay != nil {
			return exit.Errorf(exit.Failed, "%s reports a commit, but no host shows it\n"+
				"  Check %s, and use --ssh to choose another host.",
				t.Session.Path, NameOf(change.Key))
		}
	}

	return nil
}
