package workloads

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// deployment follows one apply, rollback or restore from its writes to its result.
type deployment struct {
	summary    string // replaces the list of changes
	rollbackTo uint32 // see api.Release
	commit     string
	file       string // a file whose git repository has the commit, or ""

	steps     []step
	removed   []string // keys that the command deletes
	status    *api.Status
	histories map[string]*history // by project; like status, from before the writes
	ids       map[string]string   // by project, of the releases for which snapshots were taken
	unsaved   []string            // the projects of which some volume got no snapshot
}

// begin stores how the current releases have fared and snapshots their data, both of which the writes will hide.
func (d *deployment) begin(ctx context.Context, s *client.Session, steps []step, removed []string) (err error) {
	d.steps = steps
	d.removed = removed
	d.histories = map[string]*history{}
	d.ids = map[string]string{}
	d.status, err = client.AskAny(s, func(host *client.Session) (*api.Status, error) { return host.Status(false) })
	if err != nil {
		return err
	}

	for _, st := range steps {
		project := projectOf(st.key, st.spec.Project)
		if d.histories[project] != nil {
			continue
		}

		h, err := client.AskAny(s, func(host *client.Session) (*history, error) { return readHistory(host, d.status, project) })
		if err != nil {
			return err
		}

		d.histories[project] = h
		if len(d.changesOf(h)) == 0 {
			continue
		}
		if err := h.storeOutcome(s); err != nil {
			return err
		}
		d.snapshot(ctx, s, h)
	}

	return ctx.Err()
}

// storeOutcome records how the current release has fared, if there is one.
func (h *history) storeOutcome(s *client.Session) error {
	if h.current == nil {
		return nil
	}

	// A refusal must not block the command, and record reports its cause.
	payload, _ := json.Marshal(api.Release{Project: h.project, ID: h.current.ID, Outcome: h.current.Outcome})
	err := s.Call(api.CodeRecordRelease, payload, nil)
	if err != nil && !errors.As(err, new(*api.ReplyError)) {
		return s.Explain("record the release of "+h.project, err)
	}
	return nil
}

// snapshot saves the data of a project whose release is about to end. A failure only warns, because the release may be
// needed to repair the project.
func (d *deployment) snapshot(ctx context.Context, s *client.Session, h *history) {
	arriving := map[string]*workload.Spec{}
	for _, st := range d.steps {
		if st.spec.ProjectName(st.key) == h.project {
			arriving[st.key] = st.spec
		}
	}

	names := slices.Concat(h.volumesOf(h.stored), h.volumesOf(arriving))
	slices.Sort(names)
	if len(names) == 0 {
		return
	}

	d.ids[h.project] = newReleaseID()
	for _, err := range volumes.SnapshotBeforeRelease(ctx, s, d.status, slices.Compact(names), h.endingLabel(d.ids[h.project])) {
		s.App.Talk("warning: `colloid rollback --with-data` may be unable to undo this release: %v", err)
		d.unsaved = append(d.unsaved, h.project)
	}
}

func newReleaseID() string { return fmt.Sprintf("%016x", rand.Uint64()) }

// record stores a release for each project that has changed. One without a current release gets one too, because an
// earlier command may have been interrupted here.
func (d *deployment) record(s *client.Session) error {
	noteApplied(s.App, d.steps)

	for _, project := range slices.Sorted(maps.Keys(d.histories)) {
		h := d.histories[project]
		changes := d.changesOf(h)
		if len(changes) == 0 && h.current != nil {
			noteRelease(s.App, project, *h.current, false)
			continue
		}

		recorded, err := d.recordProject(s, h, changes)
		if err == nil {
			noteRelease(s.App, project, recorded, true)
			continue
		}

		// A store that is full must still let an operator scale down.
		refusal, isRefused := errors.AsType[*api.ReplyError](err)
		if !isRefused {
			return s.Explain("record the release of "+project, err)
		}
		s.App.Talk("warning: %s is applied, but a rollback cannot return to this release: %s", project, refusal.Text)
	}

	return nil
}

// noteRelease adds a project's release to the command's result. One command can record two, if it first finishes a copy.
func noteRelease(a *client.App, project string, release api.Release, isNew bool) {
	isOfProject := func(r client.ProjectRelease) bool { return r.Project == project }
	if !isNew && slices.ContainsFunc(a.Result.Releases, isOfProject) {
		return
	}

	noted := client.ProjectRelease{Project: project, Number: release.Number, ID: release.ID, IsNew: isNew}
	a.Result.Releases = append(slices.DeleteFunc(a.Result.Releases, isOfProject), noted)
}

func (d *deployment) changesOf(h *history) (changes []string) {
	nameOf := func(key string) string { return strings.TrimPrefix(client.NameOf(key), h.project+"-") }
	for _, st := range d.steps {
		isChanged := st.applyResult != unchanged && st.applyResult != retried
		if isChanged && projectOf(st.key, st.spec.Project) == h.project {
			changes = append(changes, nameOf(st.key))
		}
	}
	for _, key := range d.removed {
		changes = append(changes, nameOf(key)+" (removed)")
	}

	return changes
}

func (d *deployment) recordProject(s *client.Session, h *history, changes []string) (recorded api.Release, err error) {
	if d.file != "" {
		d.commit = gitCommit(filepath.Dir(d.file))
		d.file = ""
	}

	request := api.Release{
		Project:    h.project,
		ID:         cmp.Or(d.ids[h.project], newReleaseID()),
		Time:       time.Now().UTC().Truncate(time.Millisecond),
		Operator:   cmp.Or(s.App.Variable("SUDO_USER"), s.App.Variable("USER"), s.App.Variable("USERNAME")),
		Commit:     d.commit,
		Summary:    cmp.Or(d.summary, strings.TrimSpace("apply "+strings.Join(changes, ", "))),
		Revisions:  d.revisionsOf(h),
		RollbackTo: d.rollbackTo,
	}
	if err := addSignatures(s, &request); err != nil {
		return recorded, err
	}

	payload, err := json.Marshal(request)
	if err != nil {
		return recorded, err
	}

	if err := s.Call(api.CodeRecordRelease, payload, &recorded); err != nil {
		return recorded, err
	}

	s.App.Talk("%s: release %d", h.project, recorded.Number)
	return recorded, nil
}

// revisionsOf returns all workloads that a project has after the writes.
func (d *deployment) revisionsOf(h *history) (revisions []api.Revision) {
	for _, st := range d.steps {
		if projectOf(st.key, st.spec.Project) == h.project {
			revisions = append(revisions, api.Revision{Key: st.key, Spec: st.encoded})
		}
	}

	for _, key := range slices.Sorted(maps.Keys(h.stored)) {
		encoded, err := workload.Encode(h.stored[key])
		if err == nil && findStep(d.steps, client.NameOf(key)) == nil && !slices.Contains(d.removed, key) {
			revisions = append(revisions, api.Revision{Key: key, Spec: encoded, Skipped: h.stored[key].Job})
		}
	}

	return revisions
}

// addSignatures completes a release in a cluster that requires signatures, and names the operator as its roster does.
func addSignatures(s *client.Session, release *api.Release) error {
	key, keyErr := client.OperatorKey(s.App)
	for i, revision := range release.Revisions {
		view, err := s.Verify(revision.Key)
		if errors.Is(err, client.ErrNoTrust) {
			return nil
		}
		if err != nil {
			return err
		}

		for _, head := range view.Heads[revision.Key] {
			if bytes.Equal(head.Value, revision.Spec) {
				release.Revisions[i].Statement = head.Encode()
			}
		}

		if keyErr == nil {
			listed, _ := view.Operator(trust.PublicKey(key))
			release.Operator = cmp.Or(listed.Name, release.Operator)
		}
	}

	return nil
}

// finish waits for copies of the pushed images and, if asked to, for the release to serve.
func (d *deployment) finish(ctx context.Context, s *client.Session, flags waitFlags) error {
	s.App.Result.Routes = declaredURLs(d.status, d.steps)
	awaitCopies(ctx, s, d.status, d.steps)

	w := &waiter{waitFlags: flags, session: s, keys: keysOfSteps(d.steps), release: map[string]*workload.Spec{}}
	for _, st := range d.steps {
		w.release[st.key] = st.spec
	}

	err := w.run(ctx)
	if failure, isFailure := errors.AsType[*exit.Error](err); isFailure && failure.Code == exit.NeedsOperator {
		failure.Lines = append(failure.Lines, d.waysBack(w.session)...)
	}
	return err
}

// waysBack returns the commands that undo a failed release together with its changes to the data.
func (d *deployment) waysBack(s *client.Session) (lines []string) {
	status, err := s.Status(false)
	if err != nil {
		return nil
	}

	for _, project := range slices.Sorted(maps.Keys(d.ids)) {
		ended := d.histories[project].current
		h, err := readHistory(s, status, project)
		if err != nil || h.current == nil || h.current.ID != d.ids[project] {
			continue
		}

		command := "colloid rollback " + project
		target, err := h.lastGood()
		if err != nil && ended != nil {
			target = ended
			command += fmt.Sprint(" ", ended.Number)
		}

		hasJustEnded := target != nil && ended != nil && target.ID == ended.ID
		isUnsaved := hasJustEnded && slices.Contains(d.unsaved, project)
		if target != nil && !isUnsaved {
			lines = append(lines, fmt.Sprintf("to return to release %d with the data that it last had, run `%s --with-data`", target.Number, command))
		}
	}

	return lines
}
