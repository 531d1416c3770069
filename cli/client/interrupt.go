package client

import (
	"context"
	"errors"
	"io"
	"time"

	"colloid.net/cli/exit"
)

// interruptGrace is how long a command has to return after Ctrl-C or SIGTERM.
const interruptGrace = 500 * time.Millisecond

var errInterrupted = exit.Errorf(exit.Interrupted, "interrupted; the daemon may still complete the request")

// Execute runs a command and exits the process shortly after ctx is cancelled, because the command may be blocked on a
// pipe, terminal or socket that ignores ctx. Commands that need to clean up set a.HandlesInterrupt.
func (a *App) Execute(ctx context.Context, command func(context.Context) error) int {
	return exit.Report(a.Errors, a.Complete(ctx, command))
}

// Complete is like Execute, but returns the command's error in place of printing it.
func (a *App) Complete(ctx context.Context, command func(context.Context) error) error {
	done := make(chan struct{})
	if a.Abandon != nil {
		go a.abandonAfter(ctx, done)
	}

	err := command(ctx)
	if failure, ok := errors.AsType[*exit.Error](err); ok {
		advised := &exit.Error{Code: failure.Code, Outcome: a.Advise(failure.Outcome), Cause: err}
		for _, line := range failure.Lines {
			advised.Lines = append(advised.Lines, a.Advise(line))
		}
		err = advised
	}

	a.printResult(ctx, err)
	err = CheckOutput(a.Out, err)
	close(done)
	a.disconnect()
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return errInterrupted
	}
	return err
}

// abandonAfter exits the process if the command does not return soon after ctx is cancelled.
func (a *App) abandonAfter(ctx context.Context, done <-chan struct{}) {
	select {
	case <-done:
		return
	case <-ctx.Done():
	}

	select {
	case <-done:
	case <-time.After(interruptGrace):
		switch {
		case a.HandlesInterrupt.Load():
		case a.Watches.Load(): // an interrupt is the normal way to stop watching
			a.AbandonWith(nil)
		default:
			a.AbandonWith(errInterrupted)
		}
	}
}

// AbandonWith prints err and exits the process, even if standard error is blocked.
func (a *App) AbandonWith(err error) {
	if a.Abandon == nil {
		return
	}

	said := make(chan struct{})
	go func() {
		defer close(said)
		exit.Report(a.Errors, err)
	}()

	select {
	case <-said:
	case <-time.After(interruptGrace):
	}

	a.disconnect()
	a.Abandon(exit.Report(io.Discard, err))
}
