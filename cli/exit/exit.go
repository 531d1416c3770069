package exit

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"colloid.net/cli/output"
)

// Exit statuses. They are documented in docs/reference/cli.md and `colloid help exit-codes`.
const (
	OK            = 0
	Failed        = 1 // the command failed; also if there is no such cell, workload, version or key
	Usage         = 2 // invalid arguments or file; also Go's status after a panic
	NeedsOperator = 3 // the cluster needs an operator's attention
	Unreachable   = 4 // the daemon is unreachable
	Conflict      = 5 // the key holds concurrent values, or changed since it was read
	NeedsDNS      = 6 // a release works, except that a route lacks its DNS records
	// Misconfigured means that the cell's configuration or state directory is unusable, so a restart will not help.
	Misconfigured = 78
)

// Help is the text of `colloid help exit-codes`.
const Help = `Exit statuses of every command:

    0  success
    1  the command failed, or the cell, workload, key or version was not found
    2  invalid arguments or an invalid file (nothing was written)
    3  status, releases status, --wait: a conflict, failed release or critical alarm needs attention
    4  the daemon is unreachable
    5  the key has concurrent values, or changed since it was read
    6  --wait: the release works, but a route gets no certificate until its DNS records exist
   78  the cell's configuration or state directory is unusable; an init system should not restart it
  125  run: the job could not run; otherwise run exits with the job's code
  130  interrupted by Ctrl-C or SIGTERM
`

// Error is an error with an exit status. Each line is printed as a separate message.
type Error struct {
	Code  int
	Lines []string
	Cause error
}

func (f *Error) Error() string { return strings.Join(f.Lines, "\n") }

func (f *Error) Unwrap() error { return f.Cause }

// Errorf returns a one-line failure.
func Errorf(code int, format string, arguments ...any) error {
	err := fmt.Errorf(format, arguments...)
	return &Error{Code: code, Lines: []string{output.Printable(err.Error())}, Cause: err}
}

// WithLine adds a line to the message of an error, and keeps its exit status.
func WithLine(err error, line string) error {
	failure, hasStatus := errors.AsType[*Error](err)
	if !hasStatus {
		failure = &Error{Code: Failed, Lines: []string{err.Error()}}
	}
	return &Error{Code: failure.Code, Lines: append(slices.Clone(failure.Lines), line), Cause: err}
}

// ErrNotLinux is the failure of a command that acts on the local host, on a system that cannot run a cell.
var ErrNotLinux = Errorf(Usage, "this command acts on the local cell, and cells run only on Linux: run it on a host, "+
	"or see `colloid --help`")

// Silent returns a failure that sets the exit status and prints nothing.
func Silent(code int) error { return &Error{Code: code} }

// Report prints err and returns the corresponding exit status.
func Report(w io.Writer, err error) int {
	if err == nil {
		return OK
	}

	var f *Error
	if !errors.As(err, &f) {
		// Other errors are usage errors from cobra or pflag.
		f = &Error{Code: Usage, Lines: []string{err.Error() + "; see colloid help"}}
	}

	for _, line := range f.Lines {
		for single := range strings.Lines(line) {
			fmt.Fprintf(w, "colloid: %s\n", output.Printable(strings.TrimRight(single, "\n")))
		}
	}

	return f.Code
}

// Interrupted is the conventional shell exit status after SIGINT.
const Interrupted = 130
