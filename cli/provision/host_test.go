package provision

import (
	"errors"
	"io"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
)

func TestMissingResticNamesEPELWhereThereIsDnf(t *testing.T) {
	a := new(client.App)
	a.Errors = io.Discard
	a.Shell = func(ssh.Destination, io.Reader, ...string) ([]byte, error) {
		return nil, errors.New("no match: restic")
	}

	for format, want := range map[string]bool{"rpm": true, "deb": false} {
		h := &plannedHost{machine: &machine{app: a, facts: map[string]string{"format": format}}}
		h.files = []*file{{name: "backup.policy", text: "destination /backups\n"}}
		if err := h.provideRestic(t.Context()); err == nil || strings.Contains(err.Error(), "EPEL") != want {
			t.Errorf("%s: %v", format, err)
		}
	}
}
