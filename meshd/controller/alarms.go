package controller

import "colloid.net/ipc/api"

// ReportedAlarm is an alarm in a helper's protocol.
type ReportedAlarm interface {
	GetCode() string
	GetCritical() bool
	GetText() string
	GetHint() string
}

// HelperAlarm converts an alarm that a helper has reported.
func HelperAlarm(reported ReportedAlarm) api.Alarm {
	severity := api.Warning
	if reported.GetCritical() {
		severity = api.Critical
	}
	return api.AlarmCode(reported.GetCode()).New(severity, reported.GetText(), reported.GetHint())
}
