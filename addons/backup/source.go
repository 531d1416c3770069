package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strconv"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

const (
	// servingTimeout is how long a backup waits for a volume that is being started, mounted or moved.
	servingTimeout    = time.Minute
	servingTimeoutMin = 10 * time.Second
	servingInterval   = 250 * time.Millisecond
)

// source reads a cluster's definitions and volumes through the local meshd.
type source struct{ dialer api.Dialer }

// with calls f with a connection of its own, because meshd may have restarted since the last one.
func (s source) with(f func(*api.Client) error) error {
	client, err := s.dialer.Client()
	if err != nil {
		return err
	}
	defer client.Close()
	return f(client)
}

func (s source) status() (status *api.Status, err error) {
	err = s.with(func(client *api.Client) error {
		status, err = api.ReadStatus(client.DoJSON, 0)
		return err
	})
	return status, err
}

func (s source) sync(report api.BackupHost) (turn api.BackupTurn, err error) {
	payload, err := json.Marshal(report)
	if err != nil {
		return turn, fmt.Errorf("encode the report: %w", err)
	}
	err = s.with(func(client *api.Client) error { return client.DoJSON(api.CodeBackupSync, payload, &turn) })
	return turn, err
}

// definition is a workload, ready to be saved.
type definition struct {
	api.BackupDefinition
	spec *workload.Spec

	applied        *workload.Spec      // as stored, whether or not it serves
	status         *api.WorkloadStatus // may be nil
	hold           error               // the heldError, if that is its Problem
	hasNeverServed bool                // it is a service of which no revision has passed its probation
	secretsOf      [32]byte            // the environment whose secrets replace those of spec, or zero
}

// definitions returns the serving revisions of all workloads, except for the jobs of "colloid run". It fails only if meshd
// cannot list them. Whatever is wrong with a workload becomes its Problem, and costs no other project its backup.
func (s source) definitions(status *api.Status) (all []definition, err error) {
	err = s.with(func(client *api.Client) error {
		for _, kind := range []workload.Kind{workload.KindStateful, workload.KindSpread, workload.KindWasm, workload.KindJob} {
			var list api.KeyList
			if err := client.DoJSON(api.CodeList, []byte(kind+"."), &list); err != nil {
				return fmt.Errorf("list the workloads: %w", err)
			}

			for _, key := range slices.Sorted(slices.Values(list.Keys)) {
				d, err := fetchDefinition(client, key)
				if err != nil {
					return fmt.Errorf("%s: %w", key, err)
				}
				if d.spec != nil && d.spec.Client == "" && !d.spec.IsRehearsal {
					all = append(all, d)
				}
			}
		}

		return nil
	})
	if err != nil {
		return nil, err
	}

	projects := map[string][]*definition{}
	for i, d := range all {
		project := d.spec.ProjectName(d.Key)
		projects[project] = append(projects[project], &all[i])
	}

	// Each project has its own connection, because a reply that is too large ends one.
	for _, definitions := range projects {
		err := s.with(func(client *api.Client) error {
			completeProject(client, status, definitions)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}

	return all, nil
}

// completeProject makes the definitions of one project fit together, and adds their environments.
func completeProject(client *api.Client, status *api.Status, definitions []*definition) {
	for _, d := range definitions {
		d.noteProblem(d.useServing(client, status))
	}

	members := slices.DeleteFunc(slices.Clone(definitions), func(d *definition) bool { return d.applied.Project == "" })
	if len(members) > 0 {
		members[0].noteProblem(useServingRelease(client, members[0].applied.Project, members))
	}

	for _, d := range definitions {
		d.noteProblem(d.keepGuards())
		d.noteProblem(d.addEnvironment(client))
	}
}

// noteProblem records the first reason why the workload cannot be saved exactly. err may be nil.
func (d *definition) noteProblem(err error) {
	if err != nil && d.Problem == "" {
		d.Problem = err.Error()
	}
}

// fetchDefinition returns a definition without a spec if the workload does not exist.
func fetchDefinition(client *api.Client, key string) (d definition, err error) {
	var entries api.Entries
	if err := client.DoJSON(api.CodeGet, []byte(key), &entries); err != nil && !errors.Is(err, api.ErrNotFound) {
		return d, fmt.Errorf("read the definition of %s: %w", key, err)
	}

	for _, v := range entries.Entries {
		if spec, err := workload.Decode(v.Value); err == nil && !v.Deleted && workload.CheckKey(key, spec) == nil {
			d = definition{Key: key, Spec: v.Value, spec: spec, applied: spec}
		}
	}

	switch {
	case d.spec == nil:
		return d, nil
	case len(entries.Entries) > 1:
		d.Problem = "it is in conflict, so only one of its values is saved"
	case d.spec.IsBeingRestored():
		d.hold = heldError{d.spec.IsBeingMoved()}
		d.Problem = d.hold.Error()
	}

	return d, nil
}

func (d *definition) addEnvironment(client *api.Client) (err error) {
	if d.spec.EnvironmentDigest == [32]byte{} {
		d.Text = workload.Format(d.Key, d.spec)
		return nil
	}

	d.Environment, err = d.readEnvironment(client)
	if err != nil {
		return err
	}

	return d.addReadableFields()
}

func (d *definition) addReadableFields() error {
	environment, err := workload.DecodeEnvironment(d.Environment)
	if err != nil {
		return fmt.Errorf("decode the environment: %w", err)
	}

	whole, err := workload.Join(d.spec, environment.Launch)
	if err != nil {
		return fmt.Errorf("add the environment to the definition: %w", err)
	}

	d.Text = workload.Format(d.Key, whole)
	d.Secrets = map[string][]byte{}
	d.Files = map[string][]byte{}
	for _, v := range environment.Variables {
		d.Secrets[v.Name] = []byte(v.Value.Reveal())
	}

	for _, f := range environment.Files {
		if f.Type() == 0 {
			d.Files[f.Path] = f.Content
		}
	}

	return nil
}

// volumeNames returns the volume groups that have data to back up.
func volumeNames(status *api.Status) (names []string) {
	for _, v := range status.Volumes {
		hasNeverExisted := v.Owner == "" && len(v.Replicas) == 0
		if !hasNeverExisted && !v.IsRehearsal && workload.ValidVolumeGroup(v.Name) {
			names = append(names, v.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// awaitedData returns the volumes in a group that the workloads do not start without.
func awaitedData(all []definition, name string) (awaited []string) {
	_, slot := workload.SplitVolumeGroup(name)
	for _, d := range all {
		for _, v := range d.spec.Volumes {
			if slot < v.AwaitData && d.spec.IsVolumeGroup(d.Key, name) {
				awaited = append(awaited, v.Name)
			}
		}
	}

	return awaited
}

// volume is a volume group that its owner is serving.
type volume struct {
	source
	api.VolumeStatus
	keepAlive *api.Stream // makes the owner serve it even if no workload does; may be nil
}

// openVolume waits until a volume is served. The caller must close it.
func (s source) openVolume(ctx context.Context, name string) (*volume, error) {
	v := &volume{source: s}
	for began := time.Now(); ; time.Sleep(servingInterval) {
		err := v.refresh(name)
		if err == nil && v.Serving {
			return v, nil
		}

		canRecover := v.State != api.VolumeUnavailable && time.Since(began) < servingTimeout && ctx.Err() == nil
		if err == nil && !canRecover {
			err = fmt.Errorf("no host serves it (%s): see `colloid volumes`", v.State)
		}
		if err != nil {
			v.close()
			return nil, err
		}
	}
}

var errVolumeRemoved = errors.New("it has been removed")

// refresh reads the volume's status, and borrows it from its present owner.
func (v *volume) refresh(name string) error {
	status, err := v.status()
	if err != nil {
		return err
	}

	matches := slices.DeleteFunc(status.Volumes, func(other api.VolumeStatus) bool { return other.Name != name })
	if len(matches) == 0 {
		return errVolumeRemoved
	}
	if len(matches) > 1 {
		return errors.New("a volume of each kind has its name")
	}

	previousOwner := v.Owner
	v.VolumeStatus = matches[0]
	if v.Owner != previousOwner && v.Owner != "" {
		v.close()
		v.keepAlive, err = v.dial()
	}

	return err
}

// close lets the owner unmount the volume. The volume's stored snapshots can still be read.
func (v *volume) close() {
	if v.keepAlive != nil {
		v.keepAlive.Close()
	}
}

func (v *volume) dial() (*api.Stream, error) {
	owner, _ := strconv.ParseUint(v.Owner, 16, 64) // meshd formatted it
	return v.dialer.OpenStream(api.StreamOpen{Kind: api.StreamVolume, Cell: owner, Name: api.VolumeStreamRead + v.Name})
}

// exchange runs work with a stream to the owner's volumed, after it has addressed a request to the volume.
func (v *volume) exchange(ctx context.Context, request *volumepb.Request, work func(*volumepb.Conn) error) error {
	stream, err := v.dial()
	if err != nil {
		return err
	}
	defer stream.Close()
	defer context.AfterFunc(ctx, func() { stream.Close() })()

	request.Group = v.Name
	request.Synchronous = v.Replication == api.ReplicationSync
	return explainEOF(work(volumepb.NewConn(stream)))
}

func explainEOF(err error) error {
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return errors.New("volumed closed the connection")
	}
	return err
}

// call sends one request, and passes its intermediate replies to each, which may be nil.
func (v *volume) call(ctx context.Context, request *volumepb.Request, each func(*volumepb.Reply) error) (reply *volumepb.Reply, err error) {
	for began := time.Now(); ; sleep(ctx, servingInterval) {
		reply = nil
		err = v.exchange(ctx, request, func(conn *volumepb.Conn) error {
			reply, err = conn.Call(request, each)
			return err
		})

		// An unused volume may have been about to be unmounted when it was borrowed.
		isRepeatable := reply.GetTemporary() && each == nil
		if !isRepeatable || time.Since(began) > servingTimeoutMin || ctx.Err() != nil {
			return reply, err
		}
	}
}

// silenceTimeout is how long a volume may send no data. It is below stallTimeout, so that a volume that hangs fails alone,
// and not together with the file that it shares with other volumes.
const silenceTimeout = stallTimeout - time.Minute

// download sends one request, and writes the data of its replies.
func (v *volume) download(ctx context.Context, request *volumepb.Request, to io.Writer) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	silence := time.AfterFunc(silenceTimeout, func() { cancel(fmt.Errorf("its owner has sent no data for %v", silenceTimeout)) })
	defer silence.Stop()

	reply, err := v.call(ctx, request, func(piece *volumepb.Reply) error {
		silence.Stop() // a slow destination is not the volume's fault
		defer silence.Reset(silenceTimeout)

		_, err := to.Write(piece.Data)
		return err
	})
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}

	for _, note := range reply.GetNotes() {
		slog.Warn("the backup lacks some attributes", "volume", v.Name, "omitted", note.Text)
	}

	return err
}

// checkFilled keeps the snapshot of a volume that is still waiting for its data from passing for that of an empty one.
func (v *volume) checkFilled(ctx context.Context, snapshot []byte, awaited []string) error {
	if len(awaited) == 0 {
		return nil
	}

	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_FILES, Snapshot: snapshot, Depth: 1}
	if snapshot == nil { // the present data is read later, and a volume that is filled now stays so
		request = &volumepb.Request{Operation: volumepb.Operation_OPERATION_LIST}
	}

	last, err := v.call(ctx, request, func(reply *volumepb.Reply) error {
		for _, file := range reply.Files {
			awaited = slices.DeleteFunc(awaited, func(name string) bool { return name == string(file.Path) })
		}
		return nil
	})
	for present := range last.GetVolumes() {
		awaited = slices.DeleteFunc(awaited, func(name string) bool { return name == present })
	}
	if err == nil && len(awaited) > 0 {
		return fmt.Errorf("%s is still waiting for its data", awaited[0])
	}

	return err
}
