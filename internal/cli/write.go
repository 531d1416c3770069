package cli

import (
	"colloid.net/ipc/api"
)

// write sends SET, DELETE or RESOLVE. If the key holds something else than the request expects, the
// error is a *api.ConflictError with what it holds.
func (s *session) write(code api.Code, request api.WriteRequest) error {
	_, err := s.client.Do(code, request.Append(nil))
	return err
}
