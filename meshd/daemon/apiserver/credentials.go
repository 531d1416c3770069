package apiserver

import (
	"fmt"
	"os/user"
	"strconv"
	"strings"

	"colloid.net/ipc/api"
	"colloid.net/ipc/unixsock"
)

// level is a client's access level.
type level int

const (
	levelNone    level = iota
	levelEdge          // only edgeCommands
	levelControl       // only controlCommands
	levelNotify        // only api.CodeNotify
	levelBackup        // only backupCommands and the streams of mayOpen
	levelRead
	levelWrite
)

// levelOf returns the access level for the credentials; see the package documentation.
func (s *Server) levelOf(c *unixsock.Credentials) level {
	switch {
	case c.UID == 0 || c.UID == s.options.UID:
		return levelWrite
	case uint(c.UID) == s.options.EdgeUID:
		return levelEdge
	case uint(c.UID) == s.options.ControlUID:
		return levelControl
	case uint(c.UID) == s.options.BackupUID:
		return levelBackup
	case uint(c.UID) == s.options.NotifyUID:
		return levelNotify
	case c.InGroup(s.options.WriteGroup):
		return levelWrite
	case c.InGroup(s.options.ReadGroup):
		return levelRead
	}

	return levelNone
}

// refusal explains to a client why its level is too low.
func (l level) refusal(uid uint32) string {
	if l == levelControl {
		return fmt.Sprintf("uid %d belongs to controld and may use only the control plane's commands", uid)
	}
	if l == levelNotify {
		return fmt.Sprintf("uid %d belongs to notifyd and may only fetch notifications", uid)
	}
	if l == levelBackup {
		return fmt.Sprintf("uid %d belongs to the backup unit and may change nothing", uid)
	}
	if l == levelEdge {
		return fmt.Sprintf("uid %d belongs to edged and may use only the ingress commands", uid)
	}

	return fmt.Sprintf("uid %d has read-only access: run as root or join group %s", uid, api.GroupWrite)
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

// edgeCommands are the only commands open to edged, which faces the Internet. They are too frequent to log.
var edgeCommands = map[api.Code]bool{
	api.CodeWatch: true, api.CodeEdgeSync: true, api.CodeEdgeFetch: true, api.CodeEdgeShare: true,
}

// controlCommands are the only commands open to controld. They are also too frequent to log.
var controlCommands = map[api.Code]bool{api.CodeTrust: true, api.CodeControlOffer: true, api.CodeControlPublish: true}

// helperCommands holds the commands that are open to each helper's level.
var helperCommands = map[level]map[api.Code]bool{
	levelEdge:    edgeCommands,
	levelControl: controlCommands,
	levelNotify:  {api.CodeNotify: true},
	levelBackup:  backupCommands,
}

func isHelperCommand(code api.Code) bool {
	for _, commands := range helperCommands {
		if commands[code] {
			return true
		}
	}
	return false
}

// backupCommands are the only commands open to the backup unit. They are also too frequent to log.
var backupCommands = map[api.Code]bool{
	api.CodeStatus: true, api.CodeList: true, api.CodeGet: true, api.CodeBackupSync: true, api.CodeBackupEnvironment: true,
	api.CodeReleases: true, api.CodeTrust: true,
}

// mayOpen reports whether a client at this level may open a stream.
func (l level) mayOpen(open api.StreamOpen) bool {
	if l == levelBackup {
		readsVolume := open.Kind == api.StreamVolume && strings.HasPrefix(open.Name, api.VolumeStreamRead)
		return readsVolume || open.Kind == api.StreamBlob || open.Kind == api.StreamBackupAccept
	}
	return l >= streamLevel(open)
}

func streamLevel(open api.StreamOpen) level {
	listsBackups := open.Kind == api.StreamBackup && open.Name == api.BackupList
	observes := open.Kind == api.StreamLogs || open.Kind == api.StreamMetrics || open.Kind == api.StreamTraffic
	if observes || listsBackups {
		return levelRead
	}
	return levelWrite
}

// mayActAsBackup reports whether a client may read secrets and answer restores. Write access is not enough, because with
// signed changes it grants neither. Root and the daemon's user can read the state directory anyway.
func (s *Server) mayActAsBackup(who *unixsock.Credentials, may level) bool {
	return may == levelBackup || s.privileged(who)
}

const onlyBackup = "only the backup unit may do that"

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
	api.CodeRevoke:    levelWrite,
	api.CodeForget:    levelWrite,
	api.CodeVIPs:      levelRead,
	api.CodePeers:     levelRead,
	api.CodeCatchUp:   levelRead,
	api.CodeVolume:    levelWrite,
	api.CodeWaive:     levelWrite,
	api.CodeEvents:    levelRead,
	api.CodeWatch:     levelRead,
	api.CodeAccess:    levelRead,
	api.CodeValidate:  levelRead,
	api.CodeExplain:   levelRead,
	api.CodeAdmission: levelWrite,

	api.CodeAwaitRunner: levelRead,

	api.CodeEdgeSync:  levelWrite,
	api.CodeEdgeFetch: levelWrite,
	api.CodeEdgeShare: levelWrite,
	api.CodeRenew:     levelWrite,

	api.CodeRetryCertificates: levelWrite,
	api.CodeTrust:             levelRead,
	api.CodeStatement:         levelWrite,
	api.CodeSignedWrite:       levelWrite,

	api.CodeReleases:      levelRead,
	api.CodeRecordRelease: levelWrite,
	api.CodeKeepSecrets:   levelWrite,
	api.CodeAttendRestore: levelWrite,
	api.CodeNoteUpdate:    levelWrite,
	api.CodeNotePull:      levelWrite,
	api.CodeEditState:     levelRead,
	api.CodeNoteEdits:     levelWrite,
	api.CodeRestorePlan:   levelRead,

	api.CodeBackupSync:        levelWrite,
	api.CodeBackupEnvironment: levelWrite,

	api.CodeControlOffer:   levelWrite,
	api.CodeControlPublish: levelWrite,
	api.CodeNotify:         levelWrite,

	api.CodeWasmInvoke:  levelWrite,
	api.CodeRebalance:   levelWrite,
	api.CodeLabel:       levelWrite,
	api.CodeDrain:       levelWrite,
	api.CodeEnvironment: levelWrite,
	api.CodeDigestKey:   levelWrite,
	api.CodeAcceptLoss:  levelWrite,
}
