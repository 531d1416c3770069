package backup

import (
	"fmt"
	"log/slog"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// useServingRelease saves a project whose newest release has taken over only in part as a rollback would leave it.
// It changes either all of the project's definitions, or none. In that case it marks those that do not fit the others.
func useServingRelease(client *api.Client, project string, definitions []*definition) error {
	var releases []api.Release
	if err := client.DoJSON(api.CodeReleases, []byte(project), &releases); err != nil {
		return fmt.Errorf("list the releases of %s: %w", project, err)
	}

	markMixture(definitions, releases)

	// If several releases have failed in a row, the last good one may be much older than anything that serves.
	at := slices.IndexFunc(releases, func(r api.Release) bool { return r.Outcome == api.ReleaseGood })
	if at != 0 && at != 1 {
		return nil
	}

	earlier := map[string]*workload.Spec{}
	for _, revision := range releases[at].Revisions {
		spec, err := workload.Decode(revision.Spec)
		if err != nil || workload.CheckKey(revision.Key, spec) != nil {
			return nil
		}
		earlier[revision.Key] = spec
	}

	replacements := planReturn(definitions, earlier)
	if replacements == nil {
		return nil
	}

	for _, revision := range releases[at].Revisions {
		if replacements[revision.Key] == nil {
			continue
		}

		isGenuine, err := wasSigned(client, revision.Key, revision.Spec)
		if err != nil || !isGenuine {
			return err
		}
	}

	for _, d := range definitions {
		d.Behind = false
		spec := replacements[d.Key]
		if spec == nil {
			continue
		}

		encoded, err := workload.Encode(spec)
		if err != nil {
			return fmt.Errorf("encode the serving revision: %w", err)
		}

		d.secretsOf = d.spec.EnvironmentDigest
		d.spec = spec
		d.Spec = encoded
	}

	return nil
}

// markMixture marks the definitions that have an earlier revision, unless one release has all the saved revisions.
func markMixture(definitions []*definition, releases []api.Release) {
	hasAll := func(release api.Release) bool {
		return !slices.ContainsFunc(definitions, func(d *definition) bool { return !d.isPartOf(release) })
	}
	if len(definitions) == 1 || slices.ContainsFunc(releases, hasAll) {
		return
	}

	for _, d := range definitions {
		d.Behind = !workload.SameRevision(d.spec, d.applied)
	}
}

// isPartOf reports whether a release has the saved revision. For a job that it has skipped, any revision will do.
func (d *definition) isPartOf(release api.Release) bool {
	for _, revision := range release.Revisions {
		if revision.Key == d.Key {
			spec, _ := workload.Decode(revision.Spec) // nil matches no revision
			return revision.Skipped || workload.SameRevision(spec, d.spec)
		}
	}

	return false
}

// planReturn returns the specs that bring a project back to the revisions of an earlier release, by key. It returns nil
// if the later release has taken over everywhere, or if the earlier one might no longer work.
func planReturn(definitions []*definition, earlier map[string]*workload.Spec) map[string]*workload.Spec {
	for key := range earlier {
		at := slices.IndexFunc(definitions, func(d *definition) bool { return d.Key == key })
		if at < 0 {
			return nil // the earlier code may need a service that was removed
		}
		if earlier[key].RestoreID < definitions[at].applied.RestoreID {
			return nil // it belongs to data that has been replaced
		}
	}

	isPartial := false
	replacements := map[string]*workload.Spec{}
	for _, d := range definitions {
		old := earlier[d.Key]
		switch {
		case d.Problem != "" || d.status == nil:
			return nil
		case workload.SameRevision(old, d.applied): // no part of the later release
		case workload.SameRevision(old, d.spec):
			// A job proves nothing, because it may have succeeded before it was run again.
			isPartial = isPartial || !d.spec.Job
		case d.mayHaveChangedData():
			return nil
		case old == nil:
			isPartial = isPartial || d.hasNeverServed
			replacements[d.Key] = workload.Stopped(d.spec)
		default:
			replacements[d.Key] = workload.RolledBack(old, d.spec)
		}
	}

	if !isPartial {
		return nil
	}
	return replacements
}

// mayHaveChangedData reports whether the revision has had a volume, or is a job such as a migration that has not failed.
// Older code must not meet that data.
func (d *definition) mayHaveChangedData() bool {
	if d.spec.Job && d.spec.Schedule == "" {
		return d.status.State != api.WorkloadFailed
	}
	return slices.ContainsFunc(d.spec.Volumes, func(v workload.Volume) bool { return !v.ReadOnly })
}

// readEnvironment returns the encoded secrets and files of the definition. The return to an earlier release does not
// undo the rotation of a secret.
func (d *definition) readEnvironment(client *api.Client) ([]byte, error) {
	encoded, err := client.Do(api.CodeBackupEnvironment, append(d.spec.EnvironmentDigest[:], d.Key...))
	if err != nil || d.secretsOf == [32]byte{} {
		return encoded, err
	}

	old, err := workload.DecodeEnvironment(encoded)
	if err != nil {
		return nil, fmt.Errorf("decode the environment: %w", err)
	}

	encoded, err = client.Do(api.CodeBackupEnvironment, append(d.secretsOf[:], d.Key...))
	if err != nil {
		return nil, fmt.Errorf("read the current secrets: %w", err)
	}

	present, err := workload.DecodeEnvironment(encoded)
	if err != nil {
		return nil, fmt.Errorf("decode the current secrets: %w", err)
	}

	old.KeepSecrets(present)
	return workload.EncodeEnvironment(old)
}

// wasRestored reports whether one of a project's releases has completed a restore from a backup.
func (s source) wasRestored(project string) bool {
	var releases []api.Release
	err := s.with(func(client *api.Client) error { return client.DoJSON(api.CodeReleases, []byte(project), &releases) })
	if err != nil {
		slog.Warn("cannot tell whether a project was restored, so the next backup asks again", "project", project, "error", err)
	}
	return slices.ContainsFunc(releases, api.Release.IsFromBackup)
}
