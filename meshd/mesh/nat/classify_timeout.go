package nat

import (
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
)

// classifyTimeout is how long to wait for NAT classification once two observers are known. It typically takes 8 s.
const classifyTimeout = 30 * time.Second

// pending reports whether punching to m should wait for this cell's classification.
func (t *Traversal) pending(now clock.Instant, m *overlay.Member) bool {
	if m.Reach == wire.ReachPublic {
		return false
	}
	if timedOut := t.begun != 0 && now.Sub(t.begun) >= classifyTimeout; timedOut {
		return false
	}
	if t.Class() == wire.ReachUnknown {
		return true
	}

	// Observers on the LAN reveal nothing about paths through the NAT.
	return t.scope().private() && globalOf(m.Candidates).IsValid() && t.privateOnly()
}

// tickClassifyTimeout starts the classification timeout, and restarts it when a second observer appears. One observer
// is not enough to classify a NAT.
func (t *Traversal) tickClassifyTimeout(now clock.Instant) {
	if t.begun == 0 {
		t.begun = now
	}
	if t.observers >= 2 || t.Class() != wire.ReachUnknown {
		return
	}

	t.observers = 0
	t.options.Members.Each(func(m *overlay.Member) bool {
		if m.Dialable() && m.Heard != 0 && scopeOf(m.Address.Addr()) == t.scope() {
			t.observers++
		}
		return t.observers < 2
	})
	if t.observers >= 2 {
		t.begun = now
	}
}

// While unclassified, a cell queries a new observer every seekEvery, or every seekSlow after the classification
// timeout.
const (
	seekEvery = 1500 * time.Millisecond
	seekSlow  = 30 * time.Second
)

// seekObserver asks another member for this cell's observed address while the NAT's mapping behavior is unknown. A new
// cell may otherwise talk only to its seed. This is independent of dial-backs.
func (t *Traversal) seekObserver(now clock.Instant, v *view) {
	if t.Class() != wire.ReachUnknown || t.begun == 0 || !t.seekDue.Reached(now) {
		return
	}

	needsSecondOpinion := v.at != 0 && v.agreed <= 0 && v.differed < votesDiffer
	mayBeRestricted := t.translated() || v.missed != 0
	if !needsSecondOpinion || !mayBeRestricted {
		return
	}

	t.seekDue = now.Add(seekEvery)
	if now.Sub(t.begun) >= classifyTimeout {
		t.seekDue = now.Add(seekSlow)
	}

	var found [1]*overlay.Member
	for _, m := range t.options.Members.Random(t.options.Random, 1, found[:0], func(m *overlay.Member) bool {
		if !m.Dialable() || !t.direct(now, m) || t.suspected(m.ID) {
			return true
		}
		return m.Address.Addr() == v.observer || scopeOf(m.Address.Addr()) != t.scope()
	}) {
		t.ask(now, m.ID, m.Address)
	}
}
