package workloads

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// ScaleCommand returns `colloid scale`.
func ScaleCommand(a *client.App) *cobra.Command {
	var wait WaitFlags
	command := &cobra.Command{
		Use:   "scale NAME=REPLICAS...",
		Short: "Change the number of replicas of workloads",
		Long: `Adds or removes replicas without restarting the others. 0 stops a workload and keeps its volumes. The next
"colloid apply" restores the number in the file.

After an automatic rollback, the command scales the version that is running and discards the version that failed. A
workload whose update has stalled can only be scaled down.`,
		Example:           "  colloid scale web=5 worker=0\n  colloid scale web 5 --wait",
		Args:              cobra.MinimumNArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, arguments []string) error {
			if len(arguments) == 2 && !strings.Contains(arguments[0], "=") {
				arguments = []string{strings.Join(arguments, "=")}
			}

			var names []string
			var counts []uint16
			for _, argument := range arguments {
				name, text, _ := strings.Cut(argument, "=")
				count, err := strconv.ParseUint(text, 10, 16)
				if err != nil {
					return exit.Errorf(exit.Usage, "%.80q: expected NAME=REPLICAS with a number from 0 to 65535", argument)
				}
				names, counts = append(names, name), append(counts, uint16(count))
			}

			return editWorkloads(command.Context(), a, names, wait, "scaled", func(i int, spec *workload.Spec, _ *api.WorkloadStatus) error {
				if spec.EveryCell || spec.StoppedEveryCell {
					return errors.New("it runs on every host\n  Change `replicas all` in its file.")
				}

				before := max(spec.Replicas, spec.StoppedReplicas)
				hasComposeVolume := spec.Project != "" && len(spec.Volumes) > 0

				// Under Docker, the new replicas would share the first one's data.
				if hasComposeVolume && before <= 1 && counts[i] > 1 {
					return errors.New("replicas cannot share a volume, so clients would reach one without the data\n" +
						"  To give each its own volume, set replicas under x-colloid in the Compose file.")
				}

				spec.Replicas = counts[i]
				spec.StoppedReplicas = 0
				return nil
			})
		},
	}

	wait.register(command)
	return command
}

// errNoChange is returned by an edit to leave a workload as it is.
var errNoChange = errors.New("no change")

// edit changes the spec of the workload that has an index among the names of a command. The status may be nil.
type edit func(index int, spec *workload.Spec, w *api.WorkloadStatus) error

// edited is the result of a command's edits on the basis of one host's status.
type edited struct {
	status *api.Status
	steps  []Step
	kept   []string // keys that need no change
}

func (e edited) conclusion() any {
	values := map[string][]byte{}
	for _, st := range e.steps {
		values[st.Key] = st.Encoded
	}
	return values
}

// readForEditing returns the values of the named workloads.
func readForEditing(s *client.Session, names []string) (all []*client.Stored, err error) {
	for _, name := range names {
		key, err := s.WorkloadKey(name)
		if err != nil {
			return nil, err
		}

		held, err := s.Get(key)
		if err != nil {
			return nil, err
		}
		if project := heldProject(held); project != "" {
			return nil, BeingRestoredError(project)
		}
		if client.InConflict(held) || len(client.LiveValues(held)) == 0 {
			adviseConflict(s.App, held)
			return nil, exit.Silent(exit.Conflict)
		}
		if err := held.CheckSigned(); err != nil {
			return nil, err
		}

		all = append(all, held)
	}

	return all, nil
}

// editAll applies an edit to stored workloads. It refuses edits that would have no effect.
func editAll(host *client.Session, all []*client.Stored, done applyResult, change edit) (e edited, err error) {
	e.status, err = host.Status(false)
	if err != nil {
		return e, err
	}

	for i, held := range all {
		w := client.FindWorkload(e.status, held.Key)
		st := Step{Desired: Desired{Key: held.Key, IsEdit: true}, held: held, ApplyResult: done}
		st.Spec, st.Encoded, err = editStored(host, w, client.LiveValues(held)[0].Value, func(spec *workload.Spec) error {
			return change(i, spec, w)
		})
		if errors.Is(err, errNoChange) { // a write would start a rollout
			e.kept = append(e.kept, held.Key)
			continue
		}

		if slices.Contains(keysOfSteps(e.steps), held.Key) {
			err = errors.New("it is named twice")
		}
		if err != nil {
			return e, Rejected(client.NameOf(held.Key) + ": " + err.Error())
		}

		e.steps = append(e.steps, st)
	}

	wayBack := func(failed *api.WorkloadStatus) string { return rollbackAdvice(host, failed) }
	for _, st := range e.steps {
		w := client.FindWorkload(e.status, st.Key)
		if err := checkCanStart(e.status, w, st, e.steps, wayBack); err != nil {
			return e, Rejected(client.NameOf(st.Key) + ": " + err.Error())
		}
	}

	return e, nil
}

// editWorkloads changes stored specs. It writes nothing unless every edit succeeds.
func editWorkloads(ctx context.Context, a *client.App, names []string, wait WaitFlags, done applyResult, change edit) error {
	var steps []Step
	var kept []string
	apply := func(s *client.Session) error {
		all, err := readForEditing(s, names)
		if err != nil {
			return err
		}

		ask := func(host *client.Session) (edited, error) { return editAll(host, all, done, change) }
		e, err := client.AgreeOn(s, "the state of the workloads", ask, edited.conclusion)
		if err != nil {
			return err
		}

		steps, kept = e.steps, e.kept
		for _, key := range kept {
			reportWorkload(a, key, Unchanged)
		}
		warnOfUnfinishedUpdates(s, e.status, steps)

		if done == starting || done == restarting {
			steps = dependenciesFirst(steps)
			awaitDependencies(steps)
		}

		return applySteps(a, s, steps, false)
	}

	return a.With(func(s *client.Session) error {
		if err := s.Atomically(func() error { return apply(s) }); err != nil {
			return err
		}
		if err := confirmStops(ctx, s, steps); err != nil {
			return err
		}
		return wait.wait(ctx, a, s, append(keysOfSteps(steps), kept...))
	})
}

// stopConfirmation is how long a command waits for the hosts to begin a stop.
const stopConfirmation = 20 * time.Second

// confirmStops waits until the hosts have begun to stop the workloads that were scaled to 0. A host acts only on the latest
// spec, so it would skip the stop if the next command started the workload first.
func confirmStops(ctx context.Context, s *client.Session, steps []Step) error {
	pending := slices.DeleteFunc(slices.Clone(steps), func(st Step) bool { return st.Spec.Replicas > 0 })
	if len(pending) == 0 {
		return nil
	}

	err := s.Await(ctx, client.Within(stopConfirmation, func() (bool, error) {
		status, err := s.Status(false)
		if err != nil {
			return false, err
		}

		pending = slices.DeleteFunc(pending, func(st Step) bool { return !awaitsStop(client.FindWorkload(status, st.Key)) })
		return len(pending) == 0, nil
	}))
	if !errors.Is(err, client.ErrTimeout) {
		return err
	}

	for _, st := range pending {
		s.App.Talk("warning: %s is still running; its host has not begun to stop it yet", client.NameOf(st.Key))
	}
	return nil
}

// awaitsStop reports whether a workload without replicas has an instance that a reachable host keeps running. w may be nil.
func awaitsStop(w *api.WorkloadStatus) bool {
	if w == nil || w.Replicas > 0 {
		return false
	}

	running := []api.InstanceState{api.InstanceStarting, api.InstanceReady, api.InstanceUnready, api.InstanceDraining, api.InstanceBackoff}
	return slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool { return slices.Contains(running, i.State) })
}

// warnOfUnfinishedUpdates names the edits that `colloid start` cannot undo.
func warnOfUnfinishedUpdates(s *client.Session, status *api.Status, steps []Step) {
	for _, st := range steps {
		w := client.FindWorkload(status, st.Key)
		if st.Spec.Replicas == 0 && ServesPreviousRevision(w) {
			s.App.Talk("warning: the update of %s is unfinished, so only its new version can start again\n  To go back, %s.",
				client.NameOf(w.Key), rollbackAdvice(s, w))
		}
	}
}

// rollbackAdvice says how to return a workload's project to its last good release.
func rollbackAdvice(s *client.Session, w *api.WorkloadStatus) string {
	project := ProjectOf(w.Key, w.Project)
	h, err := FindHistory(s, project)
	if err != nil {
		return cmdline.RollbackAdvice(project, 0)
	}

	target, err := h.LastGood()
	if err != nil {
		return cmdline.RollbackAdvice(project, 0)
	}
	return cmdline.RollbackAdvice(project, target.Number)
}

// ServesPreviousRevision reports whether a workload, whose status may be nil, relies on a revision that it is leaving.
func ServesPreviousRevision(w *api.WorkloadStatus) bool {
	isPrevious := func(i api.InstanceInfo) bool { return i.State == api.InstanceReady && i.Digest != w.Digest }
	return w != nil && !w.Good && slices.ContainsFunc(w.Instances, isPrevious)
}

// checkCanStart returns an error if an edit would have no effect, because the instances that it asks for would wait
// for a dependency that needs an operator. steps holds all edits of the command, and w may be nil.
func checkCanStart(status *api.Status, w *api.WorkloadStatus, st Step, steps []Step, wayBack func(*api.WorkloadStatus) string) error {
	if w == nil || !needsFirstStart(w, st) {
		return nil
	}

	for _, d := range st.Spec.DependsOn {
		if edited := FindStep(steps, d.Name); d.Optional || (edited != nil && edited.Spec.Replicas > 0) {
			continue
		}

		i := slices.IndexFunc(status.Workloads, func(other api.WorkloadStatus) bool { return client.NameOf(other.Key) == d.Name })
		switch {
		case i < 0: // a deploy key does not see other projects
		case status.Workloads[i].Stopped:
			return fmt.Errorf("it would wait for %s, which is stopped\n  First run `%s`.",
				d.Name, cmdline.Format("colloid start %s", d.Name))
		case status.Workloads[i].State == api.WorkloadFailed:
			return fmt.Errorf("it would wait for %s, which has failed\n"+
				"  First run that again with `%s`, apply a version that works, or %s.",
				d.Name, cmdline.Format("colloid restart %s", d.Name), wayBack(&status.Workloads[i]))
		}
	}

	return nil
}

// needsFirstStart reports whether an edit asks for an instance of a revision that has none. Only that waits for
// dependencies.
func needsFirstStart(w *api.WorkloadStatus, st Step) bool {
	if st.Spec.Replicas == 0 || st.Spec.Schedule != "" {
		return false
	}

	digest := fmt.Sprintf("%016x", st.Spec.InstanceDigest())
	if digest != w.Digest {
		return true
	}

	hasStarted := slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool { return i.Digest == digest })
	return !hasStarted && int(st.Spec.Replicas) > w.Replicas
}

// editStored edits a spec in its stored form, and returns the result both decoded and encoded.
func editStored(s *client.Session, w *api.WorkloadStatus, stored []byte, edit func(*workload.Spec) error) (*workload.Spec, []byte, error) {
	applied, err := workload.Decode(stored)
	if err != nil {
		return nil, nil, err
	}

	spec, err := editRunning(s, w, applied, edit)
	if err != nil {
		return nil, nil, err
	}

	encoded, err := workload.Encode(spec)
	return spec, encoded, err
}

// editRunning returns the edited spec of a workload, whose status may be nil. Any write starts a new rollout, so the
// edit must not bring back a version that has failed.
func editRunning(s *client.Session, w *api.WorkloadStatus, applied *workload.Spec, edit func(*workload.Spec) error) (*workload.Spec, error) {
	spec, replicas := applied, applied.Replicas
	if w != nil && w.Desired != "" { // rolled back
		good, encoded, err := StoredSpec(s, RolloutKey(w.Key, "good"))
		if err != nil {
			return nil, err
		}
		if good == nil {
			return nil, errors.New("its last good version is not known here\n  Apply a version that works.")
		}
		if err := s.CheckWasSigned(w.Key, encoded, nil); err != nil {
			return nil, err
		}

		spec = good
		if !spec.EveryCell && !applied.EveryCell {
			spec.Replicas = replicas
		}
		if applied.StoppedReplicas > 0 {
			spec.Replicas = 0
			spec.EveryCell = false
		}

		spec.StoppedReplicas = applied.StoppedReplicas
		spec.StoppedEveryCell = applied.StoppedEveryCell
		spec.LastCells = applied.LastCells
	}

	if err := edit(spec); err != nil {
		return nil, err
	}
	if w != nil && w.State == api.WorkloadStalled && spec.Replicas >= replicas {
		return nil, errors.New("its update has stalled, and new instances would run the version that failed; " +
			"first apply a version that works, or " + rollbackAdvice(s, w))
	}

	if spec.Replicas == 0 {
		noteLastCells(spec, w)
	}

	// Cells keep the result of a finished workload while it is stopped, but its status then no longer shows that.
	if spec.Replicas == 0 && runsAgainOnStart(spec, w) {
		spec.Generation++
	}

	return spec, nil
}

func keysOfSteps(steps []Step) (keys []string) {
	for _, st := range steps {
		keys = append(keys, st.Key)
	}
	return keys
}
