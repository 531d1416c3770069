package link

import (
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"colloid.net/cli/exit"
	"colloid.net/test/clitest"
)

// If the two disagreed about a flag's value, a word that the link has let pass could become one of Colloid's own flags.
func TestTheLinkAndTheCLIAgreeOnWhichFlagsHaveValues(t *testing.T) {
	known := 0
	for command := range composeFlags {
		line, _ := parseComposeCommand(command, nil)
		line.VisitAll(func(f *pflag.Flag) {
			spellings := []string{"--" + f.Name}
			if f.Shorthand != "" {
				spellings = append(spellings, "-"+f.Shorthand)
			}

			for _, flag := range spellings {
				r := clitest.Run("", nil, command, "--help", flag)
				isSwitch, needsValue := r.Exit == exit.OK, strings.Contains(r.Errors, "needs an argument")
				if (isSwitch && f.NoOptDefVal == "") || (needsValue && f.NoOptDefVal != "") {
					t.Errorf("%s %s: the CLI takes a value: %v", command, flag, needsValue)
				}
				if needsValue {
					known++
				}
			}
		})
	}

	if known == 0 {
		t.Error("no flag of the CLI was recognized")
	}
}
