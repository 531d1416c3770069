package client

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"colloid.net/cli/exit"
	"colloid.net/cli/verify"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// Signer signs statements with the operator's key, on the basis of verified ones.
type Signer struct {
	*verify.Verified
	Session *Session
	Cell    trust.ID // the session's own
	Key     ed25519.PrivateKey
	Now     uint64 // Unix milliseconds; only a lower bound for revisions, so a wrong clock is harmless
}

// NewSigner prepares to sign the subjects that have a prefix. Without a root key it returns [ErrNoTrust].
func NewSigner(s *Session, prefix string) (*Signer, error) {
	v, err := s.Verify(prefix)
	if err != nil {
		return nil, err
	}
	return s.Signer(v)
}

// NewRosterSigner prepares to change the roster, which signs everything again.
func NewRosterSigner(s *Session) (*Signer, error) {
	v, err := s.VerifyAll()
	if err != nil {
		return nil, err
	}
	return s.Signer(v)
}

// VerifyAll is like Verify for all subjects. It asks every host that answers, because an outdated roster has the keys that
// were removed since.
func (s *Session) VerifyAll() (*verify.Verified, error) { return s.verify("", askAllHosts) }

// Signer returns a signer that has the operator's key.
func (s *Session) Signer(v *verify.Verified) (*Signer, error) {
	key, err := OperatorKey(s.App)
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "this cluster requires a signature from a key in `colloid trust show`: %v", err)
	}

	if w := s.peers(); w != nil && s.link.hasPeers && !v.IsConfirmed {
		w.warnAlone()
	}

	cell := v.LocalCell()
	if s.link != nil {
		_ = cell.UnmarshalText([]byte(s.Cell())) // connect has checked its form
	}
	return &Signer{v, s, cell, key, uint64(time.Now().UnixMilli())}, nil
}

// Draft returns an unsigned statement that supersedes the current ones.
func (g *Signer) Draft(subject string, value []byte) *trust.Statement {
	s := &trust.Statement{Subject: subject, Value: value,
		Cluster: g.Cluster, Epoch: g.Epoch, Cell: g.Cell, Revision: max(g.Now, g.Floor(subject)+1)}
	s.Supersede(g.Heads[subject])
	s.Stamp = trust.ID(s.Revision)
	for _, head := range g.Heads[subject] {
		s.Stamp = max(s.Stamp, head.Stamp+1) // hosts compare stamps across epochs to detect a discarded change
	}
	return s
}

// Sign fails if the cluster would refuse the statement.
func (g *Signer) Sign(s *trust.Statement) error {
	if !g.IsChecked() {
		return fmt.Errorf("sign %s: its basis was not verified", s.Subject)
	}

	err := s.Sign(g.Key)
	if err == nil {
		err = g.Authorize(s)
	}
	if err != nil {
		return g.notAuthorized(s.Subject, err)
	}
	return nil
}

// ErrNotAuthorized means that the roster does not allow a change with the operator's key.
var ErrNotAuthorized = errors.New("not authorized")

// notAuthorized returns the error for a change that the roster does not allow.
func (g *Signer) notAuthorized(subject string, cause error) error {
	key := trust.PublicKey(g.Key)
	if _, isListed := g.Entry(key); isListed || g.Epoch == 0 {
		return exit.Errorf(exit.Failed, "%s: %w: %w", subject, ErrNotAuthorized, cause)
	}

	return exit.Errorf(exit.Failed, "%s: not authorized: %w\n  To let this key change one project, have an admin run `%s`.\n"+
		"  That command also needs --host for each of the project's routes, and --port for each published port.\n"+
		"  If you have another key, set %s to its file.",
		subject, cause, cmdline.Format("colloid trust add NAME %s --prefix PROJECT-", key), EnvironmentOperatorKey)
}

// ErrOvertaken means that a host has refused a new roster, because it has a change that was not signed again for that roster.
var ErrOvertaken = exit.Errorf(exit.Failed, "the cluster keeps changing while its roster is replaced\n  Repeat the command.")

// Store signs the statements that are drafts, and then stores all of them in order.
func (g *Signer) Store(statements ...*trust.Statement) error {
	for _, s := range statements {
		if s.Signature == nil {
			if err := g.Sign(s); err != nil {
				return err
			}
		}
	}

	for _, s := range statements {
		offer := func(host *Session) error { return host.offer(api.CodeStatement, s.Encode(), s) }
		err := g.Session.Deliver(s.Subject, offer)
		if refusal, ok := errors.AsType[*api.ReplyError](err); ok && refusal.Errno == api.ErrorBusy && s.Subject == trust.SubjectRoster {
			return ErrOvertaken
		}
		if err != nil {
			return g.Session.Explain(s.Subject, err)
		}
	}

	return nil
}

// offer sends a request that stores a statement. A cell that refuses it may already have it from a peer.
func (s *Session) offer(code api.Code, payload []byte, statement *trust.Statement) error {
	_, refusal := s.Do(code, payload)
	if refusal == nil || s.Relay == nil {
		return refusal
	}

	view, err := s.TrustView(statement.Subject)
	isSame := func(head *trust.Statement) bool {
		return head != nil && bytes.Equal(head.Signature, statement.Signature)
	}
	if err == nil && slices.ContainsFunc(view.Heads[statement.Subject], isSame) {
		return nil
	}
	return refusal
}

// Declare signs and stores one value. Without a root key it returns [ErrNoTrust].
func Declare(s *Session, subject, value string) error {
	g, err := NewSigner(s, subject)
	if err != nil {
		return err
	}
	return g.Store(g.Draft(subject, []byte(value)))
}

// Redraft returns drafts that repeat the given statements in the signer's epoch. Conflicts stay conflicts.
func (g *Signer) Redraft(old []*trust.Statement) (drafts []*trust.Statement) {
	slots := map[string]bool{}
	for _, o := range old {
		s := g.Draft(o.Subject, o.Value)
		s.Cell, s.Stamp, s.Freeze, s.Rollback = o.Cell, o.Stamp, o.Freeze, o.Rollback
		for slots[s.Slot()] {
			s.Cell++
		}
		slots[s.Slot()], drafts = true, append(drafts, s)
	}

	return drafts
}

// LastGood returns the digest of the spec that the cells report as proven, or zero. Any member can forge it.
func (s *Session) LastGood(key string) (trust.Digest, error) {
	digest, err := AgreeNow(s, "the last good version of "+NameOf(key), func(host *Session) (trust.Digest, error) {
		good, err := host.get("rollout." + NameOf(key) + ".good")
		if err != nil || len(LiveValues(good)) == 0 {
			return trust.Digest{}, err
		}
		return sha256.Sum256(LiveValues(good)[0].Value), nil
	})
	if errors.Is(err, verify.ErrDisagreement) {
		return trust.Digest{}, nil
	}
	return digest, err
}

// rollback chooses the rollback revision of a new spec: the current spec or, if that is unproven, its own rollback.
func (g *Signer) rollback(key string) (digest trust.Digest, err error) {
	heads := g.Heads[key]
	hasChoice := len(heads) > 1 || (len(heads) == 1 && !heads[0].Rollback.IsZero())

	var good trust.Digest
	if hasChoice {
		good, err = g.Session.LastGood(key)
	}

	for _, head := range heads {
		if len(head.Value) == 0 {
			continue
		}
		digest = sha256.Sum256(head.Value)
		rollsBackToGood := head.Rollback == good && !good.IsZero()
		if digest == good || rollsBackToGood {
			return good, err
		}
	}

	return digest, err
}

// compact frees the keys of workloads that were deleted a while ago, which no cell can do without a signature.
func (s *Session) compact() error {
	g, err := NewSigner(s, "")
	if err != nil || !g.IsSettled() {
		return err
	}

	// A range must not cover a workload that exists, with or without a valid signature.
	existing := g.Clone()
	for _, key := range g.Unsigned() {
		existing.Heads[key] = g.UnsignedHeads(key)
	}

	o, _ := g.Operator(trust.PublicKey(g.Key))
	before := g.Now - min(g.Now, uint64(trust.SettleTime.Milliseconds()))

	var drafts []*trust.Statement
	for _, r := range existing.Compact(o, before) {
		draft := &trust.Statement{Cluster: g.Cluster, Epoch: g.Epoch}
		r.Fill(draft)
		drafts = append(drafts, draft)
	}
	return g.Store(drafts...)
}
