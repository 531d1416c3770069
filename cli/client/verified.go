package client

import (
	"errors"
	"slices"
	"sync"

	"colloid.net/cli/exit"
	"colloid.net/cli/verify"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// A remote cell must not obtain the operator's signature for text of its own choice. Its replies are a [trust.View] and
// an [api.Entries]; the code that signs accepts only a [verify.Verified] and a [Stored]. A local cell is believed, because a key
// that is kept on it is stolen with it.

// trustMode records whether a cluster requires signatures. It is chosen once for a connection, so a cell cannot deny its
// root key while a command reads and then demand a signature.
type trustMode struct {
	target *Context // nil for the local cell, and for one that was dialed directly

	mutex    sync.Mutex // guards the fields below
	isChosen bool
	anchor   anchor
}

// anchor is where a cluster's signatures lead. The root is zero if it requires none.
type anchor struct {
	Root    trust.Key
	Cluster string // empty matches any
}

func (s *Session) anchor() (anchor, error) {
	m := s.mode
	if m == nil {
		return askAnchor(s)
	}
	if m.target != nil && !m.target.Root.IsZero() {
		return anchor{m.target.Root, m.target.Cluster}, nil
	}

	m.mutex.Lock()
	defer m.mutex.Unlock()

	if !m.isChosen {
		found, err := s.findAnchor()
		if err != nil {
			return found, err
		}
		m.anchor = found
		m.isChosen = true
	}
	return m.anchor, nil
}

func askAnchor(s *Session) (anchor, error) {
	view, err := s.TrustView(trust.SubjectRoster)
	return anchor{view.Root, view.Cluster.String()}, err
}

// findAnchor asks the hosts for a root key that no context has recorded, and records it.
func (s *Session) findAnchor() (anchor, error) {
	found, err := askAnchor(s)
	target := s.mode.target
	if err != nil || found.Root.IsZero() || target == nil {
		return found, err
	}

	q := question[anchor]{Subject: "the root key", Ask: askAnchor, Conclude: itself[anchor]}
	answers := q.Poll(hostGroup{s})
	agreed, isAgreed := verify.Majority(answers)
	switch {
	case isAgreed && agreed.Err != nil:
		return found, agreed.Err
	case isAgreed:
		found = agreed.Value
	case len(answers) > 1:
		return found, q.Disagreement(hostGroup{s}, answers)
	}

	if target.Name != "" {
		s.App.amend(target, func(c *Context) { c.Root = found.Root })
	}
	return found, nil
}

// RequiresSignatures reports whether the cluster has a root key.
func (s *Session) RequiresSignatures() (bool, error) {
	anchor, err := s.anchor()
	return !anchor.Root.IsZero(), err
}

// checksCell reports whether the cell's replies need a signature or a peer.
func (s *Session) checksCell() (bool, error) {
	if s.believesCell() {
		return false, nil
	}
	return s.RequiresSignatures()
}

// ErrNoTrust means that the cluster has no root key.
var ErrNoTrust = errors.New("this cluster does not require signatures: see `colloid trust init`")

// TrustView returns the roster, and the statements whose subjects have a prefix, as the cell reports them. Use
// [Session.Verify] for anything but display.
func (s *Session) TrustView(prefix string) (*trust.View, error) {
	view := new(trust.View)
	return view, s.Explain("trust", s.Call(api.CodeTrust, []byte(prefix), view))
}

// Verify returns the roster and the statements whose subjects have a prefix. It asks two hosts. Without a root key it
// returns [ErrNoTrust].
func (s *Session) Verify(prefix string) (*verify.Verified, error) {
	return s.verify(prefix, askEnoughHosts)
}

// Values for the asksAll argument of verify.
const (
	askEnoughHosts = false
	askAllHosts    = true
)

func (s *Session) verify(prefix string, asksAll bool) (*verify.Verified, error) {
	anchor, err := s.anchor()
	if err != nil {
		return nil, err
	}
	if anchor.Root.IsZero() {
		return nil, exit.Errorf(exit.Failed, "%w", ErrNoTrust)
	}

	views, err := s.collectViews(prefix, asksAll)
	if err != nil {
		return nil, err
	}
	if s.believesCell() {
		return verify.Local(views[0]), nil
	}
	if s.isPinned {
		return verifyPinned(anchor.Root, prefix, views[0])
	}

	// The root comes from this machine, because a host could offer one of its own with a roster to match.
	v := verify.Views(anchor.Root, prefix, views)
	isOurs := anchor.Cluster == "" || v.Cluster.String() == anchor.Cluster
	if v.Root != anchor.Root || v.Epoch == 0 || !isOurs {
		return nil, exit.Errorf(exit.Failed, "%s follows another root key than the one that this machine has recorded\n"+
			"  If you have replaced the root, run `colloid context set` again.", s.Path)
	}

	return v, nil
}

// NoStatements returns the state of a cluster before its first roster.
func (s *Session) NoStatements() (*verify.Verified, error) {
	view, err := AgreeOn(s.Distrusting(), "the cluster's ID", func(host *Session) (*trust.View, error) {
		return host.TrustView(trust.SubjectRoster)
	}, func(view *trust.View) any { return view.Cluster })
	if err != nil {
		return nil, err
	}

	v := verify.Empty(view)
	v.IsConfirmed = s.HasPeer()
	return v, nil
}

// collectViews returns the views of two hosts, or of all. It fails only if it gets none.
func (s *Session) collectViews(prefix string, asksAll bool) ([]*trust.View, error) {
	ask := func(host *Session) (*trust.View, error) { return host.TrustView(prefix) }
	answers := question[*trust.View]{Ask: ask, Conclude: func(*trust.View) any { return nil }}.Poll(hostGroup{s})
	if s.Client.Err() != nil {
		return nil, answers[0].Err
	}

	if asksAll {
		for host := range s.peers().all(1) {
			if !slices.ContainsFunc(answers, func(a verify.Answer[*Session, *trust.View]) bool { return a.Host == host }) {
				view, err := ask(host)
				answers = append(answers, verify.Answer[*Session, *trust.View]{Value: view, Err: err})
			}
		}
	}

	var views []*trust.View
	for _, a := range answers {
		if a.Err == nil {
			views = append(views, a.Value)
		}
	}

	if len(views) == 0 {
		return nil, answers[0].Err
	}
	if len(views) == 1 && len(answers) > 1 {
		s.peers().warnAlone()
	}
	return views, nil
}
