package notifyd

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

func TestPolicyErrorsNameTheLineButNotTheURL(t *testing.T) {
	for line, want := range map[string]string{
		"webhook https://example.com/SECRET":              "expected webhook FORMAT URL",
		"webhook https://example.com/SECRET slack":        "unknown format",
		"webhook slack example.com/SECRET":                "invalid URL",
		"webhook json https://example.com/{x}/SECRET":     "double quotes",
		"webhook slack file:///SECRET":                    "invalid URL",
		"webhook ntfy https://:SECRET@ntfy.sh":            "lacks a topic",
		"webhook alertmanager http://a:SECRET@alerts:909": "/api/v2/alerts",
		"webhook json https://example.com/SECRET":         "twice",
	} {
		_, err := ParsePolicy("notifyd.policy", []byte("webhook json https://example.com/SECRET\n"+line))
		text := fmt.Sprint(err)
		if !strings.Contains(text, want) || !strings.Contains(text, "policy:2") || strings.Contains(text, "SECRET") {
			t.Errorf("%s: got %v, want %q", line, err, want)
		}
	}
}

func FuzzParsePolicy(f *testing.F) {
	f.Add([]byte("webhook ntfy https://:token@ntfy.sh/topic?a=b\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		webhooks, _ := ParsePolicy("notifyd.policy", text)
		if len(webhooks) > api.WebhooksMax {
			t.Errorf("got %d webhooks", len(webhooks))
		}
	})
}

var diskFull = api.Notification{ID: "00000000000000aa", Cluster: "c1", Severity: "warning", Host: "host2", Text: "the disk is full"}

func TestOnlyASuccessCountsAsDelivered(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, password, _ := r.BasicAuth()
		switch {
		case r.URL.Path == "/moved/SECRET":
			http.Redirect(w, r, "/", http.StatusFound)
		case password != "SECRET":
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	defer server.Close()

	withPassword := strings.Replace(server.URL, "//", "//:SECRET@", 1)
	for url, want := range map[string]string{
		withPassword:                   "<nil>",
		withPassword + "/moved/SECRET": "302",
		server.URL + "/SECRET":         "403",
		"http://127.0.0.1:1/SECRET":    "refused",
	} {
		s := &sender{webhook: Webhook{Format: "json", URL: url}}
		got := fmt.Sprint(s.webhook, s.post(t.Context(), jsonMessage(diskFull)))
		if !strings.Contains(got, want) || strings.Contains(got, "SECRET") {
			t.Errorf("%s: got %q, want %q", url, got, want)
		}
	}
}

func TestOutputOfAWorkloadCannotMentionASlackChannel(t *testing.T) {
	n := diskFull
	n.Text = "<!channel> & more"
	var got struct{ Text string }
	err := json.Unmarshal(slackMessage(n, time.Now()).body, &got)
	if want := "*WARNING* in Colloid cluster c1\nhost2: &lt;!channel&gt; &amp; more"; err != nil || got.Text != want {
		t.Errorf("got %q, %v; want %q", got.Text, err, want)
	}
}

// startServer runs a program until the test ends, and returns its URL once path answers. ADDRESS in an argument stands for
// a free address.
func startServer(t *testing.T, path, program string, arguments ...string) string {
	t.Helper()
	testenv.Full(t)
	if _, err := exec.LookPath(program); err != nil {
		t.Skip("needs " + program)
	}

	address := testenv.UnusedAddress(t).String()
	for i := range arguments {
		arguments[i] = strings.ReplaceAll(arguments[i], "ADDRESS", address)
	}

	command := exec.CommandContext(t.Context(), program, arguments...)
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = command.Wait() })
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	for sleep(ctx, 20*time.Millisecond) {
		if _, ok := get("http://" + address + path); ok {
			return "http://" + address
		}
	}

	t.Fatalf("%s does not answer", program)
	return ""
}

func get(url string) (body string, ok bool) {
	response, err := http.Get(url)
	if err != nil {
		return err.Error(), false
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return string(text), response.StatusCode == http.StatusOK
}

func TestAlertmanagerFollowsAnAlarm(t *testing.T) {
	config := filepath.Join(t.TempDir(), "config.yml")
	if err := os.WriteFile(config, []byte("route: {receiver: none}\nreceivers: [{name: none}]\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	url := startServer(t, alertmanagerPath, "prometheus-alertmanager", "--config.file="+config, "--storage.path="+t.TempDir(),
		"--web.listen-address=ADDRESS", "--cluster.listen-address=") + alertmanagerPath
	s := &sender{webhook: Webhook{Format: "alertmanager", URL: url}}
	escalated := diskFull
	escalated.Severity = "critical"
	escalated.Escalated = true
	cleared := diskFull
	cleared.Severity = "critical"

	cleared.Cleared = true
	for i, n := range []api.Notification{diskFull, escalated, cleared} {
		if err := s.post(t.Context(), alertmanagerMessage([]api.Notification{n}, time.Now())); err != nil {
			t.Fatal(err)
		}

		body, _ := get(url)
		var alerts []alert
		if err := json.Unmarshal([]byte(body), &alerts); err != nil {
			t.Fatal(body)
		}

		got := ""
		for _, a := range alerts {
			got += a.Labels["severity"] + " on " + a.Labels["instance"]
			if a.StartsAt.After(time.Now()) {
				t.Errorf("the alert starts only at %v", a.StartsAt)
			}
		}

		if want := []string{"warning on host2", "critical on host2", ""}[i]; got != want {
			t.Errorf("after %+v: got the alerts %q, want %q", n, got, want)
		}
	}
}
