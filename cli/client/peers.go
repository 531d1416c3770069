package client

import (
	"iter"
	"slices"
	"sync"
	"time"

	"colloid.net/cli/client/ssh"
	"colloid.net/ipc/api"
)

const (
	// loginsMax is the number of peers that are logged in to at once, so that one dead host delays nothing.
	loginsMax = 2
	// loginTimeout is how long a command waits for a peer that it needs. It exceeds the timeout of ssh.
	loginTimeout = 15 * time.Second
	// spareLoginTimeout is how long it waits for one that it can do without.
	spareLoginTimeout = 3 * time.Second
)

// peers are the other hosts of a context, against which a run checks the one that it uses. They are logged in to
// when they are first needed, and stay connected until the run ends.
type peers struct {
	app    *App
	target *Context
	chosen *link

	savedOnce sync.Once
	saved     *peers // see Session.knownPeers

	mutex     sync.Mutex // guards the fields below
	untried   []ssh.Destination
	pending   int // logins that have yet to arrive
	arrivals  chan *Session
	ready     []*Session
	isolated  []*Session // not in touch with their cluster, and so asked last
	hasWarned bool
}

func newPeers(a *App, target *Context, chosen *link, failed []ssh.Destination) *peers {
	untried := slices.DeleteFunc(slices.Clone(target.Cells), func(d ssh.Destination) bool {
		return d == chosen.destination || slices.Contains(failed, d)
	})
	return &peers{app: a, target: target, chosen: chosen, untried: untried, arrivals: make(chan *Session, len(untried))}
}

// all yields the peers that answer, always in the same order. Once it has yielded enough, it waits only briefly for more.
func (w *peers) all(enough int) iter.Seq[*Session] {
	return func(yield func(*Session) bool) {
		yielded := 0
		for i := 0; w != nil; i++ {
			timeout := loginTimeout
			if yielded >= enough {
				timeout = spareLoginTimeout
			}

			s := w.get(i, timeout)
			if s == nil {
				return
			}

			wasRevoked := !slices.Contains(w.target.Cells, s.link.destination)
			if wasRevoked || s.Client.Err() != nil {
				continue
			}

			yielded++
			if !yield(s) {
				return
			}
		}
	}
}

// first returns the peer that is asked along with the chosen host, or nil.
func (w *peers) first() *Session {
	for s := range w.all(1) {
		return s
	}
	return nil
}

// get returns the peer with an index, or nil if there are fewer.
func (w *peers) get(index int, timeout time.Duration) *Session {
	w.mutex.Lock()
	defer w.mutex.Unlock()

	for index >= len(w.ready) {
		for w.pending < loginsMax && len(w.untried) > 0 {
			go w.logIn(w.untried[0], w.arrivals)
			w.untried = w.untried[1:]
			w.pending++
		}

		if w.pending == 0 && len(w.isolated) == 0 {
			return nil
		}
		if w.pending == 0 {
			w.ready = append(w.ready, w.isolated...)
			w.isolated = nil
			continue
		}

		select {
		case s := <-w.arrivals:
			w.pending--
			w.admit(s)
		case <-time.After(timeout):
			// A host must not be able to stall the command, so those that are late are left behind.
			w.pending = 0
			w.arrivals = make(chan *Session, len(w.untried))
		}
	}

	return w.ready[index]
}

// logIn sends a session on a host, or nil.
func (w *peers) logIn(destination ssh.Destination, arrivals chan<- *Session) {
	var s *Session
	l, err := w.app.connect(destination, ssh.Destination.Start, w.target.Cluster)
	if err == nil {
		s, _ = w.app.sessionOn(l)
	}
	arrivals <- s
}

func (w *peers) admit(s *Session) {
	if s == nil {
		return
	}
	if err := w.app.noteID(w.target, s.link.destination, s.Cell()); err != nil {
		return
	}

	// A host that is listed under two names confirms nothing.
	isSame := func(other *Session) bool { return other.Cell() == s.Cell() }
	if s.Cell() == w.chosen.self.ID || slices.ContainsFunc(slices.Concat(w.ready, w.isolated), isSame) {
		return
	}

	s.isPeer = true
	s.isAlone = true
	s.mode = w.chosen.mode
	if isInTouch(&s.link.self) {
		w.ready = append(w.ready, s)
	} else {
		w.isolated = append(w.isolated, s)
	}
}

func isInTouch(self *api.CellSelf) bool { return self.State == api.PhaseActive && self.Isolated == "" }

// warnAlone tells the operator, once in a run, that only the chosen host's word counts.
func (w *peers) warnAlone() {
	w.mutex.Lock()
	defer w.mutex.Unlock()

	if !w.hasWarned {
		w.hasWarned = true
		w.app.Talk("warning: no other host confirms the replies of %s, or that it has not been revoked", w.chosen.destination)
	}
}

// Peers yields sessions on the other hosts of the context that answer. The caller must not close them. Most callers
// want [Agree].
func (s *Session) Peers() iter.Seq[*Session] { return s.peers().all(2) }

// HasPeer reports whether another host of the context answers.
func (s *Session) HasPeer() bool { return s.peers().first() != nil }

func (s *Session) peers() *peers {
	if s.link == nil || s.isAlone {
		return nil
	}
	return s.link.peers
}

// Cell returns the ID of a remote session's cell, or "". A context with a root key has checked it.
func (s *Session) Cell() string {
	if s.link == nil {
		return ""
	}
	return s.link.self.ID
}

// Destination returns the SSH login of a remote session.
func (s *Session) Destination() (_ ssh.Destination, isRemote bool) {
	if s.link == nil {
		return ssh.Destination{}, false
	}
	return s.link.destination, true
}

// Cluster is like Cell for the ID of the cluster.
func (s *Session) Cluster() string {
	if s.link == nil {
		return ""
	}
	return s.link.self.Cluster
}

// StatusOfPeer returns the status that another host of the context reports, or nil if it does not answer this machine. A host
// may well do so although the session's own host counts it as dead.
func (s *Session) StatusOfPeer(cell string) *api.Status {
	for peer := range s.knownPeers().all(1) {
		if peer.Cell() != cell {
			continue
		}
		if status, err := peer.Status(); err == nil {
			return status
		}
	}
	return nil
}

// knownPeers is like peers. If --ssh names only one host, it returns the other hosts of the saved context of that cluster.
func (s *Session) knownPeers() *peers {
	w := s.peers()
	if w == nil || len(w.target.Cells) > 1 {
		return w
	}

	w.savedOnce.Do(func() {
		contexts, err := w.app.Contexts()
		if err != nil {
			return // --ssh works without them
		}

		for _, saved := range contexts.All {
			if saved.Cluster == s.Cluster() {
				w.saved = newPeers(w.app, &Context{Cells: saved.Cells, Cluster: saved.Cluster}, w.chosen, nil)
			}
		}
	})
	return w.saved
}
