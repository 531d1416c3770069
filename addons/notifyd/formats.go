package notifyd

import (
	"encoding/json"
	"net/http"
	"strings"
	"time"

	"colloid.net/ipc/api"
)

// message is the content of a POST request.
type message struct {
	header http.Header
	body   []byte
}

// formats holds the encoder of each format.
var formats = map[string]func(n api.Notification, now time.Time) message{
	"json":  func(n api.Notification, _ time.Time) message { return jsonMessage(n) },
	"slack": slackMessage,
	"ntfy":  ntfyMessage,
	"alertmanager": func(n api.Notification, now time.Time) message {
		return alertmanagerMessage([]api.Notification{n}, now)
	},
}

func jsonMessage(value any) message {
	body, _ := json.Marshal(value) // the values have only strings, booleans and current times
	return message{header: http.Header{"Content-Type": {"application/json"}}, body: body}
}

// title returns the state of an alarm in capitals.
func title(n api.Notification) string {
	if n.Cleared {
		return "CLEARED"
	}
	return strings.ToUpper(string(n.Severity))
}

// description returns the text of an alarm with its host and, unless it has cleared, its hint.
func description(n api.Notification) string {
	text := n.Text
	if n.Host != "" {
		text = n.Host + ": " + text
	}
	if n.Hint != "" && !n.Cleared {
		text += "\n" + n.Hint
	}
	return text
}

// slackEscaper keeps an alarm, which can quote a workload's output, from containing mentions and disguised links.
var slackEscaper = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;")

// slackMessage follows https://api.slack.com/messaging/webhooks.
func slackMessage(n api.Notification, _ time.Time) message {
	text := "*" + title(n) + "* in Colloid cluster " + n.Cluster + "\n" + description(n)
	return jsonMessage(map[string]string{"text": slackEscaper.Replace(text)})
}

// ntfyMessage follows https://docs.ntfy.sh/publish/.
func ntfyMessage(n api.Notification, _ time.Time) message {
	header := http.Header{}
	header.Set("Title", title(n)+" in Colloid cluster "+n.Cluster)
	switch {
	case n.Cleared:
		header.Set("Tags", "white_check_mark")
	case n.Severity == api.Critical:
		header.Set("Tags", "rotating_light")
		header.Set("Priority", "high")
	default:
		header.Set("Tags", "warning")
	}

	return message{header: header, body: []byte(description(n))}
}

const (
	alertmanagerPath = "/api/v2/alerts"
	// alertLifetime is how long Alertmanager keeps an alert that is not repeated. It is long, because the silence of a
	// cluster that has failed completely must not resolve its alerts.
	alertLifetime = 24 * time.Hour
)

// alert is a postableAlert of Alertmanager's API, version 2.
type alert struct {
	Labels      map[string]string `json:"labels"`
	Annotations map[string]string `json:"annotations"`
	// Without StartsAt, Alertmanager takes EndsAt for it. Of the starts of an alert that is repeated, it keeps the first.
	StartsAt time.Time `json:"startsAt"`
	EndsAt   time.Time `json:"endsAt"`
}

func alertmanagerMessage(notifications []api.Notification, now time.Time) message {
	alerts := make([]alert, 0, len(notifications))
	for _, n := range notifications {
		alerts = append(alerts, alertOf(n, now))
		if n.Escalated { // the labels identify an alert, so the warning is another one
			n.Severity = api.Warning
			n.Cleared = true
			alerts = append(alerts, alertOf(n, now))
		}
	}

	return jsonMessage(alerts)
}

func alertOf(n api.Notification, now time.Time) alert {
	a := alert{
		Labels: map[string]string{
			"alertname": "ColloidAlarm", "cluster": n.Cluster, "alarm": n.ID, "severity": string(n.Severity),
			"code": string(n.Code),
		},
		Annotations: map[string]string{"summary": n.Text, "description": description(n)},
		StartsAt:    now.UTC(),
		EndsAt:      now.UTC(),
	}
	if n.Host != "" {
		a.Labels["instance"] = n.Host
	}
	if !n.Cleared {
		a.EndsAt = a.EndsAt.Add(alertLifetime)
	}

	return a
}
