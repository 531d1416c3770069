package provision

import (
	"io"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
)

func TestALockedHostIsNotTakenForANewOne(t *testing.T) {
	for facts, want := range map[string]string{
		"unmounted=/var/lib/colloid\nasks_passphrase=yes": "waits for the passphrase",
		"unmounted=/etc/colloid":                          "is not mounted",
	} {
		app := new(client.App)
		app.Local = true
		app.Errors = io.Discard
		app.Shell = func(ssh.Destination, io.Reader, ...string) ([]byte, error) {
			return []byte(outputMarker + "system=Linux\nuid=0\nprivileged=yes\n" + facts), nil
		}

		h := &rebootHost{plannedHost: surveyHost(t.Context(), app, ssh.Destination{Host: "host1"})}
		_, afterReboot := h.currentStatus(t.Context())
		for _, err := range []error{h.err, afterReboot} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	}
}
