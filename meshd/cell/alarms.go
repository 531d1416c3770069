package cell

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"

	"colloid.net/ipc/api"
)

// Alarm names. At most one alarm per name is active.
const (
	alarmDuplicateDot = "duplicate-dot"
	alarmIdentity     = "identity"
	alarmForgery      = "forgery"
	alarmQuota        = "quota"
	alarmSpent        = "spent"
	alarmOwnDot       = "own-dot"
	alarmSnapshot     = "snapshot"
	alarmStorage      = "storage"
	alarmDisk         = "disk"
	alarmMembers      = "members"
	alarmPath         = "path"
	alarmLink         = "link"
	alarmJoining      = "joining"
)

// Names of the alarms that the daemon raises through HostAlarm.
const (
	AlarmDirectory = "directory" // files of the state directory
	AlarmSocket    = "socket"    // the API socket
	AlarmAddress   = "address"   // the host lacks the address of this cell
	AlarmResolver  = "resolver"  // DNS for containers has hit a limit
)

// HostAlarm raises an alarm for the daemon, or clears it if text is empty. It panics unless name is one of the Alarm
// constants.
func (c *Cell) HostAlarm(name, severity, text, hint string) {
	if !slices.Contains([]string{AlarmDirectory, AlarmSocket, AlarmAddress, AlarmResolver}, name) {
		panic("cell: unknown host alarm " + name)
	}
	if text == "" {
		c.alarms.clear(name)
		return
	}

	c.alarms.raise(name, severity, text, hint)
	if name == AlarmDirectory && c.storageError != "" && strings.Contains(c.storageError, text) {
		c.alarms.clear(alarmStorage) // avoid two alarms for one cause
	}
}

// SetJoining records the progress of joining the seeds on the command line; an empty text means done. With a
// severity, status shows the text as an alarm.
func (c *Cell) SetJoining(text, severity string) {
	c.joiningText = text
	if text == "" || severity == "" {
		c.alarms.clear(alarmJoining)
		return
	}
	c.alarms.raise(alarmJoining, severity, text, "this cell keeps trying; `colloid connect HOST` overrides --join")
}

// Hello returns the reply to HELLO. It changes only when Phase or Joining does.
func (c *Cell) Hello() api.HelloReply {
	return api.HelloReply{
		Protocol: api.ProtocolVersion, Cell: c.config.Self.String(), Version: c.config.Software,
		State: c.lifecycle.Phase().String(), Joining: c.joiningText, Member: c.lifecycle.Cluster().Joined,
	}
}

// Joining returns the reason the cell has not joined yet, or "".
func (c *Cell) Joining() string { return c.joiningText }

// alarmBook holds the active alarms by name.
type alarmBook struct{ raised map[string]api.Alarm }

func (b *alarmBook) raise(name, severity, text, hint string) {
	if b.raised == nil {
		b.raised = make(map[string]api.Alarm)
	}
	b.raised[name] = api.Alarm{Severity: severity, Text: text, Hint: hint}
}

func (b *alarmBook) has(name string) bool {
	_, raised := b.raised[name]
	return raised
}

func (b *alarmBook) clear(name string) { delete(b.raised, name) }

func (b *alarmBook) list() []api.Alarm {
	alarms := make([]api.Alarm, 0, len(b.raised))
	for _, alarm := range b.raised {
		alarms = append(alarms, alarm)
	}
	slices.SortFunc(alarms, func(x, y api.Alarm) int { return strings.Compare(x.Text, y.Text) })
	return alarms
}

// counters are shown by `colloid status --metrics`.
type counters struct {
	rejected, unhandled           uint64
	verified, forged              uint64
	sessions                      uint64
	mtuErrors                     uint64
	suspects, deaths, refutations uint64 // status changes written by this cell
}

func (c *Cell) log(level Level, text string) {
	if c.config.Logger != nil {
		c.config.Logger.Log(level, text)
	}
}

// hex64 formats a 64-bit digest or ID.
func hex64(v uint64) string { return fmt.Sprintf("%016x", v) }

func isNoSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
