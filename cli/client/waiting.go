package client

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/ipc/api"
)

const (
	// repeatTimeout is how long a request is repeated while the cell refuses it with api.ErrorAgain.
	repeatTimeout  = 30 * time.Second
	repeatInterval = 100 * time.Millisecond
	// repeatNoticeAfter is how long a command repeats a request before it says why.
	repeatNoticeAfter = 2 * time.Second

	// The pause between two checks of a condition is an eighth of the wait so far, within these limits. A short wait thus
	// ends promptly, and a long one does not occupy a busy cluster's cell with status requests.
	changeIntervalMin = 10 * time.Millisecond
	changeIntervalMax = 100 * time.Millisecond
	// eagerPeriod is how long a wait checks its condition without waiting for a change. Most waits are shorter, and some
	// things change without notice.
	eagerPeriod = 3 * time.Second
)

// waiting is the state of one CLI run's waits.
type waiting struct {
	hasGivenUp atomic.Bool // a request was repeated in vain, so later ones are sent only once
	runnerd    sync.Once

	mutex    sync.Mutex
	caughtUp map[string]bool // by Session.Path
}

// Do sends a request like [api.Client.Do], and repeats it for up to 30 s while the cell refuses it with [api.ErrorAgain].
func (s *Session) Do(code api.Code, payload []byte) (reply []byte, err error) {
	if s.isPeer { // another can take its place, so it must not hold up the command
		return s.Client.Do(code, payload)
	}

	err = s.App.Repeat(func() error {
		reply, err = s.Client.Do(code, payload)
		return err
	})
	return reply, err
}

// Repeat calls try until it returns anything but a refusal with [api.ErrorAgain], for at most 30 s, and returns the last
// result. A command that has waited in vain does not wait again.
func (a *App) Repeat(try func() error) error {
	start := time.Now()
	hasAnnounced := false

	for {
		err := try()
		if !isTemporary(err) || a.waiting.hasGivenUp.Load() {
			return err
		}

		waited := time.Since(start)
		if waited >= repeatTimeout {
			a.waiting.hasGivenUp.Store(true)
			return err
		}
		if waited >= repeatNoticeAfter && !hasAnnounced {
			hasAnnounced = true
			a.Talk("colloid: waiting: %v", err)
		}

		time.Sleep(repeatInterval)
	}
}

func isTemporary(err error) bool {
	refusal, isRefused := errors.AsType[*api.ReplyError](err)
	return isRefused && refusal.Errno == api.ErrorAgain
}

// CatchUp makes the session's cell fetch everything that its peers know by now; see [api.CodeCatchUp]. Every command does
// that once before it begins, so call this only to confirm a result. It does not wait for a cell that has just started.
func (s *Session) CatchUp() (api.CatchUp, error) {
	var result api.CatchUp
	reply, err := s.Client.Do(api.CodeCatchUp, nil)
	if err != nil {
		return result, err
	}
	return result, understand(reply, &result)
}

// skipSync is a value for the awaitsSync argument of catchUpOnce.
const skipSync = false

// catchUpOnce lets the cell catch up, unless it has done so for this command.
//
// A cell that has just started answers reads from its saved state. Repeating only the write that it refuses would carry out
// a plan that was made from outdated facts, so with awaitsSync the command begins only when the cell has synced.
func (s *Session) catchUpOnce(awaitsSync bool) {
	w := &s.App.waiting
	w.mutex.Lock()
	defer w.mutex.Unlock()

	isLoneHost := s.link != nil && !s.link.hasPeers && isInTouch(&s.link.self)
	if !s.App.CatchesUp || w.caughtUp[s.Path] || isLoneHost {
		return
	}

	var result api.CatchUp
	try := func() (err error) {
		result, err = s.CatchUp()
		return err
	}

	var err error
	if awaitsSync {
		err = s.App.Repeat(try)
	} else {
		err = try()
	}

	refusal, isRefused := errors.AsType[*api.ReplyError](err)
	if isRefused && awaitsSync && refusal.Errno == api.ErrorInvalid {
		s.App.Talk("warning: %v", err)
	}
	if err != nil {
		return // if it matters, the command's own requests fail in the same way
	}

	if w.caughtUp == nil {
		w.caughtUp = map[string]bool{}
	}
	w.caughtUp[s.Path] = true

	if result.Peers > 0 && result.Answered == 0 {
		s.App.Talk("warning: the connected host reached no other host, so it may not know of recent changes")
	}
}

// awaitRunnerd waits while the selected cell's runnerd is starting. runnerd also works without meshd, so errors are ignored.
func (a *App) awaitRunnerd() {
	s, err := a.dial()
	if err != nil {
		return
	}
	defer s.Close()

	_, _ = s.Do(api.CodeAwaitRunner, nil)
}

// ErrTimeout is the error of a wait that has given up.
var ErrTimeout = errors.New("timed out")

// Await calls isDone until it returns true or an error, or until ctx ends. Between two calls it waits for a change of the
// cell's state. Commands wait for a cell through this function, and not in loops of their own. To set a limit, use [Within]
// or [Progress.Err].
func (s *Session) Await(ctx context.Context, isDone func() (bool, error)) error {
	return Await(ctx, func() *Session { return s }, isDone)
}

// Await is like [Session.Await], for a wait whose isDone may move to another session.
func Await(ctx context.Context, session func() *Session, isDone func() (bool, error)) error {
	began := time.Now()
	interval := func() time.Duration { return min(max(time.Since(began)/8, changeIntervalMin), changeIntervalMax) }
	return poll(ctx, interval, func() (bool, error) {
		if s := session(); time.Since(began) > eagerPeriod {
			// Watch returns after a second at the latest, and isDone reports a broken connection.
			s.changeIndex, _ = s.Client.Watch(s.changeIndex)
		}
		return isDone()
	})
}

// Poll is like [Session.Await], but pauses for an interval between two calls. It is for displays that refresh, and for what
// no single session can watch, such as a file, several hosts, or a daemon that restarts.
func Poll(ctx context.Context, interval time.Duration, isDone func() (bool, error)) error {
	return poll(ctx, func() time.Duration { return interval }, isDone)
}

func poll(ctx context.Context, interval func() time.Duration, isDone func() (bool, error)) error {
	for {
		if done, err := isDone(); done || err != nil {
			return err
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(interval()):
		}
	}
}

// Within makes a condition fail with ErrTimeout if it is still unmet after a time. It suits steps whose duration does not
// depend on the amount of data. A timeout of 0 means no limit.
func Within(timeout time.Duration, isDone func() (bool, error)) func() (bool, error) {
	began := time.Now()
	return func() (bool, error) {
		done, err := isDone()
		isOverdue := timeout != 0 && time.Since(began) >= timeout
		if !done && err == nil && isOverdue {
			return false, ErrTimeout
		}
		return done, err
	}
}

// Retry calls try until it succeeds, and returns its last error at the timeout.
func Retry(ctx context.Context, interval, timeout time.Duration, try func() error) error {
	var last error
	err := Poll(ctx, interval, Within(timeout, func() (bool, error) {
		last = try()
		return last == nil, nil
	}))
	if errors.Is(err, ErrTimeout) {
		return last
	}
	return err
}

// AwaitPermission repeats a request while it is refused because a signature has yet to reach the cell that serves it.
func (s *Session) AwaitPermission(ctx context.Context, request func() error) error {
	began := time.Now()
	return s.Await(ctx, func() (bool, error) {
		err := request()
		refusal, isRefused := errors.AsType[*api.ReplyError](err)
		if isRefused && refusal.Errno == api.ErrorPermission && time.Since(began) < repeatTimeout {
			return false, nil
		}
		return true, err
	})
}
