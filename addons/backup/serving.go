package backup

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/routing"
	"colloid.net/ipc/api"
)

// useServing replaces a revision that has not taken over by the last good one, at the present scale.
func (d *definition) useServing(client *api.Client, status *api.Status) error {
	at := slices.IndexFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.Key == d.Key })
	if at < 0 || d.Problem != "" {
		return nil
	}

	w := &status.Workloads[at]
	d.status = w
	d.Unsatisfied = w.State == api.WorkloadUnsatisfied
	if d.spec.Job {
		return d.useCompleted(client, w)
	}

	good, err := readLastGood(client, d.Key)
	isDown := d.spec.Replicas > 0 && w.Ready == 0 && w.State != api.WorkloadEnded
	d.hasNeverServed = good == nil && isDown
	if err != nil || good == nil || !isServing(w, good, d.spec) {
		return err
	}

	original, _ := workload.Encode(good) // it has just been decoded
	good.Replicas = d.spec.Replicas
	good.EveryCell = d.spec.EveryCell
	good.Stop = d.spec.Stop
	return d.replaceSpec(client, good, original)
}

// keepGuards gives an earlier revision the guards under which it serves now. Afterwards it may match no release.
func (d *definition) keepGuards() error {
	if d.Problem != "" || workload.SameRevision(d.spec, d.applied) {
		return nil
	}

	spec := routing.WithGuardsOf(d.spec, d.applied)
	encoded, err := workload.Encode(spec)
	if err != nil {
		return fmt.Errorf("encode the serving revision: %w", err)
	}

	d.spec = spec
	d.Spec = encoded
	return nil
}

// isServing reports whether the last good revision serves in place of the applied one.
func isServing(w *api.WorkloadStatus, good, applied *workload.Spec) bool {
	if good.RestoreID < applied.RestoreID {
		return false // it belongs to data that has been replaced
	}

	version := fmt.Sprintf("%016x", good.InstanceDigest())
	if w.Digest == version {
		return w.Desired != "" // it was rolled back
	}

	// Once the new code has had a volume, old code must not meet that data.
	hasStarted := func(i api.InstanceInfo) bool { return i.Digest != version && i.State != api.InstanceReserved }
	if len(applied.Volumes) > 0 && slices.ContainsFunc(w.Instances, hasStarted) {
		return false
	}

	return slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool { return i.Digest == version })
}

// useCompleted replaces a job that has failed by its revision in the project's last good release. A restore runs the job
// again, and the services that are saved with it wait for that.
func (d *definition) useCompleted(client *api.Client, w *api.WorkloadStatus) error {
	if w.State != api.WorkloadFailed || d.spec.Schedule != "" || d.spec.Project == "" {
		return nil
	}

	var releases []api.Release
	if err := client.DoJSON(api.CodeReleases, []byte(d.spec.Project), &releases); err != nil {
		return fmt.Errorf("list the releases of %s: %w", d.spec.Project, err)
	}

	for _, release := range releases {
		for _, revision := range release.Revisions {
			if release.Outcome != api.ReleaseGood || revision.Key != d.Key || revision.Skipped {
				continue
			}

			if spec, err := workload.Decode(revision.Spec); err == nil {
				return d.replaceSpec(client, spec, revision.Spec)
			}
		}
	}

	return nil
}

// wasSigned reports whether an earlier revision may be saved. Any member can write the records that hold such revisions,
// and a restore signs what it finds. So where operators sign, this cell must have seen the signature.
func wasSigned(client *api.Client, key string, encoded []byte) (bool, error) {
	var view trust.View
	if err := client.DoJSON(api.CodeTrust, []byte(key), &view); err != nil {
		return false, fmt.Errorf("read the signatures of %s: %w", key, err)
	}
	return view.Root.IsZero() || slices.Contains(view.History[key], sha256.Sum256(encoded)), nil
}

// replaceSpec saves an earlier revision, whose stored form is original.
func (d *definition) replaceSpec(client *api.Client, spec *workload.Spec, original []byte) error {
	isGenuine, err := wasSigned(client, d.Key, original)
	if err != nil {
		return err
	}

	encoded, err := workload.Encode(spec)
	if err == nil && isGenuine && workload.CheckKey(d.Key, spec) == nil {
		d.spec = spec
		d.Spec = encoded
	}

	return nil
}

// readLastGood returns the last revision of a workload that passed its probation, or nil.
func readLastGood(client *api.Client, key string) (*workload.Spec, error) {
	_, name, _ := workload.SplitKey(key)
	var entries api.Entries
	err := client.DoJSON(api.CodeGet, []byte("rollout."+name+".good"), &entries)
	if err != nil && !errors.Is(err, api.ErrNotFound) {
		return nil, fmt.Errorf("read the last good revision of %s: %w", name, err)
	}

	for _, v := range entries.Entries {
		if spec, err := workload.Decode(v.Value); err == nil {
			return spec, nil
		}
	}

	return nil, nil
}
