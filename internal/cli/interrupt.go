package cli

import (
	"context"
	"errors"
	"io"
	"time"
)

// interruptGrace is how long a command has to return after Ctrl-C or SIGTERM.
const interruptGrace = 500 * time.Millisecond

var errInterrupted = fail(exitInterrupted, "interrupted; the daemon may still complete the request")

// execute runs a command and exits the process shortly after ctx is cancelled, because the command may be blocked on a
// pipe, terminal or socket that ignores ctx. Commands that need to clean up set a.handlesInterrupt.
func (a *app) execute(ctx context.Context, command func(context.Context) error) int {
	done := make(chan struct{})
	if a.Abandon != nil {
		go a.abandonAfter(ctx, done)
	}
	err := a.out.check(command(ctx))
	close(done)
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		err = errInterrupted
	}
	return report(a.Errors, err)
}

// abandonAfter exits the process if the command does not return soon after ctx is cancelled.
func (a *app) abandonAfter(ctx context.Context, done <-chan struct{}) {
	select {
	case <-done:
		return
	case <-ctx.Done():
	}
	select {
	case <-done:
	case <-time.After(interruptGrace):
		switch {
		case a.handlesInterrupt.Load():
		case a.watches.Load(): // an interrupt is the normal way to stop watching
			a.abandon(nil)
		default:
			a.abandon(errInterrupted)
		}
	}
}

// abandon prints err and exits the process, even if standard error is blocked.
func (a *app) abandon(err error) {
	if a.Abandon == nil {
		return
	}
	said := make(chan struct{})
	go func() {
		defer close(said)
		report(a.Errors, err)
	}()
	select {
	case <-said:
	case <-time.After(interruptGrace):
	}
	a.Abandon(report(io.Discard, err))
}
