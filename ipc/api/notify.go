package api

// CodeNotify is notifyd's only command. It takes a NotifyRequest and returns a NotifyReply, both as JSON. It fails with
// ErrorAgain while the cell catches up with its cluster.
const CodeNotify Code = 0x78

// WebhooksMax is the number of webhooks that a host can have.
const WebhooksMax = 8

// NotifyRequest offers to deliver notifications to one webhook. notifyd repeats it about once a second; the offer ends
// when the requests stop.
type NotifyRequest struct {
	// Webhook is a digest of the webhook's format and URL, as 16 hexadecimal digits. It is empty in a request that only
	// reports a problem with the policy file.
	Webhook string `json:"webhook,omitempty"`
	// Delivered is the notification that the webhook has accepted since the last request, if any.
	Delivered *Notification `json:"delivered,omitempty"`
	// Problem says why a delivery has failed since the last request. It must not contain the URL, which is a secret.
	Problem string `json:"problem,omitempty"`
	// ListOpen asks for NotifyReply.Open.
	ListOpen bool `json:"list_open,omitempty"`
}

// NotifyReply tells notifyd what to deliver. It is empty unless this cell is the webhook's sender.
type NotifyReply struct {
	// Next is the most urgent notification that the webhook has not received.
	Next *Notification `json:"next,omitempty"`
	// Open lists the alarms that the webhook has been told about and that have not cleared.
	Open []Notification `json:"open,omitempty"`
}

// Notification reports that an alarm was raised or has cleared. It is also the body of a webhook with the format json.
type Notification struct {
	// ID is the same in all notifications about one alarm, whichever cell sends them.
	ID       string    `json:"id"`
	Code     AlarmCode `json:"code"`
	Cluster  string    `json:"cluster"`
	Cleared  bool      `json:"cleared"`
	Severity Severity  `json:"severity"` // warning or critical
	// Escalated is set if the alarm has been reported as a warning before.
	Escalated bool `json:"escalated,omitempty"`
	// Host names the cell that has the alarm. It is empty for an alarm about the cluster.
	Host string `json:"host,omitempty"`
	Text string `json:"text"`
	Hint string `json:"hint,omitempty"`
}
