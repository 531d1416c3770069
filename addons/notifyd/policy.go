package notifyd

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"colloid.net/internal/policyfile/keyword"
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

// ParsePolicy parses a policy file. The error lists each problem with its line, and quotes no URL.
func ParsePolicy(name string, text []byte) ([]Webhook, error) {
	var webhooks []Webhook
	add := func(words []string) error {
		webhook, err := webhookOf(words)
		switch {
		case err != nil:
			return err
		case slices.Contains(webhooks, webhook):
			return fmt.Errorf("%v is given twice, expected it once", webhook)
		case len(webhooks) == api.WebhooksMax:
			return fmt.Errorf("too many webhooks, expected at most %d", api.WebhooksMax)
		}

		webhooks = append(webhooks, webhook)
		return nil
	}

	keywords := keyword.Table{Secret: true}
	keywords.Words("webhook", add).Repeatable()

	err := keywords.Parse(name, text)
	return webhooks, err
}

func webhookOf(words []string) (Webhook, error) {
	if len(words) != 2 {
		return Webhook{}, errors.New("expected webhook FORMAT URL")
	}

	webhook := Webhook{Format: words[0], URL: words[1]}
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
