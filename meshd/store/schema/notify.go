package schema

// Prefixes of the keys that packages health and notify publish.
const (
	// PrefixAlarm starts a cell's own keys, alarm.<cell>.<subject>: its alarms and its offers to send notifications.
	PrefixAlarm = "alarm."
	// PrefixNotified starts the Derived keys notified.<webhook>.<alarm>, which record what a webhook has been told.
	PrefixNotified = "notified."
	// PrefixProtection starts the Derived keys protection.<name>, which record whether the cluster expects a protection.
	PrefixProtection = "protection."
)
