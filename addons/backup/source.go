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
	servingTimeout  = time.Minute
	servingInterval = 250 * time.Millisecond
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
		return turn, err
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
	hasNeverServed bool                // it is a service of which no revision has passed its probation
	secretsOf      [32]byte            // the environment whose secrets replace those of spec, or zero
}

// definitions returns the serving revisions of all workloads, except for the jobs of "colloid run".
func (s source) definitions(status *api.Status) (all []definition, err error) {
	err = s.with(func(client *api.Client) error {
		for _, kind := range []workload.Kind{workload.KindStateful, workload.KindSpread, workload.KindWasm, workload.KindJob} {
			var list api.KeyList
			if err := client.DoJSON(api.CodeList, []byte(kind+"."), &list); err != nil {
				return err
			}

			for _, key := range slices.Sorted(slices.Values(list.Keys)) {
				d, err := fetchDefinition(client, status, key)
				if err != nil {
					return fmt.Errorf("%s: %w", key, err)
				}
				if d.spec != nil && d.spec.Client == "" {
					all = append(all, d)
				}
			}
		}

		return completeDefinitions(client, all)
	})

	return all, err
}

// completeDefinitions makes the definitions of each project fit together, and adds their environments.
func completeDefinitions(client *api.Client, all []definition) error {
	projects := map[string][]*definition{}
	for i, d := range all {
		if project := d.applied.Project; project != "" {
			projects[project] = append(projects[project], &all[i])
		}
	}

	for project, definitions := range projects {
		if err := useServingRelease(client, project, definitions); err != nil {
			return fmt.Errorf("%s: %w", project, err)
		}
	}

	for i := range all {
		if err := all[i].addEnvironment(client); err != nil {
			return fmt.Errorf("%s: %w", all[i].Key, err)
		}
	}

	return nil
}

// fetchDefinition returns a definition without a spec if the workload does not exist.
func fetchDefinition(client *api.Client, status *api.Status, key string) (d definition, err error) {
	var entries api.Entries
	if err := client.DoJSON(api.CodeGet, []byte(key), &entries); err != nil && !errors.Is(err, api.ErrNotFound) {
		return d, err
	}

	for _, v := range entries.Entries {
		if spec, err := workload.Decode(v.Value); err == nil && !v.Deleted && workload.CheckKey(key, spec) == nil {
			d = definition{BackupDefinition: api.BackupDefinition{Key: key, Spec: v.Value}, spec: spec, applied: spec}
		}
	}

	switch {
	case d.spec == nil:
		return d, nil
	case len(entries.Entries) > 1:
		d.Problem = "it is in conflict, so only one of its values is saved"
	case d.spec.IsBeingRestored():
		d.Problem = "it is being restored"
	}

	err = d.useServing(client, status)
	return d, err
}

func (d *definition) addEnvironment(client *api.Client) (err error) {
	if d.spec.EnvironmentDigest == [32]byte{} {
		d.Text = workload.Format(d.Key, d.spec)
		return nil
	}

	d.Environment, err = d.readEnvironment(client)
	if refusal, ok := errors.AsType[*api.ReplyError](err); ok {
		d.Problem = refusal.Text
		return nil
	} else if err != nil {
		return err
	}

	return d.addReadableFields()
}

func (d *definition) addReadableFields() error {
	environment, err := workload.DecodeEnvironment(d.Environment)
	if err != nil {
		return err
	}

	whole, err := workload.Join(d.spec, environment.Launch)
	if err != nil {
		return err
	}

	d.Text = workload.Format(d.Key, whole)
	d.Secrets = map[string][]byte{}
	d.Files = map[string][]byte{}
	for _, v := range environment.Variables {
		d.Secrets[v.Name] = []byte(v.Value)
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
		if !v.OnlyHostDirectories && !hasNeverExisted && workload.ValidVolumeGroup(v.Name) {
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
	loan *api.Stream // makes the owner serve it even if no workload does; may be nil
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
			err = fmt.Errorf("no cell serves it (%s): see `colloid volumes`", v.State)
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
	if group, _ := workload.SplitVolumeGroup(name); len(matches) > 1 || len(status.Conversions[group]) > 0 {
		return errors.New("it is being converted, or a volume of each kind has its name")
	}

	previousOwner := v.Owner
	v.VolumeStatus = matches[0]
	if v.Owner != previousOwner && v.Owner != "" {
		v.close()
		v.loan, err = v.dial()
	}

	return err
}

// close returns the loan. The volume's stored snapshots can still be read.
func (v *volume) close() {
	if v.loan != nil {
		v.loan.Close()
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
	err = work(volumepb.NewConn(stream))
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = errors.New("volumed closed the connection")
	}
	return err
}

// call sends one request, and passes its intermediate replies to each, which may be nil.
func (v *volume) call(ctx context.Context, request *volumepb.Request, each func(*volumepb.Reply) error) (reply *volumepb.Reply, err error) {
	err = v.exchange(ctx, request, func(conn *volumepb.Conn) error {
		reply, err = conn.Call(request, each)
		return err
	})
	return reply, err
}

// download sends one request, and writes the data of its replies.
func (v *volume) download(ctx context.Context, request *volumepb.Request, to io.Writer) error {
	reply, err := v.call(ctx, request, func(piece *volumepb.Reply) error {
		_, err := to.Write(piece.Data)
		return err
	})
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
	_, err := v.call(ctx, request, func(reply *volumepb.Reply) error {
		for _, file := range reply.Files {
			awaited = slices.DeleteFunc(awaited, func(name string) bool { return name == string(file.Path) })
		}
		return nil
	})
	if err == nil && len(awaited) > 0 {
		return fmt.Errorf("%s is still waiting for its data", awaited[0])
	}

	return err
}
