package link

import (
	"strings"
	"testing"

	"colloid.net/cli/docker/commands"
	"colloid.net/cli/exit"
	"colloid.net/test/clitest"
)

// The link passes these flags on. If the two disagreed about a flag's value, a word that the link has let pass could become one of
// Colloid's own flags.
func TestTheCLITakesEachFlagThatTheTablePromises(t *testing.T) {
	for _, c := range commands.All() {
		name, isCompose := strings.CutPrefix(c.Name, "compose ")
		if name == "create" {
			name = "up"
		} else if !c.IsInColloid() || name == "ls" {
			continue
		}

		for _, f := range c.EachFlag() {
			if !isCompose || f.Treatment == commands.Refused || f.Treatment == commands.Passed {
				continue
			}

			for _, flag := range []string{"--" + f.Name, "-" + f.Shorthand} {
				r := clitest.Run("", nil, name, "--help", flag)
				isTaken := (r.Exit == exit.OK && !f.TakesValue) || (strings.Contains(r.Errors, "needs an argument") && f.TakesValue)
				if flag != "-" && !isTaken {
					t.Errorf("%s %s: exit %d, %s", name, flag, r.Exit, r.Errors)
				}
			}
		}
	}
}
