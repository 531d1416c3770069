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
	// delayMax is how long a changed file waits for the others to rest, as a certificate does for its key. With the ticks before and after
	// it, that makes five minutes.
	delayMax = 4 * time.Minute
	// alarmAfter is how long an edit may wait.
	alarmAfter = 15 * time.Minute
)

// Tick is one run of the timer, which must be root's.
func Tick(ctx context.Context, a *client.App, now time.Time) error {
	h := hostOf(a)
	names, err := h.names(suffixRecord)
	if err != nil {
		return err
	}
	restored, err := h.names(suffixReminder)
	if len(names)+len(restored) == 0 {
		return err
	}

	return h.with(func(s *client.Session) error {
		var failures []error
		for _, name := range names {
			if err := h.visit(ctx, s, name, func(w *sender) error { return w.tick(now) }); err != nil {
				failures = append(failures, exit.Wrap(name, err))
			}
		}
		for _, name := range restored {
			failures = append(failures, exit.Wrap(name, h.remind(s, name, now)))
		}
		return errors.Join(failures...)
	})
}

func (w *sender) tick(now time.Time) error {
	due, isRestless, longestRest := w.unsent(), false, time.Duration(0)
	for _, r := range due {
		longestRest = max(longestRest, r.watch(now))
		isRestless = isRestless || len(r.restless) > 0
	}
	if isRestless && longestRest < delayMax {
		due = nil
	}

	w.send(due)
	for _, r := range due {
		if r.isSent() && slices.Contains(w.readings, r) {
			w.app.Talk("%s has the new %s", w.name(), r.Source)
		}
	}

	// Waiting does not help a source that is too large, or that only a deploy can send.
	var problems []api.EditProblem
	for _, r := range w.unsent() {
		if now.Sub(r.WaitsSince) >= alarmAfter || isOverLimit(r.err) || needsUp(r.err) {
			problems = append(problems, w.problem(r))
		}
	}
	return w.note(problems)
}

// watch notes which of a source's changed files are still restless, and returns for how long the calmest has rested.
func (r *reading) watch(now time.Time) (longestRest time.Duration) {
	if r.WaitsSince.IsZero() || r.WaitsSince.After(now) {
		r.WaitsSince = now
	}

	before := r.Waiting
	r.Waiting, r.restless = map[string]sighting{}, map[string]bool{}
	if r.err != nil {
		return 0
	}

	for _, path := range r.hashes.differences(r.Files) {
		seen, wasSeen := before[path]
		if !wasSeen || seen.Hash != r.hashes[path] || seen.Since.After(now) {
			seen = sighting{r.hashes[path], now}
		}

		r.Waiting[path] = seen
		longestRest = max(longestRest, now.Sub(seen.Since))
		if now.Sub(seen.Since) < restMin {
			r.restless[path] = true
		}
	}
	return longestRest
}
