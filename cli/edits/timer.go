package edits

import (
	"context"
	"errors"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

const (
	// restMin is how long a source must have stayed the same, so that no half-written file is sent. It is the interval of
	// colloid-edits.timer, less its inaccuracy.
	restMin = 25 * time.Second
	// alarmAfter is how long an edit may wait.
	alarmAfter = 15 * time.Minute
)

// Tick is one run of the timer, which must be root's.
func Tick(ctx context.Context, a *client.App, now time.Time) error {
	h := hostOf(a)
	names, err := h.names()
	if len(names) == 0 {
		return err
	}

	return h.with(func(s *client.Session) error {
		var failures []error
		for _, name := range names {
			if err := h.visit(ctx, s, name, func(w *sender) error { return w.tick(now) }); err != nil {
				failures = append(failures, exit.Wrap(name, err))
			}
		}
		return errors.Join(failures...)
	})
}

func (w *sender) tick(now time.Time) error {
	var due []*reading
	for _, r := range w.unsent() {
		if r.WaitsSince.IsZero() || r.WaitsSince.After(now) {
			r.WaitsSince = now
		}
		if r.hash != r.Seen || r.SeenAt.After(now) {
			r.Seen, r.SeenAt = r.hash, now
		}
		if now.Sub(r.SeenAt) >= restMin {
			due = append(due, r)
		}
	}

	w.send(due)
	for _, r := range due {
		if r.isSent() && slices.Contains(w.readings, r) {
			w.app.Talk("%s has the new %s", w.name(), r.Source)
		}
	}

	// Waiting does not help a source that is too large.
	var problems []api.EditProblem
	for _, r := range w.unsent() {
		if now.Sub(r.WaitsSince) >= alarmAfter || isOverLimit(r.err) {
			problems = append(problems, w.problem(r))
		}
	}
	return w.note(problems)
}
