package instances

import (
	"io"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"colloid.net/cli/client"
	"colloid.net/internal/testenv"
)

func TestRedirectedDataIsForwardedWithoutATerminal(t *testing.T) {
	_, terminal := testenv.Terminal(t)
	dump := strings.NewReader("")

	for _, test := range []struct {
		flags                 string
		input                 io.Reader
		output                io.Writer
		forwards, hasTerminal bool
	}{
		{"", terminal, terminal, true, true},
		{"--no-TTY", terminal, terminal, true, false},
		{"-T", dump, terminal, true, false},
		{"", dump, terminal, true, false},
		{"-it", dump, terminal, true, false},
		{"-it", terminal, io.Discard, true, false},
		{"-T=false", dump, io.Discard, true, true},
		{"-i=false", dump, io.Discard, false, false},
	} {
		var flags StreamFlags
		set := pflag.NewFlagSet("", pflag.ContinueOnError)
		flags.Register(set)
		if err := set.Parse(strings.Fields(test.flags)); err != nil {
			t.Fatal(err)
		}

		a := &client.App{Input: test.input, Output: test.output}
		if flags.Input != test.forwards || flags.WantsTerminal(a) != test.hasTerminal {
			t.Errorf("%+v: forwards input: %v, has a terminal: %v", test, flags.Input, flags.WantsTerminal(a))
		}
	}
}
