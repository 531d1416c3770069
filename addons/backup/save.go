package backup

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// errNothingToSave keeps a cluster that is new, or was emptied by mistake, from making a backup that a restore would choose.
var errNothingToSave = errors.New("the cluster has no workloads, so there is nothing to back up")

// job is one backup in progress.
type job struct {
	api.Backup
	source     source
	repository *repository
	failures   []error // one for each element of Missing
}

// save makes a backup. A volume or a workload that cannot be read does not keep the others from being saved: the backup
// is then incomplete, and there is an error.
func save(ctx context.Context, from source, to *repository, isRequested bool) (api.Backup, error) {
	id := make([]byte, 6)
	rand.Read(id)
	j := &job{source: from, repository: to, Backup: api.Backup{ID: hex.EncodeToString(id), Time: time.Now().UTC(), Requested: isRequested}}
	if err := j.run(ctx); err != nil {
		return api.Backup{}, err
	}

	switch len(j.failures) {
	case 0:
		return j.Backup, nil
	case 1:
		return j.Backup, fmt.Errorf("the backup is incomplete: %w", j.failures[0])
	}

	return j.Backup, fmt.Errorf("the backup is incomplete: %w; %d more are missing", j.failures[0], len(j.failures)-1)
}

func (j *job) run(ctx context.Context) error {
	status, err := j.source.status()
	if err != nil {
		return fmt.Errorf("read the status: %w", err)
	}

	definitions, err := j.source.definitions(status)
	if err != nil {
		return fmt.Errorf("read the workloads: %w", err)
	}
	if len(definitions) == 0 {
		return errNothingToSave
	}

	// A workload that was applied in the meantime may have brought a volume.
	status, err = j.source.status()
	if err != nil {
		return fmt.Errorf("list the volumes: %w", err)
	}

	j.Cluster = status.Cell.Cluster
	for _, name := range volumeNames(status) {
		isBeingRestored := func(d definition) bool { return d.spec.IsBeingRestored() && d.spec.IsVolumeGroup(d.Key, name) }
		if slices.ContainsFunc(definitions, isBeingRestored) {
			j.noteMissing(name, errors.New("it is being restored"))
		} else if err := j.saveVolume(ctx, name, awaitedData(definitions, name)); err != nil {
			return fmt.Errorf("save volume %s: %w", name, err)
		}
	}

	for _, image := range status.Images {
		if err := j.saveImage(ctx, status.Cell.ID, image, definitions); err != nil {
			return fmt.Errorf("save image %s: %w", image.Digest, err)
		}
	}

	if err := j.saveDefinitions(ctx, definitions); err != nil {
		return fmt.Errorf("save the workloads: %w", err)
	}

	j.Finished = time.Now().UTC()
	return nil
}

func (j *job) noteMissing(name string, cause error) {
	j.Missing = append(j.Missing, name)
	j.failures = append(j.failures, fmt.Errorf("%s: %w", name, cause))
}

// saveVolume returns only the errors of the destination.
func (j *job) saveVolume(ctx context.Context, name string, awaited []string) error {
	v, err := j.source.openVolume(ctx, name)
	if err != nil {
		if !errors.Is(err, errVolumeRemoved) {
			j.noteMissing(name, err)
		}
		return ctx.Err()
	}
	defer v.close()

	export := func(ctx context.Context, w io.Writer) error { return v.export(ctx, awaited, w) }
	size, err := j.repository.save(ctx, j.Cluster, volumeFile(name), []string{tagBackup + j.ID}, export)
	if failure, ok := errors.AsType[sourceError](err); ok {
		j.noteMissing(name, failure)
		return nil
	}

	j.Volumes = append(j.Volumes, api.BackupVolume{Name: name, Bytes: size})
	return err
}

// saveDefinitions completes the backup.
func (j *job) saveDefinitions(ctx context.Context, definitions []definition) error {
	var documents []api.BackupDefinition
	for _, d := range definitions {
		documents = append(documents, d.BackupDefinition)
		if d.Problem != "" {
			j.noteMissing(d.Key, errors.New(d.Problem))
		}
		if workload.ValidName(d.spec.Project) && !slices.Contains(j.Projects, d.spec.Project) {
			j.Projects = append(j.Projects, d.spec.Project)
		}
	}

	slices.Sort(j.Projects)
	encode := func(_ context.Context, w io.Writer) error {
		encoder := json.NewEncoder(w)
		encoder.SetIndent("", "  ")
		return encoder.Encode(documents)
	}

	_, err := j.repository.save(ctx, j.Cluster, api.BackupDefinitions, append(tagsOf(j.Backup), tagBackup+j.ID), encode)
	return err
}
