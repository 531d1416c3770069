package workloads

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// applyResult is the effect that applying a workload has on its key.
type applyResult string

const (
	created    applyResult = "created"
	updated    applyResult = "updated"
	unchanged  applyResult = "unchanged"
	retried    applyResult = "retried" // unchanged, but its update or its run had failed
	starting   applyResult = "starting"
	restarting applyResult = "restarting"
	conflicted applyResult = "conflict"
)

// step compares one workload in a file with its value in the cluster.
type step struct {
	desired
	applyResult applyResult
	held        *client.Stored
	replaced    *client.Stored // of desired.replaces, or nil
	changes     []string       // readable diff from current to desired
}

// plan compares the desired workloads with the cluster. It writes nothing.
func plan(s *client.Session, all []desired) ([]step, error) {
	steps := make([]step, 0, len(all))
	existing, err := s.WorkloadKeys()
	if err != nil {
		return nil, err
	}

	for _, d := range all {
		// The kind is a part of the key, so writing the new key would leave two workloads with one name.
		other := slices.IndexFunc(existing, func(key string) bool { return client.NameOf(key) == client.NameOf(d.key) })
		if other >= 0 && !slices.Contains(existing, d.key) && existing[other] != d.replaces {
			return nil, exit.Errorf(exit.Failed, "%s: %s has the same name, and a workload cannot change its kind: "+
				"run `colloid delete %[2]s` first; nothing was written", d.key, existing[other])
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

func planStep(s *client.Session, d desired) (step, error) {
	if err := d.digestEnvironment(s); err != nil {
		return step{}, err
	}

	held, err := s.Get(d.key)
	if err != nil {
		return step{}, err
	}

	var replaced *client.Stored
	if d.replaces != "" {
		replaced, err = s.Get(d.replaces)
		if err != nil {
			return step{}, err
		}
	}

	// A file does not describe everything that commands have stored in a spec. Without those parts, an unchanged file
	// would differ from the cluster, and applying it would restart the workload.
	if err := cmp.Or(d.keepGeneration(held), d.keepStopped(held), d.keepFiles(cmp.Or(replaced, held))); err != nil {
		return step{}, rejected(client.NameOf(d.key) + ": " + err.Error())
	}

	d.keepOutdatedWrites(held)
	previous := cmp.Or(replaced, held)
	if slices.ContainsFunc(client.LiveValues(previous), func(v api.EntryValue) bool { return !bytes.Equal(v.Value, d.encoded) }) {
		// Applying the file again is the remedy if a host has lost the secrets, so a disagreement only shortens the diff.
		if err := s.Reveal(previous); err != nil && !errors.Is(err, client.ErrDisagreement) {
			return step{}, err
		}
	}

	st := compare(d, previous)
	st.held = held
	st.replaced = replaced
	return st, nil
}

// markRetries has the unchanged workloads written again whose rollout has failed, and the jobs that have failed.
func markRetries(s *client.Session, steps []step) error {
	if !slices.ContainsFunc(steps, func(st step) bool { return st.applyResult == unchanged }) {
		return nil
	}

	// A retry is signed, and runs a job again, so one host's word is not enough.
	failed, err := client.Agree(s, "the failed workloads", func(host *client.Session) ([]string, error) { return findFailed(host, steps) })
	if err != nil {
		return err
	}

	for i := range steps {
		st := &steps[i]
		if !slices.Contains(failed, st.key) {
			continue
		}

		st.applyResult = retried

		// Cells remember the result of a job's revision, so only a new one runs.
		if st.spec.Job && st.spec.Schedule == "" {
			st.spec.Generation++
			st.encoded, err = workload.Encode(st.spec)
		}
		if err != nil {
			return err
		}
	}

	awaitDependencies(steps)
	return nil
}

// findFailed returns the keys of the unchanged steps that markRetries marks.
func findFailed(s *client.Session, steps []step) (keys []string, err error) {
	status, err := s.Status(false)
	if err != nil {
		return nil, err
	}

	for _, st := range steps {
		w := client.FindWorkload(status, st.key)
		switch {
		case st.applyResult != unchanged || w == nil:
		case w.State == api.WorkloadFailed && st.spec.Job && st.spec.Schedule == "":
			// A scheduled job needs no retry, since it has a next run.
			keys = append(keys, st.key)
		case w.State == api.WorkloadHeld || w.State == api.WorkloadStalled:
			// Cells do not try a revision again while its rollout has a recorded failure.
			failure, err := s.Get(rolloutKey(st.key, "verdict"))
			if err != nil {
				return nil, err
			}
			if len(client.LiveValues(failure)) > 0 {
				keys = append(keys, st.key)
			}
		}
	}

	return keys, nil
}

// validate asks the daemon whether it would accept each change, so that a rejected one leaves nothing half-applied.
// The daemon checks each against the current state, not against the other steps. It is therefore not asked about the
// routes that the steps take over from the workloads in removed.
func validate(s *client.Session, steps []step, removed []string) error {
	if err := checkRoutes(steps); err != nil {
		return err
	}

	released, err := routeOwners(s, removed)
	if err != nil {
		return err
	}

	for _, st := range steps {
		if st.applyResult == unchanged {
			continue
		}
		if err := checkUpdate(st); err != nil {
			return rejected(fmt.Sprintf("%s: %v", client.NameOf(st.key), err))
		}
		if err := s.Check(client.NameOf(st.key), func(host *client.Session) error { return checkKindChange(host, st) }); err != nil {
			return err
		}

		value, err := st.encodeWithout(released)
		if err != nil {
			return rejected(fmt.Sprintf("%s cannot take over a route: %v; delete the service that has it first", client.NameOf(st.key), err))
		}
		if err := s.Validate(st.key, value); err != nil {
			return s.Explain(st.key, err)
		}
	}

	return s.Check("the virtual IP addresses", func(host *client.Session) error { return checkVIPs(host, steps) })
}

// keepGeneration carries over the effects of `colloid restart` and of a restore, so that applying the same file restarts nothing.
// A deleted job gets a generation from its tombstone, because cells may still hold its previous result.
func (d *desired) keepGeneration(held *client.Stored) (err error) {
	if d.spec.Job && len(held.Entries) > 0 && len(client.LiveValues(held)) == 0 {
		d.spec.Generation = uint8(1 + held.Entries[0].Sequence%255)
		d.encoded, err = workload.Encode(d.spec)
	}

	for _, v := range client.LiveValues(held) {
		if old, invalid := workload.Decode(v.Value); invalid == nil && (old.Generation != 0 || old.RestoreID != 0) {
			d.spec.Generation = old.Generation
			d.spec.RestoreID = max(d.spec.RestoreID, old.RestoreID)
			d.encoded, err = workload.Encode(d.spec)
		}
	}

	return err
}

// keepStopped carries over the effect of `colloid stop` to a workload that still has no replicas, so that `colloid start`
// works after the text of a stopped workload was edited.
func (d *desired) keepStopped(held *client.Stored) error {
	live := client.LiveValues(held)
	if d.spec.Replicas > 0 || len(live) != 1 {
		return nil
	}

	old, invalid := workload.Decode(live[0].Value)
	if invalid != nil || old.StoppedReplicas == 0 {
		return nil
	}

	d.spec.StoppedReplicas = old.StoppedReplicas
	d.spec.StoppedEveryCell = old.StoppedEveryCell
	var err error
	d.encoded, err = workload.Encode(d.spec)
	return err
}

func compare(d desired, held *client.Stored) step {
	st := step{desired: d, held: held}
	live := client.LiveValues(held)
	spec, _ := workload.Join(d.spec, d.launch) // validated before it was split
	switch {
	case client.InConflict(held):
		// Choosing among concurrent values would silently discard someone's edit.
		st.applyResult = conflicted
	case len(live) == 0:
		st.applyResult = created
		st.changes = workload.Diff(nil, spec)
	case bytes.Equal(live[0].Value, d.encoded):
		st.applyResult = unchanged
	default:
		st.applyResult = updated
		if old, err := client.FullSpec(live[0]); err == nil {
			st.changes = append(workload.Diff(old, spec), droppedSecrets(old, live[0].Sealed, d)...)
		} else {
			st.changes = []string{"replaces an invalid specification"}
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

	a.Talk("colloid: choose one with `colloid resolve %s --seen %s --take N`, or write another with --from-file FILE",
		client.NameOf(entries.Key), entries.Digest)
}
