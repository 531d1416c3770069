package workloads

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// applyResult is the effect that applying a workload has on its key.
type applyResult string

// The results, as apply prints them.
const (
	Created    applyResult = "created"
	Updated    applyResult = "updated"
	Unchanged  applyResult = "unchanged"
	retried    applyResult = "retried" // unchanged, but its update or its run had failed
	starting   applyResult = "starting"
	restarting applyResult = "restarting"
	conflicted applyResult = "conflict"
)

// Step compares one workload in a file with its value in the cluster.
type Step struct {
	Desired
	ApplyResult applyResult
	held        *client.Stored
	replaced    *client.Stored // of desired.replaces, or nil
	Changes     []string       // readable diff from current to desired
}

// Plan compares the desired workloads with the cluster. It writes nothing.
func Plan(s *client.Session, all []Desired) ([]Step, error) {
	steps := make([]Step, 0, len(all))
	existing, err := s.WorkloadKeys()
	if err != nil {
		return nil, err
	}

	if err := noteHostCells(s, all); err != nil {
		return nil, err
	}

	for _, d := range all {
		// The kind is a part of the key, so writing the new key would leave two workloads with one name.
		other := slices.IndexFunc(existing, func(key string) bool { return client.NameOf(key) == client.NameOf(d.Key) })
		if other >= 0 && !slices.Contains(existing, d.Key) && existing[other] != d.Replaces {
			return nil, exit.Errorf(exit.Failed, "%s: %s has the same name, and a workload cannot change its kind; "+
				"nothing was written\n"+
				"  Run `%s` first.", d.Key, existing[other], cmdline.Format("colloid delete %s", existing[other]))
		}

		st, err := planStep(s, d)
		if err != nil {
			return nil, err
		}
		steps = append(steps, st)
	}

	steps = dependenciesFirst(steps)
	awaitDependencies(steps)

	return steps, nil
}

func planStep(s *client.Session, d Desired) (Step, error) {
	if err := d.digestEnvironment(s); err != nil {
		return Step{}, err
	}

	held, err := s.Get(d.Key)
	if err != nil {
		return Step{}, err
	}

	var replaced *client.Stored
	if d.Replaces != "" {
		replaced, err = s.Get(d.Replaces)
		if err != nil {
			return Step{}, err
		}
	}

	// A file does not describe everything that commands have stored in a spec. Without those parts, an unchanged file
	// would differ from the cluster, and applying it would restart the workload.
	if err := cmp.Or(d.keepGeneration(held), d.keepStopped(held), d.keepFiles(cmp.Or(replaced, held))); err != nil {
		return Step{}, Rejected(client.NameOf(d.Key) + ": " + err.Error())
	}

	d.keepOutdatedWrites(held)
	previous := cmp.Or(replaced, held)
	if slices.ContainsFunc(client.LiveValues(previous), func(v api.EntryValue) bool { return !bytes.Equal(v.Value, d.Encoded) }) {
		// Applying the file again is the remedy if a host has lost the secrets, so a disagreement only shortens the diff.
		if err := s.Reveal(previous); err != nil && !errors.Is(err, client.ErrDisagreement) {
			return Step{}, err
		}
	}

	st := compare(d, previous)
	st.held = held
	st.replaced = replaced
	return st, nil
}

// markRetries has the unchanged workloads written again whose rollout has failed, and the jobs that have failed.
func markRetries(s *client.Session, steps []Step) error {
	if !slices.ContainsFunc(steps, func(st Step) bool { return st.ApplyResult == Unchanged }) {
		return nil
	}

	// A retry is signed, and runs a job again, so one host's word is not enough.
	failed, err := client.Agree(s, "the failed workloads", func(host *client.Session) ([]string, error) { return findFailed(host, steps) })
	if err != nil {
		return err
	}

	for i := range steps {
		st := &steps[i]
		if !slices.Contains(failed, st.Key) {
			continue
		}

		st.ApplyResult = retried

		// Cells remember the result of a job's revision, so only a new one runs.
		if st.Spec.Job && st.Spec.Schedule == "" {
			st.Spec.Generation++
			st.Encoded, err = workload.Encode(st.Spec)
		}
		if err != nil {
			return err
		}
	}

	awaitDependencies(steps)
	return nil
}

// findFailed returns the keys of the unchanged steps that markRetries marks.
func findFailed(s *client.Session, steps []Step) (keys []string, err error) {
	status, err := s.Status(false)
	if err != nil {
		return nil, err
	}

	for _, st := range steps {
		w := client.FindWorkload(status, st.Key)
		switch {
		case st.ApplyResult != Unchanged || w == nil:
		case w.State == api.WorkloadFailed && st.Spec.Job && st.Spec.Schedule == "":
			// A scheduled job needs no retry, since it has a next run.
			keys = append(keys, st.Key)
		case w.State == api.WorkloadHeld || w.State == api.WorkloadStalled:
			// Cells do not try a revision again while its rollout has a recorded failure.
			failure, err := s.Get(RolloutKey(st.Key, "verdict"))
			if err != nil {
				return nil, err
			}
			if len(client.LiveValues(failure)) > 0 {
				keys = append(keys, st.Key)
			}
		}
	}

	return keys, nil
}

// Validate asks the daemon whether it would accept each change, so that a rejected one leaves nothing half-applied.
// The daemon checks each against the current state, not against the other steps. It is therefore not asked about the
// routes that the steps take over from the workloads in removed.
func Validate(s *client.Session, steps []Step, removed []string) error {
	if err := checkRoutes(steps); err != nil {
		return err
	}

	released, err := routeOwners(s, removed)
	if err != nil {
		return err
	}

	for _, st := range steps {
		if st.ApplyResult == Unchanged {
			continue
		}
		if err := checkUpdate(st); err != nil {
			return Rejected(fmt.Sprintf("%s: %v", client.NameOf(st.Key), err))
		}
		if err := s.Check(client.NameOf(st.Key), func(host *client.Session) error { return checkKindChange(host, st) }); err != nil {
			return err
		}

		value, err := st.encodeWithout(released)
		if err != nil {
			return Rejected(fmt.Sprintf("%s cannot take over a route: %v\n"+
				"  First delete the service that has the route.", client.NameOf(st.Key), err))
		}
		if err := s.Validate(st.Key, value); err != nil {
			return s.Explain(st.Key, err)
		}
	}

	return s.Check("the virtual IP addresses", func(host *client.Session) error { return checkVIPs(host, steps) })
}

// keepGeneration carries over the effects of `colloid restart` and of a restore, so that applying the same file restarts nothing.
// A deleted job gets a generation from its tombstone, because cells may still hold its previous result.
func (d *Desired) keepGeneration(held *client.Stored) (err error) {
	if d.Spec.Job && len(held.Entries) > 0 && len(client.LiveValues(held)) == 0 {
		d.Spec.Generation = uint8(1 + held.Entries[0].Sequence%255)
		d.Encoded, err = workload.Encode(d.Spec)
	}

	for _, v := range client.LiveValues(held) {
		if old, invalid := workload.Decode(v.Value); invalid == nil && (old.Generation != 0 || old.RestoreID != 0) {
			d.Spec.Generation = old.Generation
			d.Spec.RestoreID = max(d.Spec.RestoreID, old.RestoreID)
			d.Encoded, err = workload.Encode(d.Spec)
		}
	}

	return err
}

// keepStopped carries over the effect of `colloid stop` to a workload that still has no replicas, so that `colloid start`
// works after the text of a stopped workload was edited.
func (d *Desired) keepStopped(held *client.Stored) error {
	live := client.LiveValues(held)
	if d.Spec.Replicas > 0 || len(live) != 1 {
		return nil
	}

	old, invalid := workload.Decode(live[0].Value)
	if invalid != nil || old.StoppedReplicas == 0 {
		return nil
	}

	d.Spec.StoppedReplicas = old.StoppedReplicas
	d.Spec.StoppedEveryCell = old.StoppedEveryCell
	var err error
	d.Encoded, err = workload.Encode(d.Spec)
	return err
}

func compare(d Desired, held *client.Stored) Step {
	st := Step{Desired: d, held: held}
	live := client.LiveValues(held)
	spec, _ := workload.Join(d.Spec, d.Launch) // validated before it was split
	switch {
	case client.InConflict(held):
		// Choosing among concurrent values would silently discard someone's edit.
		st.ApplyResult = conflicted
	case len(live) == 0:
		st.ApplyResult = Created
		st.Changes = workload.Diff(nil, spec)
	case bytes.Equal(live[0].Value, d.Encoded):
		st.ApplyResult = Unchanged
	default:
		st.ApplyResult = Updated
		if old, err := client.FullSpec(live[0]); err == nil {
			st.Changes = append(workload.Diff(old, spec), droppedSecrets(old, live[0].Sealed, d)...)
		} else {
			st.Changes = []string{"replaces an invalid specification"}
		}
	}

	return st
}

// adviseConflict prints a key's conflicting values, if any, and how to resolve them on standard error.
func adviseConflict(a *client.App, entries *client.Stored) {
	if !client.InConflict(entries) {
		return
	}

	a.Talk("colloid: %s has %d concurrent values; updates wait until you choose one:", client.NameOf(entries.Key), len(entries.Entries))
	texts := client.DescribeValues(entries.Key, entries.Entries)
	for i, v := range entries.Entries {
		a.Talk("  %d  %s  (written by cell %s, sequence %d)", i+1, texts[i], v.Actor, v.Sequence)
	}

	a.Talk("colloid: choose one with `%s`, or write another with --from-file FILE",
		cmdline.Format("colloid resolve %s --seen %s --take N", client.NameOf(entries.Key), entries.Digest))
}
