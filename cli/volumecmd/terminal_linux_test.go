package volumecmd_test

import (
	"bytes"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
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
		d := clitest.New(t)
		d.Status.Volumes = []api.VolumeStatus{{Name: "db-0"}}
		keyboard, terminal := testenv.Terminal(t)
		if _, err := keyboard.WriteString(c.answer + "\n"); err != nil {
			t.Fatal(err)
		}

		var said bytes.Buffer
		code := d.Main(client.Environment{Input: terminal, Output: &said, Errors: &said}, nil, strings.Fields(c.command)...)
		if strings.Contains(said.String(), "cannot be undone") != c.asks || (code == 0) != c.proceeds {
			t.Errorf("%+v: exit %d: %s", c, code, &said)
		}
	}
}
