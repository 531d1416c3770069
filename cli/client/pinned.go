package client

import (
	"colloid.net/cli/exit"
	"colloid.net/cli/verify"
	"colloid.net/internal/trust"
)

// WithPinnedCell is like [App.With] for this machine's cell, whichever context is current. It serves commands that sign while no
// operator watches, so the session accepts only statements that lead to root, the key that the host pins. If root is zero, the
// session signs nothing.
func (a *App) WithPinnedCell(root trust.Key, f func(*Session) error) error {
	s, err := a.dialLocal()
	if err != nil {
		return err
	}
	defer s.Close()

	s.mode = &trustMode{isChosen: true, anchor: anchor{Root: root}}
	s.isPinned = true
	return f(s)
}

// believesCell reports whether the cell's word counts without a signature or a peer.
func (s *Session) believesCell() bool { return s.Relay == nil && !s.isPinned }

func verifyPinned(root trust.Key, prefix string, view *trust.View) (*verify.Verified, error) {
	v := verify.Pinned(root, prefix, view)
	if v.Root != root || v.Epoch == 0 {
		return nil, exit.Errorf(exit.Failed, "the daemon shows no roster of the root key that this host pins\n  See `colloid trust show`.")
	}
	return v, nil
}
