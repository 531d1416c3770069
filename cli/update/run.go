package update

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"time"

	"colloid.net/cli/asroot"
	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Report is the output of `colloid update -o json`.
type Report struct {
	Project string `json:"project"`
	// Result is up-to-date, outdated (after --dry-run), updated, refused (before any new image has run), rehearsal-failed,
	// rolled-back, failed (in production), nightly-on or nightly-off.
	Result string  `json:"result"`
	Images []Image `json:"images"`
	// Requests has those that the rehearsal has made.
	Requests []Request `json:"requests,omitempty"`
	// Release is the number of the release with the new images.
	Release uint32 `json:"release,omitempty"`
	Problem string `json:"problem,omitempty"`
}

// The values of Report.Result.
const (
	resultUpToDate        = "up-to-date"
	resultOutdated        = "outdated"
	resultUpdated         = "updated"
	resultRefused         = "refused"
	resultRehearsalFailed = "rehearsal-failed"
	resultRolledBack      = "rolled-back"
	resultFailed          = "failed"
	resultNightlyOn       = "nightly-on"
	resultNightlyOff      = "nightly-off"
)

// run is the work of one command on one project.
type run struct {
	flags
	Report
	app     *client.App
	session *client.Session
	record  record

	// These describe production as read last found it.
	history   *deploy.History
	registers *client.Registers
}

func (r *run) now() time.Time { return time.Now().Add(r.clockOffset) }

// locked takes a step with the project's record and a session. A host has room for one copy at a time.
func (r *run) locked(ctx context.Context, step func(*run, context.Context) error) error {
	directory := directoryOf(r.app)
	if err := os.MkdirAll(directory, 0o700); err != nil {
		return exit.Wrap("create the directory of updates", err)
	}

	unlock, err := asroot.Lock(ctx, filepath.Join(directory, "lock"), asroot.ExclusiveIfFree)
	if errors.Is(err, asroot.ErrLocked) {
		return exit.Errorf(exit.Failed, "%w: another update is running on this host\n  Repeat the command when that has ended.", err)
	}
	if err != nil {
		return exit.Wrap("lock the directory of updates", err)
	}
	defer unlock()

	if err := r.load(); err != nil {
		return err
	}

	// The steps of a deploy print their results, which here are only progress.
	output := r.app.Output
	if r.format == client.FormatJSON {
		r.app.Output = r.app.Errors
	}
	defer func() { r.app.Output = output }()

	return withOwnCell(r.app, func(s *client.Session) error {
		r.session = s
		return step(r, ctx)
	})
}

// read looks at production.
func (r *run) read() (err error) {
	status, err := r.session.Status()
	if err != nil {
		return err
	}
	r.history, err = deploy.ReadHistory(r.session, status, r.Project)
	if err != nil {
		return err
	}
	if len(r.history.Stored) == 0 {
		return exit.Errorf(exit.Failed, "%w is named %s\n  See `colloid ls`.", errNoProject, r.Project)
	}

	r.registers, err = r.session.ReadAll()
	return err
}

var errNoProject = errors.New("no deployed project")

// update is `colloid update` by hand. It takes every new image at once.
func (r *run) update(ctx context.Context) error {
	if !r.dryRun {
		if err := r.cleanUpCopy(ctx); err != nil {
			return err
		}
	}
	if err := r.read(); err != nil {
		return err
	}
	if !r.dryRun && r.isInterrupted() {
		return r.conclude(ctx, r.deployApproved(ctx))
	}

	r.Result = resultRefused
	failures, err := r.findImages(ctx)
	if err != nil {
		return err
	}
	if len(failures) > 0 {
		return &exit.Error{Code: exit.Failed, Lines: failures, Outcome: "nothing was changed"}
	}

	if len(r.Images) == 0 {
		r.Result = resultUpToDate
		r.app.Data("%s has no new images", r.Project)
		return r.noteUpToDate()
	}

	r.printImages()
	if err := r.checkUpdate(ctx); err != nil {
		return err
	}
	if r.dryRun {
		return r.endDryRun()
	}

	// A missing right says nothing about the images, so it ends the command before an attempt is recorded.
	if err := r.ensureRights(ctx); err != nil {
		return err
	}

	err = r.approve(ctx)
	if err == nil {
		err = r.deployApproved(ctx)
	}
	return r.conclude(ctx, err)
}

// endDryRun says whether the update would need a grant, and refuses if no deploy key could get that.
func (r *run) endDryRun() error {
	isGranted, err := hostsetup.MayUpdate(r.app, r.registers.Operators(), r.specs(), !r.NoRehearsal)
	if err != nil {
		return err
	}
	if !isGranted {
		r.app.Talk("warning: root on this host has no key that may update %s yet\n"+
			"  Without --dry-run, the command grants that, or names the command that does.", r.Project)
	}

	r.Result = resultOutdated
	return nil
}

// specs returns those of production's workloads.
func (r *run) specs() (specs []*workload.Spec) {
	for _, key := range r.keys() {
		specs = append(specs, r.history.Stored[key])
	}
	return specs
}

// ensureRights lets this host's key update and rehearse the project, or else names the command that does.
func (r *run) ensureRights(ctx context.Context) (err error) {
	if err := hostsetup.GrantUpdates(ctx, r.app, r.registers.Operators(), r.specs(), !r.NoRehearsal); err != nil {
		return err
	}

	r.registers, err = r.session.ReadAll() // the key may have new limits
	return err
}

// approve rehearses the new images, and records that production may get them.
func (r *run) approve(ctx context.Context) (err error) {
	r.record.Tried, r.record.Approved = r.now(), nil
	if err := r.save(); err != nil {
		return err
	}

	approved := &approval{Images: r.Images, Definitions: map[string]uint64{}, Release: r.history.Current.Number}
	for key, spec := range r.history.Stored {
		approved.Definitions[key] = spec.DefinitionDigest()
	}

	if !r.NoRehearsal {
		approved.Took, err = r.rehearse(ctx)
		if err != nil {
			return err
		}
	}

	r.record.Approved = approved
	return r.save()
}

// failure is the end of an update whose new images have not worked.
type failure struct {
	key   string // of the workload in production that it concerns
	cause string // has none of the workload's output, because it goes to webhooks
	hint  string
	// wayBack is set if production has the images that fail; see api.UpdateProblem.
	wayBack uint32
}

func (f *failure) Error() string { return cmdline.WithRemedy(f.cause, f.hint) }

// conclude records how an update has ended, and raises or clears the project's alarm. An interrupted update has not ended.
func (r *run) conclude(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return errors.Join(err, r.save())
	}

	r.record.Problem, r.record.Failed = nil, time.Time{}
	f, isOfImages := errors.AsType[*failure](err)
	switch {
	case isOfImages:
		r.record.Problem = &api.UpdateProblem{Workload: f.key, Text: f.cause, WayBack: f.wayBack}
		err = exit.Errorf(exit.NeedsOperator, "%w", f)
	case err != nil:
		r.record.Problem = &api.UpdateProblem{Workload: r.Images[0].key(r.history), Text: exit.CauseOf(err)}
	}

	if err != nil {
		r.record.Failed, r.Problem = r.now(), r.record.Problem.Text
	}
	if noteErr := r.note(); err == nil {
		err = noteErr
	}
	return err
}

// noteUpToDate clears the alarm about an image that the project no longer lacks.
func (r *run) noteUpToDate() error {
	if r.dryRun || r.isBroken() {
		return nil
	}

	r.record.Problem, r.record.Failed = nil, time.Time{}
	return r.note()
}

// isBroken reports whether production still has the release of an update that has failed there.
func (r *run) isBroken() bool {
	problem, current := r.record.Problem, r.history.Current
	isGood := current != nil && current.Outcome == api.ReleaseGood
	return problem != nil && problem.IsCritical() && !isGood
}

// note saves the record, and tells the cluster what its status shows about the project's updates.
func (r *run) note() error {
	if problem := r.record.Problem; problem != nil && problem.Version == "" {
		status, err := r.session.Status()
		if err != nil {
			return errors.Join(err, r.save())
		}
		if w := client.FindWorkload(status, problem.Workload); w != nil {
			problem.Version = w.Digest
		}
	}
	if err := r.save(); err != nil {
		return err
	}

	note := api.UpdateNote{Project: r.Project, IsNightly: r.record.Nightly != nil, Checked: time.Now().UTC().Truncate(time.Second), Problem: r.record.Problem}
	payload, _ := json.Marshal(note) // it has only texts and times
	return r.session.Explain("record the update of "+r.Project, r.session.Call(api.CodeNoteUpdate, payload, nil))
}
