package cell

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"

	"colloid.net/ipc/api"
)

// RaiseAlarm raises an alarm for the daemon. It replaces an earlier one with the same code.
func (c *Cell) RaiseAlarm(alarm api.Alarm) {
	c.alarms.raise(alarm)
	if alarm.Code == api.AlarmStateDamaged && c.storageError != "" && strings.Contains(c.storageError, alarm.Text) {
		c.alarms.clear(api.AlarmStateUnwritable) // avoid two alarms for one cause
	}
}

// ClearAlarm clears an alarm that RaiseAlarm has raised.
func (c *Cell) ClearAlarm(code api.AlarmCode) { c.alarms.clear(code) }

// SetJoining records the progress of joining the seeds on the command line; an empty text means done. With a
// severity, status shows the text as an alarm.
func (c *Cell) SetJoining(text string, severity api.Severity) {
	c.joiningText = text
	if text == "" || severity == "" {
		c.alarms.clear(api.AlarmJoinFailing)
		return
	}
	c.alarms.raise(api.AlarmJoinFailing.New(severity, text,
		"Check the addresses in --join and the join token. The host keeps trying. To try another address, run `colloid connect HOST`."))
}

// Hello returns the reply to HELLO. It changes only when Phase or Joining does.
func (c *Cell) Hello() api.HelloReply {
	return api.HelloReply{
		Protocol: api.ProtocolVersion, Cell: c.config.Self.String(), Version: c.config.Software,
		State: api.CellPhase(c.lifecycle.Phase().String()), Joining: c.joiningText, Member: c.lifecycle.Cluster().Joined,
		JoinFailed: c.alarms.raised[api.AlarmJoinFailing].Code != "",
	}
}

// alarmBook holds the active alarms by code.
type alarmBook struct{ raised map[api.AlarmCode]api.Alarm }

func (b *alarmBook) raise(alarm api.Alarm) {
	if b.raised == nil {
		b.raised = make(map[api.AlarmCode]api.Alarm)
	}
	b.raised[alarm.Code] = alarm
}

func (b *alarmBook) has(code api.AlarmCode) bool {
	_, raised := b.raised[code]
	return raised
}

func (b *alarmBook) clear(code api.AlarmCode) { delete(b.raised, code) }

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

func (c *Cell) log(level Level, text string, fields ...any) {
	if c.config.Logger != nil {
		c.config.Logger.Log(level, text, fields...)
	}
}

// hex64 formats a 64-bit digest or ID.
func hex64(v uint64) string { return fmt.Sprintf("%016x", v) }

func isNoSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
