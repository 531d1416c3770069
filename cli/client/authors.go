package client

import (
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
)

// Authors says who has written each value of a key, as in "anna on host2", or only "host2" without signatures. The
// operators are verified, and the hosts' names are not. status may be nil.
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

	signed, err := s.Verify(key)
	if err != nil {
		return authors // the hosts' names are still of use
	}

	for i, v := range values {
		for _, head := range signed.Heads[key] {
			operator, isKnown := signed.Entry(head.Signer)
			if isKnown && head.Cell.String() == v.Actor && uint64(head.Stamp) == v.Sequence {
				authors[i] = output.Printable(operator.Name) + " on " + CellName(status, v.Actor)
			}
		}
	}
	return authors
}
