package deploy

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/plan"
	"colloid.net/cli/verify"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// reportTimeout is how long a plan waits for hosts that have just started, joined or changed their policy.
const reportTimeout = 10 * time.Second

// Change is a plan on which two hosts agree, with the state that it was made from.
type Change struct {
	*plan.Plan
	// Status is one host's word. No signature or deletion may depend on it.
	Status *api.Status

	goal      plan.Goal
	session   *client.Session
	registers *client.Registers
}

// Propose returns the plan for a goal, even if a finding refuses it. It sets the digests of the goal's environments.
func Propose(s *client.Session, goal plan.Goal) (*Change, error) {
	goal.Accepted, goal.Grace = s.App.Accepted, s.App.Grace
	for _, d := range goal.Workloads {
		if err := digestEnvironment(s, d); err != nil {
			return nil, err
		}
	}

	var c *Change
	deadline := time.Now().Add(reportTimeout)
	err := client.Poll(context.Background(), 250*time.Millisecond, func() (_ bool, err error) {
		c, err = agreeOnPlan(s, goal)
		return err != nil || !c.IsProvisional || time.Now().After(deadline), err
	})
	return c, err
}

// Part returns a change with only the steps and the fills of one project. It shares those, and keeps all findings.
func (c *Change) Part(project string) *Change {
	part, own := *c, *c.Plan
	part.Plan = &own
	own.Steps = slices.DeleteFunc(slices.Clone(c.Steps), func(st *plan.Step) bool { return st.Spec.Project != project })

	keys := keysOfSteps(own.Steps)
	own.Fills = slices.DeleteFunc(slices.Clone(c.Fills), func(f *plan.Fill) bool { return !slices.Contains(keys, f.Workloads[0]) })
	return &part
}

// agreeOnPlan plans on the view of each host. The views have the same workloads: the newest whose signatures have been verified,
// so that no host can hide or replay one. Everything else is a host's own word, and counts only if another host's word leads to
// the same plan.
func agreeOnPlan(s *client.Session, goal plan.Goal) (*Change, error) {
	registers, err := readRegisters(s, goal)
	if err != nil {
		return nil, err
	}

	signed := plan.View{Workloads: map[string]plan.Stored{}, Operator: registers.Operator()}
	for _, st := range registers.All() {
		signed.Workloads[st.Key] = plan.Stored{Entries: st.Entries, Digest: st.Digest, Specs: client.SpecsIn(st), IsUnsigned: st.IsUnsigned}
	}

	ask := func(host *client.Session) (*Change, error) {
		c := &Change{goal: goal, session: s, registers: registers}
		view, err := c.viewOf(host, signed)
		if err != nil {
			return nil, err
		}

		c.Plan = plan.Make(view, goal)
		c.Status = view.Status
		return c, nil
	}
	return client.AgreeOn(s, "the state of the workloads", ask, (*Change).Conclusion)
}

// readRegisters returns the workloads that can affect the plan for a goal.
func readRegisters(s *client.Session, goal plan.Goal) (*client.Registers, error) {
	if len(goal.Workloads) == 0 && goal.Resolves == "" {
		return s.Read(goal.Keys()...)
	}

	registers, err := s.ReadAll(goal.Keys()...)
	if err != nil {
		return nil, err
	}

	for _, d := range goal.Workloads {
		hasOtherEnvironment := func(old *workload.Spec) bool { return old.EnvironmentDigest != d.Spec.EnvironmentDigest }
		for _, kind := range client.WorkloadKinds {
			stored := registers.Get(workload.Key(kind, d.Name()))
			if !slices.ContainsFunc(client.SpecsIn(stored), hasOtherEnvironment) {
				continue
			}

			// Applying the file again is the remedy if a host has lost the secrets, so a disagreement only shortens the diff.
			if err := s.Reveal(stored); err != nil && !errors.Is(err, verify.ErrDisagreement) {
				return nil, err
			}
		}
	}
	return registers, nil
}

// viewOf completes a view with the word of one host.
func (c *Change) viewOf(host *client.Session, view plan.View) (_ *plan.View, err error) {
	view.Status, err = host.Status()
	if onlyDeletes := len(c.goal.Workloads)+len(c.goal.Edits) == 0; onlyDeletes {
		// That depends on no status, so no host can block it by withholding one.
		view.Status = cmp.Or(view.Status, new(api.Status))
		return &view, nil
	}
	if err != nil {
		return nil, err
	}

	view.Rollouts = map[string]plan.Rollout{}
	isEdited := map[string]bool{} // by project
	for _, key := range c.goal.Keys() {
		w := client.FindWorkload(view.Status, key)
		if w == nil {
			continue
		}

		isEdited[ProjectOf(key, w.Project)] = len(c.goal.Edits) > 0
		view.Rollouts[key], err = readRollout(host, c.registers, w)
		if err != nil {
			return nil, err
		}
	}

	view.GoodReleases = map[string]uint32{}
	for _, w := range view.Status.Workloads {
		project := ProjectOf(w.Key, w.Project)
		isInTrouble := w.State == api.WorkloadStalled || w.State == api.WorkloadFailed || plan.ServesPreviousRevision(&w)
		if _, isKnown := view.GoodReleases[project]; isEdited[project] && isInTrouble && !isKnown {
			view.GoodReleases[project] = lastGoodRelease(host, view.Status, project)
		}
	}
	return &view, nil
}

// readRollout asks a host about an update if the status shows that it has gone wrong.
func readRollout(host *client.Session, registers *client.Registers, w *api.WorkloadStatus) (r plan.Rollout, err error) {
	if w.State == api.WorkloadHeld || w.State == api.WorkloadStalled {
		verdict, err := host.Get(rolloutKey(w.Key, "verdict"))
		if err != nil {
			return r, err
		}
		r.HasFailed = len(client.LiveValues(verdict)) > 0
	}

	if isRolledBack := w.Desired != ""; isRolledBack {
		r.Good, err = GoodRevision(host, registers, w.Key)
	}
	return r, err
}

// GoodRevision returns the last revision of a workload that has proved healthy. Any member can forge that record, so the
// result is nil unless an operator has signed the revision.
func GoodRevision(s *client.Session, registers *client.Registers, key string) (*workload.Spec, error) {
	good, encoded, err := storedSpec(s, rolloutKey(key, "good"))
	if good == nil || registers.CheckWasSigned(key, encoded, nil) != nil {
		return nil, err
	}
	return good, nil
}

// lastGoodRelease returns the number of the release to which a rollback would return, or 0 if that is unknown.
func lastGoodRelease(s *client.Session, status *api.Status, project string) uint32 {
	h, err := ReadHistory(s, status, project)
	if err != nil {
		return 0
	}

	target, err := h.LastGood()
	if err != nil {
		return 0
	}
	return target.Number
}
