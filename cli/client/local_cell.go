package client

import (
	"encoding/json"
	"path/filepath"
	"runtime"
	"slices"

	"colloid.net/cli/client/paths"
	"colloid.net/ipc/api"
)

// LocalCell returns the ID of this machine's cell, or "" unless the machine is a host of the session's cluster. isSystem is false
// for a cell in a directory or behind a socket that the operator has chosen.
func (s *Session) LocalCell() (id string, isSystem bool, err error) {
	if runtime.GOOS != "linux" {
		return "", false, nil
	}

	systemSocket := filepath.Join(paths.SystemRunDirectory, paths.SocketName)
	target, err := s.App.Target()
	if err != nil {
		return "", false, err
	}
	if target == nil {
		hello, err := s.Hello()
		if err != nil {
			return "", false, err
		}
		return hello.Cell, s.Path == systemSocket, nil
	}

	if at := slices.IndexFunc(target.Cells, target.IsLocal); at >= 0 && target.IDs[target.Cells[at]] != "" {
		return target.IDs[target.Cells[at]], true, nil
	}

	// A context that was made elsewhere reaches this host over SSH, like any other.
	local, err := api.Dial(systemSocket)
	if err != nil {
		return "", false, nil
	}
	defer local.Close()

	var status api.Status
	reply, err := local.Do(api.CodeStatus, []byte{0})
	if err == nil && json.Unmarshal(reply, &status) == nil && status.Cell.Cluster == s.Cluster() {
		id = status.Cell.ID
	}
	return id, true, nil
}
