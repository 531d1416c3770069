package cli

import (
	"bytes"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

func TestDeletingDataOnATerminalNeedsConfirmation(t *testing.T) {
	for _, c := range []struct {
		command, answer string
		asks, proceeds  bool
	}{
		{"volume rm db-0", "n", true, false},
		{"volume rm db-0", "y", true, true},
		{"volume rm db-0 --yes", "", false, true},
		{"volume rm-snapshot db-0 3f9a1c", "", true, false},
		{"volume resolve db-0 --discard 3f9a1c", "", true, false},
	} {
		d := newFake(t)
		d.status.Volumes = []api.VolumeStatus{{Name: "db-0"}}
		keyboard, terminal := testenv.Terminal(t)
		if _, err := keyboard.WriteString(c.answer + "\n"); err != nil {
			t.Fatal(err)
		}

		var said bytes.Buffer
		d.synchronize()
		code := Main(t.Context(), strings.Fields(c.command), client.Environment{
			Input: terminal, Output: &said, Errors: &said,
			Variable: func(name string) string { return map[string]string{"COLLOID_SOCKET": d.path}[name] },
		})
		if strings.Contains(said.String(), "cannot be undone") != c.asks || (code == 0) != c.proceeds {
			t.Errorf("%+v: exit %d: %s", c, code, &said)
		}
	}
}
