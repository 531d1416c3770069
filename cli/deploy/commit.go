package deploy

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
)

// ErrConflict means that some workloads were left alone because of concurrent changes. The operator has been told which.
var ErrConflict = exit.Silent(exit.Conflict)

// Commit plans a goal, writes it without recording a release, and waits as the flags say.
func Commit(ctx context.Context, s *client.Session, goal plan.Goal, flags Flags) (*Change, error) {
	return CommitIf(ctx, s, goal, flags, func(*Change) error { return nil })
}

// CommitIf is like Commit, but first lets admit refuse the plan.
func CommitIf(ctx context.Context, s *client.Session, goal plan.Goal, flags Flags, admit func(*Change) error) (c *Change, err error) {
	err = s.Atomically(func() error {
		c, err = Prepare(s, goal)
		if err != nil {
			return err
		}
		if err := admit(c); err != nil {
			return err
		}
		if err := c.Review(flags); err != nil {
			return err
		}
		return c.write()
	})
	if err != nil {
		return nil, err
	}

	if err := confirmStops(ctx, s, c.Steps); err != nil {
		return nil, err
	}
	return c, flags.Wait.For(ctx, s, keysOfSteps(c.Steps))
}

// write makes and reports the changes of the plan. A conflict skips only its own workload, but ends the work after that stage:
// a service is not deleted unless all that may replace it have been written.
func (c *Change) write() error {
	if err := c.StoreEnvironments(); err != nil {
		return err
	}

	w := &writer{Change: c}
	defer w.close()

	stages := []func() error{
		func() error { return w.deleteWhere(func(d plan.Deletion) bool { return d.HasSuccessor }) },
		w.writeSteps,
		func() error { return w.deleteWhere(func(d plan.Deletion) bool { return !d.HasSuccessor }) },
	}
	for _, stage := range stages {
		if err := stage(); err != nil {
			return err
		}
		if w.hasConflict {
			return ErrConflict
		}
	}
	return nil
}

// writer is one call of Change.write.
type writer struct {
	*Change
	out         *client.WorkloadWriter // nil before the first write, because a plan without any needs no key
	hasConflict bool
}

func (w *writer) close() {
	if w.out != nil {
		w.out.Close()
	}
}

func (w *writer) deleteWhere(isDue func(plan.Deletion) bool) error {
	for _, d := range w.Deletions {
		if !isDue(d) {
			continue
		}

		result, err := w.put(d.Key, client.Change{}, d.Result)
		if err != nil {
			return err
		}
		report(w.session, d.Key, result)
	}
	return nil
}

func (w *writer) writeSteps() (err error) {
	for _, st := range w.Steps {
		result := st.Result
		if st.Replaces != "" {
			result, err = w.put(st.Replaces, client.Change{}, result)
			if err != nil {
				return err
			}
		}

		result, err = w.put(st.Key, client.Change{Value: st.Encoded, IsOriginal: st.Origin != plan.FromCluster}, result)
		if err != nil {
			return err
		}
		report(w.session, st.Key, result)
	}
	return nil
}

// put makes one change if its planned result needs that, and returns the actual result.
func (w *writer) put(key string, change client.Change, planned plan.Result) (_ plan.Result, err error) {
	change.Basis = w.registers.Get(key)
	change.Force = w.goal.Force && w.goal.Resolves == "" // a choice between values never replaces one that was not shown

	if planned == plan.Conflict {
		w.hasConflict = true
		AdviseOnConflict(w.session, change.Basis)
	}
	if !planned.IsWrite() {
		return planned, nil
	}

	if w.out == nil {
		w.out, err = client.NewWorkloadWriter(w.registers)
		if err != nil {
			return "", err
		}
	}

	err = w.out.Write(change)
	if changed, hasChanged := errors.AsType[*client.ChangedError](err); hasChanged {
		return w.lostRace(key, change, changed.Now), nil
	}
	return planned, w.session.Explain(key, err)
}

// lostRace handles a key that has changed between the read and the write. An identical value is not a conflict.
func (w *writer) lostRace(key string, change client.Change, now *client.Stored) plan.Result {
	if len(now.Entries) == 1 && !now.Entries[0].Deleted && bytes.Equal(now.Entries[0].Value, change.Value) {
		return plan.Unchanged
	}

	remedy := "Review it with `colloid get`, and repeat the command."
	if change.IsOriginal {
		remedy = "Review the changes with --dry-run, and then apply again."
	}

	w.hasConflict = true
	w.session.App.Talk("colloid: %s was modified concurrently\n  %s", client.NameOf(key), remedy)
	AdviseOnConflict(w.session, now)
	return plan.Conflict
}

// report prints and records a workload's result, once that is true.
func report(s *client.Session, key string, result plan.Result) {
	s.AfterCommit(func() {
		s.App.Data("%s %s", client.NameOf(key), result)
		s.App.Result.Add(client.KindWorkload, client.NameOf(key), string(result))
	})
}

// NoteKeptVolumes says that the deleted workloads have left their volumes. It is silent about those that have passed to a
// successor, because the operator must not be told how to delete them.
func (c *Change) NoteKeptVolumes() {
	var gone []string
	for _, d := range c.Deletions {
		if !d.HasSuccessor && !c.goal.DeletesData {
			gone = append(gone, d.Key)
		}
	}
	volumes.NoteKeptVolumes(c.session.App, c.Status, gone)
}

// DeleteStrays deletes the workloads that [client.FindStrays] has found. No verified view has them, so there is nothing to plan.
func DeleteStrays(s *client.Session, keys []string) error {
	for _, key := range keys {
		if err := client.DeleteStray(s, key); err != nil {
			return err
		}
		report(s, key, plan.Deleted)
	}
	return nil
}

// WriteRestoreStep sets workloads to specs in the order of their keys, and deletes those whose spec is nil. It fails if one has
// changed since the registers were read.
//
// No guard runs, because a refusal would leave the project stopped. [Prepare] has judged the restore before its first step.
func WriteRestoreStep(s *client.Session, registers *client.Registers, specs map[string]*workload.Spec) error {
	if len(specs) == 0 {
		return nil
	}

	return s.Atomically(func() error {
		out, err := client.NewWorkloadWriter(registers)
		if err != nil {
			return err
		}
		defer out.Close()

		for _, key := range slices.Sorted(maps.Keys(specs)) {
			if err := writeHeld(out, registers.Get(key), specs[key]); err != nil {
				return s.Explain(key, err)
			}
		}
		return nil
	})
}

func writeHeld(out *client.WorkloadWriter, basis *client.Stored, spec *workload.Spec) (err error) {
	change := client.Change{Basis: basis, IsOriginal: true, Force: spec == nil && client.InConflict(basis)}
	if spec != nil {
		change.Value, err = workload.Encode(spec)
		if err != nil {
			return exit.Wrap(client.NameOf(basis.Key), err)
		}
	}

	err = out.Write(change)
	if errors.As(err, new(*client.ChangedError)) {
		return exit.Errorf(exit.Conflict, "%w", err)
	}
	return err
}

func keysOfSteps(steps []*plan.Step) (keys []string) {
	for _, st := range steps {
		keys = append(keys, st.Key)
	}
	return keys
}
