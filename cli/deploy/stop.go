package deploy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/plan"
	"colloid.net/ipc/api"
)

// exitMargin is how long a stop may take besides the grace period that a workload sets.
const exitMargin = 30 * time.Second

// StopDependants stops the workloads that must exit before others of the keys, and returns the keys of the rest. It goes on
// after a conflict, and then returns those keys with [ErrConflict].
func StopDependants(ctx context.Context, s *client.Session, action plan.Action, keys []string) (rest []string, conflict error) {
	registers, err := s.Read(keys...)
	if err != nil {
		return nil, err
	}

	specs := registers.Specs()
	groups := plan.StopOrder(specs, keys)
	for ; len(groups) > 1; groups = groups[1:] {
		_, err := Commit(ctx, s, plan.Goal{Edits: plan.Edits(action, groups[0])}, Flags{})
		if errors.Is(err, ErrConflict) {
			conflict = err
		} else if err != nil {
			return nil, err
		}

		start := time.Now()
		for _, key := range groups[0] {
			if specs[key] == nil || client.InConflict(registers.Get(key)) {
				continue
			}

			deadline := start.Add(exitMargin + s.App.Grace.Or(time.Duration(specs[key].StopGraceSeconds)*time.Second))
			if err := awaitExit(ctx, s, key, deadline); err != nil {
				return nil, err
			}
		}
	}

	return slices.Concat(groups...), conflict
}

// awaitExit waits until a workload has no instances on live cells. It gives up at the deadline.
func awaitExit(ctx context.Context, s *client.Session, key string, deadline time.Time) error {
	err := s.Await(ctx, client.Within(time.Until(deadline), func() (bool, error) {
		w, err := WorkloadStatus(s, key)
		if err != nil {
			return false, fmt.Errorf("wait for %s to exit: %w", client.NameOf(key), err)
		}

		isReachable := func(i api.InstanceInfo) bool { return i.State != api.InstanceUnreachable }
		return !slices.ContainsFunc(w.Instances, isReachable), nil
	}))
	if !errors.Is(err, client.ErrTimeout) {
		return err
	}

	s.App.Talk("warning: %s has not exited yet; stopping its dependencies anyway", client.NameOf(key))
	return nil
}

// stopConfirmation is how long a command waits for the hosts to begin a stop.
const stopConfirmation = 20 * time.Second

// confirmStops waits until the hosts have begun to stop the workloads that were scaled to 0. A host acts only on the latest
// spec, so it would skip the stop if the next command started the workload first.
func confirmStops(ctx context.Context, s *client.Session, steps []*plan.Step) error {
	pending := slices.DeleteFunc(slices.Clone(steps), func(st *plan.Step) bool { return st.Spec.Replicas > 0 || !st.Result.IsWrite() })
	if len(pending) == 0 {
		return nil
	}

	err := s.Await(ctx, client.Within(stopConfirmation, func() (bool, error) {
		status, err := s.Status()
		if err != nil {
			return false, err
		}

		pending = slices.DeleteFunc(pending, func(st *plan.Step) bool { return !awaitsStop(client.FindWorkload(status, st.Key)) })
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
