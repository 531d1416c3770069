package security

import (
	"crypto/ed25519"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// signDisablings returns a statement for each key of the current roster that the roster of a new epoch lacks.
func signDisablings(root ed25519.PrivateKey, current *trust.Store, epoch uint64, next []trust.Operator) (roster, error) {
	var all roster
	for _, o := range slices.Concat(current.Operators(), current.Disabled()) {
		stays := slices.ContainsFunc(next, func(other trust.Operator) bool { return other.Key == o.Key })
		if stays {
			continue
		}

		s := trust.Disabling(current.Cluster, o.Key, epoch)
		if err := s.Sign(root); err != nil {
			return nil, err
		}
		all = append(all, s)
	}

	return all, nil
}

// storeDisablings sends the disablings in a roster to every host that answers, because any one could drop them.
// Failures are only warnings: the new roster, which follows, removes the keys too.
func storeDisablings(s *client.Session, r roster) {
	disablings := slices.DeleteFunc(slices.Clone(r), func(s *trust.Statement) bool { return !s.Disables() })
	if len(disablings) == 0 {
		return
	}

	store := func(cell *client.Session) {
		for _, statement := range disablings {
			if err := cell.Call(api.CodeStatement, statement.Encode(), nil); err != nil {
				s.App.Talk("warning: %v", cell.Explain("disable the removed key on "+cell.Path, err))
			}
		}
	}

	store(s)
	for other := range s.Peers() {
		store(other)
	}
}
