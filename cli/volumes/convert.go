package volumes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// settleTime is how long no unwanted volume must appear before the workloads start again.
const settleTime = time.Second

func volumeSetReplicationCommand(a *client.App) *cobra.Command {
	var yes bool
	command := onVolume(a, waitsForCommit(&cobra.Command{
		Use:   "set-replication VOLUME sync|snapshot",
		Short: "Switch a volume between synchronous and snapshot replication",
		Long: `Stops the workloads that use the volume, copies its current data into a volume of the other kind, and
starts them again. The snapshots of the old volume are lost, so the command lists them and asks for confirmation.

All replicas of the workloads are converted together. The old volume is deleted only once the new one is replicated,
so the hosts need free space for both volumes. Settings that apply only to the old kind are removed from the
workloads; remove them from your files too.

If the command fails, the workloads continue on the old volume. If the command is killed, the workloads stay stopped
until you run it again, with either kind of replication. The command refuses a volume with device nodes, file
capabilities, or setuid or setgid files.`,
		Example: "  colloid volumes set-replication db sync",
		Args:    cobra.ExactArgs(2),
	}), func(c *volumeClient, arguments []string) error {
		kind := arguments[0]
		if kind != api.ReplicationSync && kind != api.ReplicationSnapshot {
			return exit.Errorf(exit.Usage, "%.40q: expected sync or snapshot", kind)
		}

		v := &conversion{volumeClient: c, group: groupOf(c.Name), id: rand.Uint32() | 1}
		if err := v.confirmLosses(kind, yes); err != nil {
			return err
		}

		a.HandlesInterrupt.Store(true)
		return v.run(kind)
	})

	command.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask before giving up snapshots or lossless failover")
	return command
}

// confirmLosses shows what a conversion to a kind gives up, and asks unless that is confirmed.
func (v *conversion) confirmLosses(kind string, isConfirmed bool) error {
	if err := v.readMembers(); err != nil || v.kindWithData() == kind {
		return err
	}

	if kind == api.ReplicationSnapshot {
		v.app.Talk("warning: with snapshots, a failover of %s loses its latest writes", v.group)
	}
	for _, c := range v.volumes(otherKind(kind)) {
		v.app.Talk("warning: only the current data of %s is converted\n  Export any of its snapshots that you still need.", c.Name)
		snapshots, err := c.snapshots()
		if err != nil {
			v.app.Talk("colloid: %v", err)
		}
		for _, s := range snapshots {
			v.app.Talk("%s", s.line())
		}
	}

	if isConfirmed {
		return nil
	}
	return Confirm(v.app)
}

// groupOf returns the name of a volume without its slot.
func groupOf(volume string) string { return volume[:max(0, strings.LastIndexByte(volume, '-'))] }

func otherKind(kind string) string {
	if kind == api.ReplicationSync {
		return api.ReplicationSnapshot
	}
	return api.ReplicationSync
}

// conversion changes the kind of all volumes of a group. Its state is in the workloads; see workload.Conversion.
type conversion struct {
	*volumeClient
	group   string
	members []member
	id      uint32 // marks the workloads while this run is in charge
	// takesOver allows the next write to replace the marks of another run, which then fails without removing anything.
	takesOver bool
}

// member is a workload of the group.
type member struct {
	key    string
	spec   *workload.Spec
	stored *client.Stored
}

func (m member) kind() string {
	if m.spec.IsSync() {
		return api.ReplicationSync
	}
	return api.ReplicationSnapshot
}

func (v *conversion) run(kind string) error {
	if err := v.readMembers(); err != nil {
		return err
	}

	if v.isInProgress() {
		v.app.Talk("colloid: cleaning up after an interrupted conversion")
		v.takesOver = true
		if err := v.settle(v.kindWithData()); err != nil {
			return exit.Errorf(exit.Failed, "%w; the workloads stay stopped until you run the command again", err)
		}
	}

	if v.kindWithData() == kind {
		v.app.Data("%s has replication %s", v.group, kind)
		v.app.Result.Add(client.KindVolume, v.group, "unchanged")
		return nil
	}
	if err := v.refreshStatus(); err != nil {
		return err
	}
	if err := v.check(kind); err != nil {
		return exit.Errorf(exit.Failed, "cannot convert %s: %w; nothing was changed", v.group, err)
	}

	old := otherKind(kind)
	err := v.write(old, workload.ConversionCopying)
	if err == nil {
		err = v.copyAll(kind)
	}

	if err != nil {
		v.reconnect()
	}

	isInCharge := func(m member) bool { return m.spec.ConversionID == v.id }
	if err != nil && v.readMembers() == nil && !slices.ContainsFunc(v.members, isInCharge) {
		return exit.Errorf(exit.Failed, "%w", err) // there is nothing to undo
	}

	if err != nil {
		if failure := v.settle(old); failure != nil {
			return exit.Errorf(exit.Failed, "%w; the workloads stay stopped until you run the command again: %w", err, failure)
		}
		return exit.Errorf(exit.Failed, "%w; %s still has replication %s", err, v.group, old)
	}

	v.noteRemovedSettings(kind)
	if err := v.settle(kind); err != nil {
		return exit.Errorf(exit.Failed, "%w; the workloads stay stopped until you run the command again", err)
	}

	v.app.Data("%s converted to replication %s", v.group, kind)
	v.app.Result.Add(client.KindVolume, v.group, "converted")
	return nil
}

// reconnect replaces the session if it has failed, and reports whether it has done so. The cell may have died, or a
// signal to the whole process group may have ended ssh, and neither must leave the workloads stopped.
func (v *conversion) reconnect() bool {
	if _, err := v.session.Status(false); err == nil {
		return false
	}

	s, err := v.app.Dial()
	if err != nil {
		v.app.TalkOnce("warning: cannot reconnect to the cluster: %v", err)
		return false
	}

	v.app.AtExit(s.Close)
	v.session = s
	return true
}

// readMembers finds the workloads that use the group.
func (v *conversion) readMembers() error {
	all, err := v.session.Workloads()
	if err != nil {
		return err
	}

	v.members = nil
	for _, stored := range all {
		key := stored.Key
		for _, value := range client.LiveValues(stored) {
			spec, err := workload.Decode(value.Value)
			if err != nil || len(spec.Volumes) == 0 || spec.GroupName(key) != v.group {
				continue
			}
			if client.InConflict(stored) {
				return exit.Errorf(exit.Conflict, "%s is in conflict\n  Run `colloid resolve` first.", client.NameOf(key))
			}
			v.members = append(v.members, member{key, spec, stored})
		}
	}

	if len(v.members) == 0 {
		return exit.Errorf(exit.Failed, "no workload uses volume %s\n  Apply its workload first.", v.Name)
	}

	return nil
}

func (v *conversion) isInProgress() bool {
	return slices.ContainsFunc(v.members, func(m member) bool { return m.spec.Conversion != workload.ConversionNone })
}

// kindWithData returns the kind that has the group's data. The members differ if a conversion was interrupted while it
// settled them, and then the first that it settled decides.
func (v *conversion) kindWithData() string {
	for _, m := range v.members {
		if m.spec.Conversion == workload.ConversionSettled {
			return m.kind()
		}
	}
	return v.members[0].kind()
}

// volumes returns the group's volumes of one kind.
func (v *conversion) volumes(kind string) (volumes []*volumeClient) {
	for _, status := range v.status.Volumes {
		if groupOf(status.Name) == v.group && kindOf(&status) == kind {
			volumes = append(volumes, v.open(status, kind))
		}
	}
	return volumes
}

func (v *conversion) open(status api.VolumeStatus, kind string) *volumeClient {
	c := *v.volumeClient
	c.VolumeStatus = status
	c.kind = kind
	return &c
}

// check returns the reason why a conversion would fail or lose something.
func (v *conversion) check(kind string) error {
	sizes := map[string]bool{} // whether each volume has size=
	for _, m := range v.members {
		if _, err := workload.Encode(m.spec.WithKind(kind == api.ReplicationSync)); err != nil {
			return fmt.Errorf("%s: %w", client.NameOf(m.key), err)
		}
		for _, volume := range m.spec.Volumes {
			sizes[volume.Name] = sizes[volume.Name] || volume.SizeMiB != 0
		}
	}

	if all := slices.Collect(maps.Values(sizes)); kind == api.ReplicationSync && slices.Contains(all, true) && slices.Contains(all, false) {
		return errors.New("its volumes would share one device\n  Give size= to all of them or to none.")
	}
	if !v.isMajority(func(cell api.CellInfo) bool { return cell.State == api.MemberAlive }) {
		return errors.New("a majority of the hosts must be up")
	}
	if others := v.volumes(kind); len(others) > 0 {
		return fmt.Errorf("an unused volume is in the way\n  Remove it with `%s`.",
			cmdline.Format("colloid volumes rm %s", others[0].Name))
	}

	for _, c := range v.volumes(otherKind(kind)) {
		switch {
		case len(c.Workloads) == 0:
			return fmt.Errorf("no replica uses volume %s\n  Scale the workload up, or remove that volume.", c.Name)
		case kind == api.ReplicationSync && len(v.status.SyncCells) < min(c.Factor, 3):
			return fmt.Errorf("volume %s has %d replicas, but %s", c.Name, c.Factor, client.SyncShortage(v.status))
		case !c.Serving:
			return fmt.Errorf("volume %s is %s%s", c.Name, c.State, c.problems())
		case slices.ContainsFunc(c.Replicas, func(r api.VolumeReplica) bool { return r.Branches > 0 }):
			return fmt.Errorf("volume %s has a branch\n  Run `%s` first.", c.Name, cmdline.Format("colloid volumes resolve %s", c.Name))
		}
	}

	return nil
}

func (v *conversion) noteRemovedSettings(kind string) {
	for _, m := range v.members {
		for _, change := range workload.Diff(m.spec, m.spec.WithKind(kind == api.ReplicationSync)) {
			v.app.Talk("%s: %s", client.NameOf(m.key), change)
		}
	}
}

// write moves all members to a phase.
func (v *conversion) write(kind string, phase workload.Conversion) error {
	err := v.session.Atomically(func() error {
		if err := v.readMembers(); err != nil {
			return err
		}
		if !v.mayWrite(kind, phase) {
			return errSuperseded
		}

		for _, m := range v.members {
			spec := m.spec.WithKind(kind == api.ReplicationSync)
			spec.Conversion = phase
			spec.ConversionID = 0
			if phase != workload.ConversionNone {
				spec.ConversionID = v.id
			}

			// The run that copied the data began to switch, so its other workloads follow in its name.
			if m.kind() != kind {
				spec.ConversionID = m.spec.ConversionID
			}

			value, err := workload.Encode(spec)
			if err != nil {
				return fmt.Errorf("%s: %w", client.NameOf(m.key), err)
			}

			if err := v.session.Write(client.Change{Basis: m.stored, Value: value}); err != nil {
				return v.session.Explain(m.key, err)
			}
		}

		return nil
	})
	if err != nil {
		return err
	}

	if err := v.readMembers(); err != nil {
		return err
	}
	if v.takesOver && slices.ContainsFunc(v.members, func(m member) bool { return m.spec.ConversionID != v.id }) {
		return v.write(kind, phase)
	}

	v.takesOver = false
	return nil
}

var errSuperseded = errors.New("another `colloid volumes set-replication` has taken over")

// mayWrite reports whether this run is in charge, or may take charge.
func (v *conversion) mayWrite(kind string, phase workload.Conversion) bool {
	switch {
	case v.takesOver:
		return v.isInProgress() && v.kindWithData() == kind
	case phase == workload.ConversionCopying:
		return !v.isInProgress() && v.kindWithData() == kind
	}

	isForeign := func(m member) bool {
		return m.spec.Conversion != workload.ConversionNone && m.spec.ConversionID != v.id
	}
	return v.isInProgress() && !slices.ContainsFunc(v.members, isForeign)
}

func (v *conversion) refreshStatus() (err error) {
	v.status, err = v.session.Status(false)
	return err
}

// isMajority reports whether a condition holds for most cells of the cluster, counting those that are down.
func (v *conversion) isMajority(condition func(api.CellInfo) bool) bool {
	balance := 0
	for _, cell := range v.status.Cells {
		switch {
		case cell.State == api.MemberGone || cell.Revoked:
		case condition(cell):
			balance++
		default:
			balance--
		}
	}

	return balance > 0
}

// hasConfirmed reports whether a cell has seen the last step of this run, and no concurrent one.
func (v *conversion) hasConfirmed(status *api.Status, cell string) bool {
	spec := v.members[0].spec
	return spec.ConversionID == v.id && status.Conversions[v.group][cell] == spec.ConversionStep()
}

// copyAll fills the group's volumes of one kind from those of the other.
func (v *conversion) copyAll(kind string) error {
	if err := v.refresh(); err != nil {
		return err
	}
	if err := v.confirmVolumes(otherKind(kind)); err != nil {
		return err
	}

	for _, source := range v.volumes(otherKind(kind)) {
		if err := v.copyVolume(source, v.open(api.VolumeStatus{Name: source.Name}, kind)); err != nil {
			return err
		}
	}

	return nil
}

// confirmVolumes checks that other hosts list the same volumes of a kind as the connected one. A volume that this host has
// hidden would not be copied, but would be removed with the others.
func (v *conversion) confirmVolumes(kind string) error {
	namesIn := func(status *api.Status) (names []string) {
		for _, volume := range status.Volumes {
			if groupOf(volume.Name) == v.group && kindOf(&volume) == kind {
				names = append(names, volume.Name)
			}
		}
		return slices.Sorted(slices.Values(names))
	}

	agreed, err := client.AgreeOnStatus(v.session, "the volumes of "+v.group, func(a client.Agreed) any { return namesIn(a.Status()) })
	if err != nil {
		return err
	}
	if !slices.Equal(namesIn(agreed.Status()), namesIn(v.status)) {
		return fmt.Errorf("the connected host lists other volumes of %s than the other hosts do\n  See `colloid volumes`.", v.group)
	}

	return nil
}

// isHeld reports whether every cell that could own the volume has seen the conversion, and so starts no instance.
func (v *conversion) isHeld(c *volumeClient) bool {
	isUnaware := func(r api.VolumeReplica) bool { return r.Reachable && !v.hasConfirmed(c.status, r.Cell) }
	return v.hasConfirmed(c.status, c.Owner) && !slices.ContainsFunc(c.Replicas, isUnaware)
}

// copyVolume fills an empty volume, and waits until its data is replicated.
func (v *conversion) copyVolume(source, target *volumeClient) error {
	err := target.await("the new volume", func() (bool, error) {
		if target.State == api.VolumeUnavailable {
			return false, fmt.Errorf("the new %s", target.criticalAlarms())
		}
		return target.Serving, nil
	})
	if err != nil {
		return err
	}
	if err := source.await("the workloads to be stopped", func() (bool, error) { return v.isHeld(source), nil }); err != nil {
		return err
	}

	audit, err := v.beginAudit(source, target)
	if err != nil {
		return err
	}

	reply, err := source.call(source.Owner, "snapshotting", &volumepb.Request{Operation: volumepb.Operation_OPERATION_SNAPSHOT, Stop: true})
	if err != nil {
		return err
	}
	if len(reply.Snapshots) == 0 {
		return fmt.Errorf("volume %s: volumed reported no snapshot", source.Name)
	}
	last := reply.Snapshots[0]
	if err := target.authorize(target.Owner); err != nil {
		return err
	}

	reply, err = target.call(target.Owner, "copying", &volumepb.Request{Operation: volumepb.Operation_OPERATION_CONVERT,
		Snapshot: last.Id, Cell: VolumeCellID(source.Owner)})
	if err != nil {
		return err
	}

	// Until a new snapshot volume has found its replicas, it commits on one cell.
	if err := target.awaitCopying("the replicas of the new volume", func() (bool, error) { return target.State == api.VolumeOK, nil }); err != nil {
		return err
	}
	if _, err := target.awaitCommit(reply); err != nil {
		return err
	}

	err = target.awaitCopying("the replicas to copy the data", func() (bool, error) { return target.hasCopyOf(last), nil })
	if err != nil {
		return err
	}
	if err := audit.confirm(last); err != nil || target.isSynchronous() {
		return err
	}

	// A new owner may have started from the empty snapshot that preceded the copy.
	s := reply.Snapshots[0]
	return target.awaitCopying("the replicas of the new volume", func() (bool, error) {
		if target.Epoch != s.Epoch {
			return false, fmt.Errorf("the new volume %s has changed its owner", target.Name)
		}
		holders := slices.DeleteFunc(slices.Clone(target.Replicas), func(r api.VolumeReplica) bool {
			return !r.Member || r.Head.Epoch != s.Epoch || r.Head.Number < s.Number
		})
		return len(holders) > target.Factor/2, nil
	})
}

func (c *volumeClient) criticalAlarms() string {
	var texts []string
	for _, alarm := range c.status.Alarms {
		if alarm.Volume == c.Name && alarm.Severity == api.Critical {
			texts = append(texts, client.WithHostNames(c.status, alarm.Text))
		}
	}
	return strings.Join(texts, "; ")
}

// settle makes one kind final, removes the volumes of the other, and lets the workloads run again. It ignores an
// interrupt, which must not leave them stopped.
func (v *conversion) settle(kind string) error {
	err := v.trySettle(kind)
	if err != nil && v.reconnect() {
		return v.trySettle(kind)
	}
	return err
}

func (v *conversion) trySettle(kind string) error {
	if err := v.write(kind, workload.ConversionSettled); err != nil {
		return err
	}
	if err := v.awaitConfirmations(); err != nil {
		return err
	}

	// A cell's report of a volume can arrive a moment after its confirmation.
	quiet := time.Now()
	err := v.awaitStep(func() (bool, error) {
		if !v.hasConfirmed(v.status, v.status.Cell.ID) {
			return false, errSuperseded
		}

		for _, c := range v.volumes(otherKind(kind)) {
			if err := c.request(api.VolumeRequest{Remove: true}); err != nil {
				return false, err
			}
			quiet = time.Now()
		}

		return time.Since(quiet) >= settleTime, nil
	})
	if err != nil {
		return err
	}

	step := v.members[0].spec.ConversionStep()
	if err := v.write(kind, workload.ConversionNone); err != nil {
		return err
	}

	// The conversion is over, so there is nothing to undo or repeat if the wait fails.
	if err := v.awaitWithdrawals(step); err != nil {
		v.app.Talk("warning: not all hosts may know that the conversion has ended: %v; before you change %s again, see colloid volumes",
			err, v.group)
	}

	return nil
}

// awaitWithdrawals waits until no living cell confirms the last step any more. On a cell that still did, the next command
// would take this conversion for an interrupted one, and its clean-up would conflict with the write that ended it.
func (v *conversion) awaitWithdrawals(step string) error {
	return v.awaitStep(client.Within(promoteTimeout, func() (bool, error) {
		confirmed := slices.Collect(maps.Values(v.status.Conversions[v.group]))
		return !slices.Contains(confirmed, step), nil
	}))
}

// awaitStep refreshes the status until isDone reports true. It ignores an interrupt, whose clean-up takes the same steps.
func (v *conversion) awaitStep(isDone func() (bool, error)) error {
	return v.session.Await(context.WithoutCancel(v.ctx), func() (bool, error) {
		if err := v.refreshStatus(); err != nil {
			return false, err
		}
		return isDone()
	})
}

// awaitConfirmations waits until a majority has confirmed the last step. It also gives the other living cells some time,
// because a cell that is creating a volume confirms only after it has reported that volume.
func (v *conversion) awaitConfirmations() error {
	hasConfirmed := func(cell api.CellInfo) bool { return v.hasConfirmed(v.status, cell.ID) }
	isAwaited := func(cell api.CellInfo) bool { return cell.State == api.MemberAlive && !hasConfirmed(cell) }
	began := time.Now()
	return v.awaitStep(func() (bool, error) {
		hasMajority := v.isMajority(hasConfirmed)
		isOverdue := time.Since(began) > promoteTimeout
		switch {
		case hasMajority && (isOverdue || !slices.ContainsFunc(v.status.Cells, isAwaited)):
			return true, nil
		case isOverdue:
			return false, errors.New("a majority of the hosts has not confirmed the change\n  See `colloid status`.")
		}
		return false, nil
	})
}
