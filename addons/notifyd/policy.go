package notifyd

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"colloid.net/internal/workload/syntax"
	"colloid.net/ipc/api"
)

// Webhook is one line of /etc/colloid/notifyd.policy.
type Webhook struct {
	Format string // json, slack, ntfy or alertmanager
	URL    string // a secret, which must not appear in messages
}

// id identifies the webhook in the cluster without revealing its URL.
func (w Webhook) id() string {
	digest := sha256.Sum256([]byte(w.Format + " " + w.URL))
	return hex.EncodeToString(digest[:8])
}

// String names the webhook in messages.
func (w Webhook) String() string {
	address, err := url.Parse(w.URL)
	if err != nil {
		return "the " + w.Format + " webhook"
	}
	return "the " + w.Format + " webhook at " + address.Host
}

// errorPosition matches the line and column that follow the file name in a syntax error.
var errorPosition = regexp.MustCompile(`^(:\d+)+`)

// ParsePolicy parses a policy file. The error lists each problem with its line, and quotes no URL.
func ParsePolicy(name string, text []byte) ([]Webhook, error) {
	statements, err := syntax.Parse(name, text)
	if err != nil { // the parser's message may quote a part of a URL
		position := errorPosition.FindString(strings.TrimPrefix(err.Error(), name))
		return nil, fmt.Errorf("%s%s: invalid syntax: put a URL that contains a space, ;, { or } in double quotes", name, position)
	}

	var webhooks []Webhook
	var problems syntax.Errors
	for _, s := range statements {
		webhook, err := webhookOf(s)
		switch {
		case err != nil:
			problems.Add(syntax.Errorf(s.Position, "%v", err))
		case slices.Contains(webhooks, webhook):
			problems.Add(syntax.Errorf(s.Position, "%v is given twice, expected it once", webhook))
		case len(webhooks) == api.WebhooksMax:
			problems.Add(syntax.Errorf(s.Position, "too many webhooks, expected at most %d", api.WebhooksMax))
		default:
			webhooks = append(webhooks, webhook)
		}
	}

	return webhooks, problems.Err()
}

func webhookOf(s syntax.Statement) (Webhook, error) {
	if s.Name != "webhook" || s.Block || len(s.Arguments) != 2 {
		return Webhook{}, errors.New("expected webhook FORMAT URL")
	}

	webhook := Webhook{Format: s.Arguments[0].Text, URL: s.Arguments[1].Text}
	if formats[webhook.Format] == nil {
		return Webhook{}, fmt.Errorf("unknown format, expected one of %s", strings.Join(slices.Sorted(maps.Keys(formats)), ", "))
	}

	address, err := url.Parse(webhook.URL)
	if err != nil || address.Hostname() == "" || !slices.Contains([]string{"http", "https"}, address.Scheme) {
		return Webhook{}, errors.New("invalid URL, expected one that starts with https:// or http://")
	}

	hasPath := strings.Trim(address.Path, "/") != ""
	if webhook.Format == "ntfy" && !hasPath {
		return Webhook{}, errors.New("the URL lacks a topic, as in https://ntfy.sh/TOPIC")
	}
	if webhook.Format == "alertmanager" && !strings.HasSuffix(address.Path, alertmanagerPath) {
		return Webhook{}, fmt.Errorf("expected a URL that ends in %s", alertmanagerPath)
	}

	return webhook, nil
}
