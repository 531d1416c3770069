package client

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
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
}

// ErrNoControl means that the cluster has no control plane.
var ErrNoControl = errors.New("the control plane is not enabled: see `colloid cluster control init --help`")

// ErrConfinedControl means that a deploy key would have to reach the control plane through its confined login.
var ErrConfinedControl = errors.New("a deploy key that logs in as " + clusterfile.RelayUser + " cannot use the control plane, " +
	"which would show it all projects: deploy as an admin, or see `colloid cluster control disable`")

// ControlClient returns a client of the control plane, or errNoControl.
func (s *Session) ControlClient() (*protocol.Client, error) {
	view, err := s.TrustView(trust.SubjectRoster)
	if err == nil && !view.Controlled() {
		err = exit.Errorf(exit.Failed, "%w", ErrNoControl)
	}
	return protocol.ViaCell(s.Dialer, view.Members()), err
}

// Change is like with for commands that write workloads.
func (a *App) Change(f func(*Session) error) error {
	return a.With(func(s *Session) error { return s.Atomically(func() error { return f(s) }) })
}

// Atomically calls f. With a control plane, f reads the newest committed state, its writes commit together, and its
// output appears only after the commit.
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
		return exit.Errorf(exit.Failed, "nothing was written: %w: see `colloid cluster control status`", err)
	}

	t, output, buffer := &transaction{Signer: g}, s.App.Output, new(bytes.Buffer)
	s.transaction, s.App.Output = t, buffer
	err = f()
	s.transaction, s.App.Output = nil, output
	if err == nil && len(t.changes) > 0 {
		err = t.commit()
	}
	if err == nil {
		_, _ = buffer.WriteTo(output) // the writer records its error
	}

	return err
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

	view, err := g.Session.TrustView("")
	if err != nil {
		return err
	}
	if err := g.Session.checkView(view); err != nil {
		return err
	}

	g.View = view
	if slices.ContainsFunc(missing, func(s *trust.Statement) bool { return !g.Reached(s) }) {
		return errors.New("this cell holds new revisions, for a reason that `colloid status` shows")
	}

	return nil
}

// add authorizes a write that the local cell has validated.
func (t *transaction) add(code api.Code, request api.WriteRequest) (err error) {
	change := protocol.Change{Key: request.Key}
	if heads := t.Heads[change.Key]; len(heads) > 0 {
		change.Expect = heads[0].Stamp
	}

	if code != api.CodeDelete {
		if err := t.checkOrigin(change.Key); err != nil {
			return err
		}
		change.Value = request.Value
		change.Rollback, err = t.rollback(change.Key)
		if err != nil {
			return err
		}
	}

	if err := t.AuthorizeChange(trust.PublicKey(t.Key), change.Key, change.Value); err != nil {
		return exit.Errorf(exit.Failed, "%s: not authorized: %w", NameOf(change.Key), err)
	}
	if code != api.CodeValidate {
		t.changes = append(slices.DeleteFunc(t.changes, func(c protocol.Change) bool { return c.Key == change.Key }), change)
	}

	return nil
}

func errCompareAndSet(cause string) error {
	return exit.Errorf(exit.Conflict, "%s; nothing was written: review the change and repeat the command", cause)
}

func (t *transaction) commit() error {
	request, err := protocol.Sign(t.Key, &t.View.Store, protocol.KindRequest,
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
		return exit.Errorf(exit.Failed, "the change may or may not be committed: %w: see `colloid cluster control status`, then check it", err)
	}

	if err := t.deliver(update); err != nil {
		t.Session.App.Talk("warning: the change is committed at index %d, but is not in effect here: %v", update.Index, err)
	}

	return nil
}
