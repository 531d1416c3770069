package cli

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"slices"

	"colloid.net/controld/protocol"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// transaction collects the writes of one command for the control plane. Its view predates all reads of the command,
// so the commit fails if a written workload has changed since then.
type transaction struct {
	*signer
	changes []protocol.Change
}

var errNoControl = errors.New("the control plane is not enabled: see `colloid control init --help`")

// controlClient returns a client of the control plane, or errNoControl.
func (s *session) controlClient() (*protocol.Client, error) {
	view, err := s.trustView(trust.SubjectRoster)
	if err == nil && !view.Controlled() {
		err = fail(ExitError, "%w", errNoControl)
	}
	return protocol.ViaCell(s.path, view.Members()), err
}

// change is like with for commands that write workloads.
func (a *app) change(f func(*session) error) error {
	return a.with(func(s *session) error { return s.atomically(func() error { return f(s) }) })
}

// atomically calls f. With a control plane, f reads the newest committed state, its writes commit together, and its
// output appears only after the commit.
func (s *session) atomically(f func() error) error {
	if _, err := s.controlClient(); err != nil || s.transaction != nil {
		return f() // its own requests report a problem with the cell
	}
	return s.transact(f)
}

func (s *session) transact(f func() error) error {
	g, err := newSigner(s, "")
	if err != nil {
		return err
	}
	if err := g.catchUp(); err != nil {
		return fail(ExitError, "nothing was written: %w: see `colloid control status`", err)
	}
	t, output, buffer := &transaction{signer: g}, s.app.Output, new(bytes.Buffer)
	s.transaction, s.app.Output = t, buffer
	err = f()
	s.transaction, s.app.Output = nil, output
	if err == nil && len(t.changes) > 0 {
		err = t.commit()
	}
	if err == nil {
		_, _ = buffer.WriteTo(output) // the writer records its error
	}
	return err
}

// catchUp brings the local cell and the signer's view up to the committed state.
func (g *signer) catchUp() error {
	var update protocol.Update
	query := protocol.Query{Epoch: g.Epoch, Have: trust.DigestRevisions(g.Revisions())}
	if err := g.callControl(protocol.PathRead, query, &update); err != nil {
		return err
	}
	return g.deliver(update)
}

func (g *signer) callControl(path string, in, out any) error {
	return protocol.ViaCell(g.session.path, g.Members()).Call(context.Background(), path, in, out)
}

// deliver stores an update in the local cell, so that the next command sees it without waiting for gossip.
func (g *signer) deliver(update protocol.Update) error {
	missing := slices.DeleteFunc(update.Statements, func(s *trust.Statement) bool { return s == nil || g.Reached(s) })
	for _, s := range missing {
		if err := protocol.Publish(g.session.client, s); err != nil {
			return g.session.explain(s.Subject, err)
		}
	}
	view, err := g.session.trustView("")
	if err != nil {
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
		change.Value = request.Value
		if change.Rollback, err = t.rollback(change.Key); err != nil {
			return err
		}
	}
	if err := t.AuthorizeChange(trust.PublicKey(t.key), change.Key, change.Value); err != nil {
		return fail(ExitError, "%s: not authorized: %w", change.Key, err)
	}
	if code != api.CodeValidate {
		t.changes = append(slices.DeleteFunc(t.changes, func(c protocol.Change) bool { return c.Key == change.Key }), change)
	}
	return nil
}

func errCompareAndSet(cause string) error {
	return fail(ExitConflict, "%s; nothing was written: review the change and repeat the command", cause)
}

func (t *transaction) commit() error {
	request, err := protocol.Sign(t.key, &t.Ledger, protocol.KindRequest,
		protocol.Request{Plane: t.Control().Plane, Nonce: rand.Text(), Cell: t.Cell, Changes: t.changes})
	var update protocol.Update
	if err == nil {
		err = t.callControl(protocol.PathCommit, request, &update)
	}
	switch refusal, final := errors.AsType[*protocol.Refusal](err); {
	case final && refusal.Conflict:
		return errCompareAndSet(refusal.Text)
	case final:
		return fail(ExitError, "nothing was written: %w", err)
	case err != nil:
		return fail(ExitError, "the change may or may not be committed: %w: see `colloid control status`, then check it", err)
	}
	if err := t.deliver(update); err != nil {
		t.session.app.talk("warning: the change is committed at index %d, but is not in effect here: %v", update.Index, err)
	}
	return nil
}
