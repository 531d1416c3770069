package provision

import (
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/internal/testenv"
)

func TestCommandThatHasActedAsksOnlyAboutOtherChanges(t *testing.T) {
	const done = "ci is no longer an operator"

	for _, c := range []struct {
		onlyCompletes, asks bool
		risks               []string
	}{
		{onlyCompletes: true},
		{onlyCompletes: true, risks: []string{"this ends backups"}, asks: true},
		{asks: true},
	} {
		keyboard, terminal := testenv.Terminal(t)
		if _, err := keyboard.WriteString("n\n"); err != nil {
			t.Fatal(err)
		}

		var screen strings.Builder
		a := &client.App{Input: terminal, Errors: &screen}
		proceeds, err := (&consent{done: done, onlyCompletes: c.onlyCompletes}).confirm(a, c.risks)

		if proceeds == c.asks || strings.Contains(screen.String(), done) != c.asks {
			t.Errorf("%+v: proceeds is %v after %q", c, proceeds, screen.String())
		}
		if err != nil && !strings.Contains(err.Error(), done) {
			t.Errorf("%+v: the error hides what was done: %v", c, err)
		}
	}
}
