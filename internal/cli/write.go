package cli

import (
	"colloid.net/ipc/api"
)

// write sends a SET, DELETE or RESOLVE request. If the key has changed, it returns an *api.ConflictError with the
// current values.
func (s *session) write(code api.Code, request api.WriteRequest) error {
	_, err := s.client.Do(code, request.Append(nil))
	return err
}
