package instances

import (
	"fmt"

	"github.com/spf13/pflag"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
)

// StreamFlags are the flags with which exec and run connect the standard streams. They mean what they mean in Compose.
type StreamFlags struct {
	// Input reports whether standard input is forwarded.
	Input bool

	terminal, noTerminal bool
	set                  *pflag.FlagSet
}

// Register adds the flags to a command's set.
func (f *StreamFlags) Register(set *pflag.FlagSet) {
	f.set = set
	set.BoolVarP(&f.Input, "interactive", "i", true, "forward standard input")
	set.BoolVarP(&f.terminal, "tty", "t", true, "allocate a terminal if standard input and output are terminals")
	set.BoolVarP(&f.noTerminal, "no-tty", "T", false, "never allocate a terminal; -T=false always does")

	// Compose has used both spellings.
	set.BoolVar(&f.noTerminal, "no-TTY", false, "")
	set.Lookup("no-TTY").Hidden = true
}

// WantsTerminal reports whether the command gets a terminal. A terminal rewrites line ends and acts on control
// characters, so a redirected dump must not pass through one, even if the operator types -it out of habit.
func (f *StreamFlags) WantsTerminal(a *client.App) bool {
	if f.set.Changed("no-tty") || f.set.Changed("no-TTY") {
		return !f.noTerminal
	}
	return f.terminal && a.IsInteractive() && output.IsTerminal(a.Output)
}

// indexFlag is Compose's --index, which counts the containers of a service from 1.
type indexFlag uint16

func (f *indexFlag) register(set *pflag.FlagSet) {
	set.Uint16Var((*uint16)(f), "index", 0, "select the `N`th container of the service; 1 is SERVICE/0")
}

// of returns the name of the selected replica of a service.
func (f indexFlag) of(service string) string {
	if f == 0 {
		return service
	}
	return fmt.Sprintf("%s/%d", service, f-1)
}
