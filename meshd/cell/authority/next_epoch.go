package authority

import (
	"errors"
	"strings"

	"colloid.net/internal/trust"
)

// rosterDelaysMax is how often one roster is refused. An operator who keeps writing must not prevent the removal of a key.
const rosterDelaysMax = 8

var errOvertaken = errors.New("a change that was made meanwhile has not been signed for the new roster\n  Repeat the command.")

// nextEpoch follows the statements that an admin stores here for a coming epoch. The admin reads the state once more before the
// roster, but cannot see a change that arrives after that. This cell can, and refuses the roster until that change is signed again.
type nextEpoch struct {
	epoch  uint64
	late   map[string]trust.ID // the stamps of those changes, by subject
	delays int
}

// admit takes note of a statement from an operator's command, and refuses a roster that would undo a change.
func (n *nextEpoch) admit(s *trust.Statement, current *trust.Store) error {
	// The leader of a control plane signs the workloads again by itself.
	if s.Epoch <= current.Epoch || current.Controlled() {
		return nil
	}
	if s.Epoch != n.epoch {
		*n = nextEpoch{epoch: s.Epoch, late: map[string]trust.ID{}}
	}

	if s.IsWorkload() && s.Stamp >= n.late[s.Subject] {
		delete(n.late, s.Subject)
	}
	if s.Subject != trust.SubjectRoster || len(n.late) == 0 || n.delays == rosterDelaysMax {
		return nil
	}

	n.delays++
	return errOvertaken
}

// noteChange is called for each statement that has come into effect.
func (n *nextEpoch) noteChange(s *trust.Statement, current *trust.Store) {
	isCarried := s.IsWorkload() || strings.HasPrefix(s.Subject, trust.PrefixOperator)
	if n.epoch > current.Epoch && isCarried && !current.IsDisabled(s.Signer) {
		n.late[s.Subject] = s.Stamp
	}
}
