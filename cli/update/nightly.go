package update

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/asroot"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

const (
	day  = 24 * time.Hour
	week = 7 * day

	// restMin separates the attempts of two nights, and restAfterFailure replaces it after a failure. The timer's hour may vary.
	restMin          = day / 2
	restAfterFailure = week - day/2
	// alarmAfter is how long a service may stay behind its tag for any reason.
	alarmAfter = 2 * week

	// The hours of local time between which the timer may change production.
	nightBegins, nightEnds = 2, 6
)

func isNight(t time.Time) bool { return nightBegins <= t.Hour() && t.Hour() < nightEnds }

// switchNightly is `colloid update --nightly`. It tries a copy at once, because nobody will watch the later ones.
func (r *run) switchNightly(ctx context.Context) error {
	if !r.nightly {
		return r.switchOff(ctx)
	}

	if err := r.read(); err != nil {
		return err
	}
	r.Result = resultRefused
	if err := errors.Join(r.checkMarks(), r.checkProject()); err != nil {
		return err
	}
	if !slices.ContainsFunc(r.keys(), func(key string) bool { return r.history.Stored[key].Marks.Source == workload.SourceTag }) {
		return exit.Errorf(exit.Failed, "no service of %s follows a tag, so there is nothing to update\n"+
			"  This command leaves built images and pinned digests alone.", r.Project)
	}

	if err := r.ensureRights(ctx); err != nil {
		return err
	}

	// A registry may fail only for now, so that is no reason to refuse.
	_, failures, err := images.FindOutdated(ctx, r.session, r.followsTag)
	if err != nil {
		return err
	}
	for _, failure := range failures {
		r.app.Talk("warning: %s", failure)
	}

	if !r.NoRehearsal {
		if err := r.tryCopy(ctx); err != nil {
			return err
		}
	}

	r.record.Nightly, r.Result = &r.settings, resultNightlyOn
	if err := r.note(); err != nil {
		return err
	}

	r.app.Data("this host updates %s between 02:00 and 06:00", r.Project)
	isNotified := func(p api.Protection) bool { return p.Name == api.ProtectionNotifications && len(p.Cells) > 0 }
	if !slices.ContainsFunc(r.history.Status.Protections, isNotified) {
		r.app.Talk("warning: no webhook would tell you of a failed update\n" +
			"  To get notifications, run `colloid cluster policy add notifyd 'webhook ntfy ${WEBHOOK_URL}'`, which asks for the URL.")
	}
	return nil
}

func (r *run) tryCopy(ctx context.Context) error {
	if err := r.cleanUpCopy(ctx); err != nil {
		return err
	}
	if err := r.read(); err != nil {
		return err
	}

	p, err := r.planCopy()
	if err != nil {
		return err
	}
	if len(p.emptied) > 0 {
		slices.Sort(p.emptied)
		r.app.Talk("warning: a copy gets empty directories in place of %s, so no rehearsal tries an image on those files",
			strings.Join(slices.Compact(p.emptied), ", "))
	}
	if len(p.emptied) > 0 && !r.yes {
		if err := r.app.Confirm(); err != nil {
			return err
		}
	}

	_, err = r.rehearse(ctx)
	return err
}

// switchOff forgets the project's updates, and clears their alarm.
func (r *run) switchOff(ctx context.Context) error {
	if err := r.cleanUpCopy(ctx); err != nil {
		return err
	}

	r.record = record{}
	if err := r.note(); err != nil {
		return err
	}

	r.Result = resultNightlyOff
	r.app.Data("this host no longer updates %s", r.Project)
	return os.Remove(r.recordPath())
}

// runTimer visits each recorded project. One that fails keeps no other from its update.
func (f *flags) runTimer(ctx context.Context, a *client.App) error {
	projects, err := recordedProjects(a)
	failures := []error{err}

	step := (*run).tick
	if f.cleanUp {
		step = (*run).cleanUpCopy
	}
	for _, project := range projects {
		err := f.runFor(ctx, a, project, step)
		if errors.Is(err, asroot.ErrLocked) { // that run cleans up after itself
			break
		}
		if err != nil {
			failures = append(failures, exit.Wrap(project, err))
		}
	}
	return errors.Join(failures...)
}

// tick is the timer's work on one project.
func (r *run) tick(ctx context.Context) error {
	if err := r.cleanUpCopy(ctx); err != nil || r.record.Nightly == nil {
		return err
	}

	r.settings = *r.record.Nightly
	if err := r.read(); errors.Is(err, errNoProject) {
		return nil // it may come back
	} else if err != nil {
		return err
	}
	if r.isInterrupted() {
		return r.conclude(ctx, r.deployApproved(ctx))
	}

	obstacle := r.look(ctx)
	if obstacle == nil && r.isDue() {
		r.printImages()
		obstacle = r.checkUpdate(ctx)
		if obstacle == nil {
			return r.updateTonight(ctx)
		}
	}

	r.noteDelay(obstacle)
	return errors.Join(obstacle, r.note())
}

// look finds the new images, and keeps those that are old enough.
func (r *run) look(ctx context.Context) error {
	failures, err := r.findImages(ctx)
	if err == nil && len(failures) > 0 {
		err = &exit.Error{Code: exit.Failed, Lines: failures}
	}

	// A registry that never answers must not hide for good that the project gets no updates.
	if err != nil {
		if len(r.record.Seen) == 0 {
			r.record.Seen = map[string]sighting{r.keys()[0]: {BehindSince: r.now()}}
		}
		return err
	}

	hasOldProblem := r.record.Problem != nil && !r.isBroken()
	if len(r.Images) == 0 && hasOldProblem && !r.keepsOutImage() {
		r.record.Problem, r.record.Failed = nil, time.Time{}
	}
	r.record.observe(r.now(), r.Images, func(image Image) string { return image.key(r.history) })
	r.Images = slices.DeleteFunc(r.Images, func(image Image) bool { return !r.record.Seen[image.key(r.history)].isRipe(r.now(), r.MinAge) })
	return nil
}

// keepsOutImage reports whether the newest release is a rollback, whose alarm lasts until a fixed image has come.
func (r *run) keepsOutImage() bool {
	return !r.record.Problem.IsCritical() && len(r.history.Releases) > 0 && r.history.Releases[0].RollbackTo != 0
}

// observe notes since when each workload has been behind its tag, and since when the tag has had its present digest.
func (c *record) observe(now time.Time, images []Image, keyOf func(Image) string) {
	seen := map[string]sighting{}
	for _, image := range images {
		s := c.Seen[keyOf(image)]
		if s.Deployed != image.Deployed || s.BehindSince.After(now) {
			s = sighting{Deployed: image.Deployed, BehindSince: now}
		}
		if s.Digest != image.Available || s.Since.After(now) {
			s.Digest, s.Since = image.Available, now
		}
		seen[keyOf(image)] = s
	}
	c.Seen = seen
}

// isRipe reports whether the tag's digest is old enough to install, so that its publisher has had time to withdraw a bad image. A
// tag that changes every day would never get that old, so its digest also counts once the service has been behind for a week.
func (s sighting) isRipe(now time.Time, minAge time.Duration) bool {
	return now.Sub(s.Since) >= minAge || now.Sub(s.BehindSince) >= max(week, minAge)
}

// isDue reports whether the timer may try or deploy the ripe images now.
func (r *run) isDue() bool {
	if len(r.Images) == 0 || r.isBroken() {
		return false
	}
	return r.isApproved() || r.record.hasRested(r.now())
}

func (r *run) isApproved() bool {
	return r.record.Approved != nil && slices.Equal(r.record.Approved.Images, r.Images)
}

// hasRested reports whether enough time has passed since the last attempt. An attempt whose time is in the future was recorded by
// a wrong clock, and delays nothing.
func (c *record) hasRested(now time.Time) bool {
	isOver := func(since time.Time, rest time.Duration) bool { return since.After(now) || now.Sub(since) >= rest }
	return isOver(c.Tried, restMin) && isOver(c.Failed, restAfterFailure)
}

// updateTonight rehearses the ripe images, unless an earlier night has, and deploys them if it is still night.
func (r *run) updateTonight(ctx context.Context) error {
	if !r.isApproved() {
		if err := r.approve(ctx); err != nil {
			return r.conclude(ctx, err)
		}
	}

	if !isNight(r.now()) {
		r.app.Talk("%s gets its new images in the next night", r.Project)
		return r.conclude(ctx, nil)
	}
	return r.conclude(ctx, r.deployApproved(ctx))
}

// noteDelay raises the alarm for a service that has been behind for too long. obstacle is the present cause, or nil.
func (r *run) noteDelay(obstacle error) {
	if r.hasAlarm() && (r.isBroken() || !r.record.Problem.IsCritical()) {
		return
	}

	r.record.Problem = nil
	for _, key := range slices.Sorted(maps.Keys(r.record.Seen)) {
		if behind := r.now().Sub(r.record.Seen[key].BehindSince); behind >= max(alarmAfter, r.MinAge+week) {
			text := fmt.Sprintf("%s has been behind its tag for %d days", client.NameOf(key), behind/day)
			if obstacle != nil {
				text += ": " + exit.CauseOf(obstacle)
			}
			r.record.Problem = &api.UpdateProblem{Workload: key, Text: text}
			return
		}
	}
}

// hasAlarm reports whether the recorded problem still raises its alarm. Any new version of its workload ends that.
func (r *run) hasAlarm() bool {
	problem := r.record.Problem
	if problem == nil {
		return false
	}

	w := client.FindWorkload(r.history.Status, problem.Workload)
	return w != nil && w.Digest == problem.Version
}
