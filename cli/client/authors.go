package client

import (
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
)

// Authors says who has written each value of a key, as in "anna on host2", or only "host2" without signatures. It is for
// display, and verifies nothing. status may be nil.
func (s *Session) Authors(status *api.Status, key string, values []api.EntryValue) []string {
	if status == nil {
		status = new(api.Status)
		if read, err := s.Status(); err == nil { // otherwise the hosts appear under their IDs
			status = read
		}
	}

	authors := make([]string, len(values))
	for i, v := range values {
		authors[i] = CellName(status, v.Actor)
	}

	view, err := s.TrustView(key)
	if err != nil {
		return authors // the hosts' names are still of use
	}

	for i, v := range values {
		for _, head := range view.Heads[key] {
			operator, isKnown := view.Entry(head.Signer)
			if isKnown && head.Cell.String() == v.Actor && uint64(head.Stamp) == v.Sequence {
				authors[i] = output.Printable(operator.Name) + " on " + CellName(status, v.Actor)
			}
		}
	}
	return authors
}
