package client

import (
	"errors"

	"colloid.net/ipc/api"
)

// DoAll is like [Session.Do] for several requests of one kind, but does not spend a round trip on each. The requests must
// not depend on one another, because one that the cell refuses with [api.ErrorAgain] is repeated after the rest.
func (s *Session) DoAll(code api.Code, payloads [][]byte) []api.Reply {
	replies := s.Client.DoAll(code, payloads)
	for i, reply := range replies {
		if isTemporary(reply.Err) {
			replies[i].Payload, replies[i].Err = s.Do(code, payloads[i])
		}
	}
	return replies
}

// getAll returns the cell's word about some keys, in their order.
func (s *Session) getAll(keys []string) ([]*Stored, error) {
	payloads := make([][]byte, len(keys))
	for i, key := range keys {
		payloads[i] = []byte(key)
	}

	all := make([]*Stored, len(keys))
	for i, reply := range s.DoAll(api.CodeGet, payloads) {
		all[i] = &Stored{isChecked: true}
		err := reply.Err
		if err == nil {
			err = understand(reply.Payload, &all[i].entries)
		}
		if err != nil && !errors.Is(err, api.ErrNotFound) {
			return nil, s.Explain(keys[i], err)
		}

		all[i].Key = keys[i]
	}
	return all, nil
}
