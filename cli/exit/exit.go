package exit

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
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
    1  the command failed, or the host, workload, key or version was not found
    2  invalid arguments or an invalid file (nothing was written)
    3  status, releases status, --wait: a conflict, failed release or critical alarm needs attention
    4  the daemon is unreachable
    5  conflict: the workload or key was changed concurrently
    6  --wait: the release works, but a route gets no certificate until its DNS records exist
   78  the host's configuration or state directory is unusable; an init system should not restart it
  125  run: the job could not run; otherwise run exits with the job's code
  130  interrupted by Ctrl-C or SIGTERM
`

// Error is an error with an exit status. Each line is printed as a separate message.
type Error struct {
	Code  int
	Lines []string
	// Outcome is a last message about the whole command, such as "nothing was written". It may be empty.
	Outcome string
	Cause   error
}

func (f *Error) Error() string { return strings.Join(f.Messages(), "\n") }

// Messages returns the lines and the outcome.
func (f *Error) Messages() []string {
	if f.Outcome == "" {
		return slices.Clone(f.Lines)
	}
	return append(slices.Clone(f.Lines), f.Outcome)
}

func (f *Error) Unwrap() error { return f.Cause }

// Errorf returns a failure with one message, whose remedy follows [output.Detail]. The remedy of an error among the
// arguments moves to the end, so that it does not interrupt the cause.
func Errorf(code int, format string, arguments ...any) error {
	err := fmt.Errorf(format, arguments...)
	text := err.Error()

	for _, argument := range arguments {
		cause, isError := argument.(error)
		if !isError {
			continue
		}
		if remedy := RemedyOf(cause); remedy != "" {
			text = cmdline.WithRemedy(strings.Replace(text, cmdline.WithRemedy("", remedy), "", 1), remedy)
		}
	}

	return &Error{Code: code, Lines: []string{output.Message(text)}, Cause: err}
}

// WithLine adds a line to the message of an error, and keeps its exit status.
func WithLine(err error, line string) error {
	failure, hasStatus := errors.AsType[*Error](err)
	if !hasStatus {
		failure = &Error{Code: Failed, Lines: []string{err.Error()}}
	}
	return &Error{Code: failure.Code, Lines: append(failure.Messages(), line), Cause: err}
}

// Wrap puts the operation that has failed before the message of an error, and keeps its exit status. It returns nil for nil.
func Wrap(operation string, err error) error {
	if err == nil {
		return nil
	}

	failure, hasStatus := errors.AsType[*Error](err)
	if !hasStatus {
		return Errorf(Failed, "%s: %w", operation, err)
	}

	wrapped := &Error{Code: failure.Code, Lines: []string{output.Printable(operation) + ": " + Reasons(err).Error()}, Cause: err}
	if err == error(failure) {
		wrapped.Outcome = failure.Outcome
	}
	return wrapped
}

// Reasons returns an error without its outcome, for a message that has an outcome of its own.
func Reasons(err error) error {
	if failure, hasStatus := err.(*Error); hasStatus {
		return &Error{Code: failure.Code, Lines: failure.Lines, Cause: failure.Cause}
	}
	return err
}

// CauseOf returns what has gone wrong, without the remedy and the outcome.
func CauseOf(err error) string {
	cause, _ := cmdline.SplitRemedy(Reasons(err).Error())
	return cause
}

// RemedyOf returns the sentences that follow the cause of an error, on a line each, or "".
func RemedyOf(err error) string {
	_, remedy := cmdline.SplitRemedy(Reasons(err).Error())
	return remedy
}

// ErrNotLinux is the failure of a command that acts on the local host, on a system that cannot run a cell.
var ErrNotLinux = Errorf(Usage, "this command acts on the machine that runs it, and Colloid's hosts run only on Linux\n"+
	"  Run the command on a host. To manage a cluster from this machine, see `colloid --help`.")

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

	for _, line := range f.Messages() {
		for single := range strings.Lines(line) {
			if !output.IsDetail(single) {
				single = "colloid: " + single
			}
			fmt.Fprintln(w, output.Printable(strings.TrimRight(single, "\n")))
		}
	}

	return f.Code
}

// Interrupted is the conventional shell exit status after SIGINT.
const Interrupted = 130

// Rejected returns the failure for invalid input that was found before any write.
func Rejected(problems ...string) error {
	return &Error{Code: Usage, Lines: problems, Outcome: "nothing was written"}
}
