package cli

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"colloid.net/ipc/launch"
)

// Exit statuses. They are documented in docs/reference/cli.md and `colloid help exit-codes`.
const (
	ExitOK          = 0
	ExitError       = 1 // the command failed; also if there is no such cell, workload, version or key
	ExitUsage       = 2 // invalid arguments or file; also Go's status after a panic
	ExitNeedsHuman  = 3 // the cluster needs an operator's attention
	ExitUnreachable = 4 // the daemon is unreachable
	ExitConflict    = 5 // the key holds concurrent values, or changed since it was read
	// ExitConfiguration means that the cell's configuration or state directory is unusable, so a restart will not help.
	ExitConfiguration = launch.ExitMisconfigured
)

const exitCodesHelp = `Exit statuses of every command:

    0  success
    1  the command failed, or the cell, workload, key or version was not found
    2  invalid arguments or an invalid file (nothing was written)
    3  status, rollout status, --wait: a conflict, failed rollout or critical alarm needs attention
    4  the daemon is unreachable
    5  the key has concurrent values, or changed since it was read
   78  the cell's configuration or state directory is unusable; an init system should not restart it
  125  run: the job could not run; otherwise run exits with the job's code
  130  interrupted by Ctrl-C or SIGTERM
`

// failure is an error with an exit status. Each line is printed as a separate message.
type failure struct {
	exit  int
	lines []string
	cause error
}

func (f *failure) Error() string { return strings.Join(f.lines, "\n") }
func (f *failure) Unwrap() error { return f.cause }

// fail returns a one-line failure.
func fail(exit int, format string, arguments ...any) error {
	err := fmt.Errorf(format, arguments...)
	return &failure{exit: exit, lines: []string{printable(err.Error())}, cause: err}
}

// silent returns a failure that sets the exit status and prints nothing.
func silent(exit int) error { return &failure{exit: exit} }

// report prints err and returns the corresponding exit status.
func report(w io.Writer, err error) int {
	if err == nil {
		return ExitOK
	}
	var f *failure
	if !errors.As(err, &f) {
		// Other errors are usage errors from cobra or pflag.
		f = &failure{exit: ExitUsage, lines: []string{err.Error() + "; see colloid help"}}
	}
	for _, line := range f.lines {
		for single := range strings.Lines(line) {
			fmt.Fprintf(w, "colloid: %s\n", printable(strings.TrimRight(single, "\n")))
		}
	}
	return f.exit
}
