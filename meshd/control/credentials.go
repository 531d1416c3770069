package control

import (
	"os/user"
	"strconv"

	"colloid.net/ipc/api"
	"colloid.net/ipc/unixsock"
)

// level is a client's access level.
type level int

const (
	levelNone level = iota
	levelRead
	levelWrite
)

// levelOf returns the access level for the credentials; see the package documentation.
func (s *Server) levelOf(c *unixsock.Credentials) level {
	switch {
	case c.UID == 0 || c.UID == s.options.UID || c.InGroup(s.options.WriteGroup):
		return levelWrite
	case c.InGroup(s.options.ReadGroup):
		return levelRead
	}
	return levelNone
}

// NoGroup stands for a group that does not exist on this host.
const NoGroup = -1

// LookupGroup returns a group's GID, or NoGroup if it does not exist.
func LookupGroup(name string) int {
	group, err := user.LookupGroup(name)
	if err != nil {
		return NoGroup
	}
	number, err := strconv.Atoi(group.Gid)
	if err != nil || number < 0 {
		return NoGroup
	}
	return number
}

// levels maps each command to its required access level. Unlisted commands are rejected.
var levels = map[api.Code]level{
	api.CodeHello:     levelRead,
	api.CodeStatus:    levelRead,
	api.CodeGet:       levelRead,
	api.CodeSet:       levelWrite,
	api.CodeDelete:    levelWrite,
	api.CodeResolve:   levelWrite,
	api.CodeList:      levelRead,
	api.CodeConnect:   levelWrite,
	api.CodeLeave:     levelWrite,
	api.CodeForget:    levelWrite,
	api.CodeVIPs:      levelRead,
	api.CodePeers:     levelRead,
	api.CodeVolume:    levelWrite,
	api.CodeEvents:    levelRead,
	api.CodeWatch:     levelRead,
	api.CodeValidate:  levelRead,
	api.CodeExplain:   levelRead,
	api.CodeAdmission: levelWrite,

	api.CodeWasmInvoke:  levelWrite,
	api.CodeRebalance:   levelWrite,
	api.CodeDrain:       levelWrite,
	api.CodeEnvironment: levelWrite,
	api.CodeAcceptLoss:  levelWrite,
}
