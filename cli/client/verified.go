package client

import (
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"

	"colloid.net/cli/exit"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// A remote cell must not obtain the operator's signature for text of its own choice. Its replies are a [trust.View] and
// an [api.Entries]; the code that signs accepts only a [Verified] and a [Stored]. A local cell is believed, because a key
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

	q := question[anchor]{subject: "the root key", ask: askAnchor, conclude: itself[anchor]}
	answers := q.poll(s)
	agreed, isAgreed := majority(answers)
	switch {
	case isAgreed && agreed.err != nil:
		return found, agreed.err
	case isAgreed:
		found = agreed.value
	case len(answers) > 1:
		return found, q.explainDisagreement(answers)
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

// checksCell reports whether the cell's replies need a signature or a witness.
func (s *Session) checksCell() (bool, error) {
	if s.Relay == nil {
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

// Verified holds the newest statements that any of the asked hosts has shown, and whose signatures lead to the root key.
type Verified struct {
	trust.Store
	// IsConfirmed is false if the statements come from a single remote host, which may have withheld newer ones.
	IsConfirmed bool

	localCell trust.ID // zero for a remote one
	isChecked bool     // it comes from this package
	isSettled bool     // see [trust.View]
	// unsigned has, by key, the workloads that all asked hosts show alike but without a valid signature. A statement that
	// missed a change of the roster stays in effect like that.
	unsigned map[string][]*trust.Statement
	strays   map[string]bool // see findStrays
}

// Verify returns the roster and the statements whose subjects have a prefix. It asks two hosts. Without a root key it
// returns [ErrNoTrust].
func (s *Session) Verify(prefix string) (*Verified, error) { return s.verify(prefix, false) }

func (s *Session) verify(prefix string, asksAll bool) (*Verified, error) {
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
	if s.Relay == nil {
		return &Verified{Store: views[0].Store, localCell: views[0].Cell, IsConfirmed: true, isChecked: true, isSettled: views[0].Settled}, nil
	}

	// The root comes from this machine, because a host could offer one of its own with a roster to match.
	v := VerifyViews(anchor.Root, views)
	isOurs := anchor.Cluster == "" || v.Cluster.String() == anchor.Cluster
	if v.Root != anchor.Root || v.Epoch == 0 || !isOurs {
		return nil, exit.Errorf(exit.Failed, "%s follows another root key than the one that this machine has recorded\n"+
			"  If you have replaced the root, run `colloid context set` again.", s.Path)
	}

	// Only one host may have volunteered other subjects, and those could be outdated.
	maps.DeleteFunc(v.Heads, func(subject string, heads []*trust.Statement) bool {
		return !strings.HasPrefix(subject, prefix) && !heads[0].Governs()
	})

	v.isSettled = !slices.ContainsFunc(views, func(view *trust.View) bool { return !view.Settled })
	v.unsigned = findUnsigned(&v.Store, views)
	v.strays = findStrays(&v.Store, views)
	return v, nil
}

// VerifyViews returns the statements of some hosts that lead to a root key.
func VerifyViews(root trust.Key, views []*trust.View) *Verified {
	return &Verified{Store: *trust.VerifiedWith(verifyOnce, root, views...), IsConfirmed: len(views) > 1, isChecked: true}
}

// genuine has the statements whose signatures this process has checked, by signature. Every view repeats the roster.
var genuine sync.Map

func verifyOnce(s *trust.Statement) error {
	known, _ := genuine.Load(string(s.Signature))
	if reflect.DeepEqual(known, s) {
		return nil
	}

	err := s.Verify()
	if err == nil {
		genuine.Store(string(s.Signature), s)
	}
	return err
}

// NoStatements returns the state of a cluster before its first roster.
func (s *Session) NoStatements() (*Verified, error) {
	view, err := AgreeOn(s.Distrusting(), "the cluster's ID", func(host *Session) (*trust.View, error) {
		return host.TrustView(trust.SubjectRoster)
	}, func(view *trust.View) any { return view.Cluster })
	if err != nil {
		return nil, err
	}
	return &Verified{Store: trust.Store{Cluster: view.Cluster}, IsConfirmed: s.HasWitness(), localCell: view.Cell, isChecked: true}, nil
}

// collectViews returns the views of two hosts, or of all. It fails only if it gets none.
func (s *Session) collectViews(prefix string, asksAll bool) ([]*trust.View, error) {
	ask := func(host *Session) (*trust.View, error) { return host.TrustView(prefix) }
	answers := question[*trust.View]{ask: ask, conclude: func(*trust.View) any { return nil }}.poll(s)
	if s.Client.Err() != nil {
		return nil, answers[0].err
	}

	if asksAll {
		for host := range s.witnesses().all(1) {
			if !slices.ContainsFunc(answers, func(a answer[*trust.View]) bool { return a.host == host }) {
				view, err := ask(host)
				answers = append(answers, answer[*trust.View]{value: view, err: err})
			}
		}
	}

	var views []*trust.View
	for _, a := range answers {
		if a.err == nil {
			views = append(views, a.value)
		}
	}

	if len(views) == 0 {
		return nil, answers[0].err
	}
	if len(views) == 1 && len(answers) > 1 {
		s.witnesses().warnAlone()
	}
	return views, nil
}

// findUnsigned returns the workloads that lack a valid signature. It takes only those that all views show alike, because
// one host could make up a workload to have it signed.
func findUnsigned(verified *trust.Store, views []*trust.View) map[string][]*trust.Statement {
	unsigned := map[string][]*trust.Statement{}
	for key, heads := range views[0].Heads {
		isMisplaced := func(s *trust.Statement) bool { return s == nil || s.Subject != key || !s.IsWorkload() }
		if len(verified.Heads[key]) > 0 || len(heads) == 0 || slices.ContainsFunc(heads, isMisplaced) {
			continue
		}

		if !slices.ContainsFunc(views, func(view *trust.View) bool { return !reflect.DeepEqual(view.Heads[key], heads) }) {
			unsigned[key] = heads
		}
	}
	return unsigned
}

// Unsigned returns the sorted keys of the workloads that exist without a valid signature.
func (v *Verified) Unsigned() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(v.unsigned)), func(key string) bool { return len(LiveValues(v.stored(key))) == 0 })
}
