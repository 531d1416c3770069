package client

import (
	"cmp"
	"encoding/binary"
	"fmt"

	"colloid.net/cli/output"
	"colloid.net/internal/version"
	"colloid.net/ipc/api"
)

// VersionDetail returns the details to add to a host's refusal if that host runs another version than this CLI, or else "".
// A changed exchange gets a new number, so a host refuses at once what it does not know.
func VersionDetail(host, hostVersion string) string {
	isComparable := version.Stamped != "" && hostVersion != ""
	if !isComparable || hostVersion == version.Stamped {
		return ""
	}

	return output.Detail + fmt.Sprintf("This colloid is version %s, and %s runs %s.", version.Stamped, host, output.Printable(hostVersion)) +
		output.Detail + "If that is the cause, upgrade the hosts with `colloid cells upgrade`, or use the colloid of their version."
}

// versionDetail is like VersionDetail for the session's host.
func (s *Session) versionDetail() string {
	if version.Stamped == "" {
		return ""
	}

	var reply api.HelloReply
	_ = s.Call(api.CodeHello, binary.BigEndian.AppendUint16(nil, api.ProtocolVersion), &reply) // a silent host has no version
	return VersionDetail("the host", reply.Version)
}

// NoteOutdatedProcesses names the processes that still run another version than their host, and how to replace them.
func (a *App) NoteOutdatedProcesses(status *api.Status) {
	for _, alarm := range status.Alarms {
		if alarm.Code == api.AlarmProcessOutdated {
			host := CellName(status, cmp.Or(alarm.Reporter, status.Cell.ID))
			a.Talk("note: %s: %s\n  %s", host, output.Printable(WithHostNames(status, alarm.Text)), output.Printable(alarm.Hint))
		}
	}
}
