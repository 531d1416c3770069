package client

import (
	"context"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"

	"colloid.net/cli/client/paths"
	"colloid.net/cli/client/relay"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// systemSocket is the API socket of the cell that systemd runs.
var systemSocket = filepath.Join(paths.SystemRunDirectory, paths.SocketName)

// mayUseSystemCell reports whether this process itself may make changes in this machine's cell. A user has the groups that
// `colloid init` has given it only after the next login.
func (a *App) mayUseSystemCell() bool {
	if _, err := os.Stat(systemSocket); err != nil {
		return false
	}
	if a.Root {
		return true
	}

	group, err := user.LookupGroup(api.GroupWrite)
	if err != nil {
		return false
	}
	own, _ := os.Getgroups() // without them, the relay runs through sudo
	return slices.ContainsFunc(own, func(id int) bool { return strconv.Itoa(id) == group.Gid })
}

// linkSystemCell returns a link to this machine's cell that needs no second process, whose start would take a third of a quick
// command's time. Only the requests for runnerd pass through its relay.
func (a *App) linkSystemCell() (*link, error) {
	dial := api.SocketDialer(systemSocket)
	server := &relay.Server{
		FindAPI: func() (api.Dialer, error) { return dial, nil },
		Runnerd: func(ctx context.Context, q operator.Request, file *os.File, each func(operator.Reply)) error {
			return operator.Do(ctx, filepath.Join(paths.SystemRunDirectory, operator.SocketName), q, file, each)
		},
		UploadDirectory: relay.DefaultUploadDirectory,
	}

	connection, err := server.Connect()
	if err != nil {
		return nil, err
	}

	a.AtExit(func() { connection.Close() })
	return &link{relay: connection, dial: dial}, nil
}
