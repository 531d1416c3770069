package update

import (
	"context"
	"maps"
	"slices"
	"sync"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

const (
	// roomFactor is how many times its data a copy may need, because a migration can rewrite every table.
	roomFactor = 3
	// replicaMiB is about the space that a synchronous volume takes besides its data.
	replicaMiB = 100

	// A rehearsal ends when the host has 1/guardedFraction of its free space left. The sizes of the copy's volumes keep
	// 1/keptFraction for production, however late the command notices that.
	guardedFraction = 4
	keptFraction    = 8
)

var (
	errNoSpace = exit.Errorf(exit.Failed, "the rehearsal was ended, because this host was running out of free space\n"+
		"  That says nothing about the new images. Free some space, or run the command on another host.")
	errNoMemory = exit.Errorf(exit.Failed, "the rehearsal has failed, because production leaves the copy too little memory\n"+
		"  That says nothing about the new images. Add memory, or run the command on another host.")
)

// checkRoom refuses a copy that could take the free space that production needs, and limits the volumes of any other.
func (r *run) checkRoom(p *copyPlan) error {
	freeMiB, isKnown := freeSpaceOf(r.history.Status)
	if !isKnown {
		return nil
	}

	dataMiB := map[string]uint64{}
	var neededMiB uint64
	for name, source := range p.sources {
		dataMiB[name] = plan.FindVolume(r.history.Status, source).Bytes >> 20
		neededMiB += roomFactor * dataMiB[name]
	}

	if freeMiB < neededMiB {
		return exit.Errorf(exit.Failed, "a rehearsal of %s needs %d MiB of free space, but this host has %d MiB\n"+
			"  Free some space, or run the command on another host.\n%s", r.Project, neededMiB, freeMiB, withoutRehearsal)
	}

	keptMiB := freeMiB/keptFraction + replicaMiB*uint64(len(dataMiB))
	p.limitVolumes(dataMiB, freeMiB-min(keptMiB, freeMiB))
	return nil
}

// limitVolumes shares some space among the copy's synchronous volumes, in proportion to their data. A smaller size stays.
func (p *copyPlan) limitVolumes(dataMiB map[string]uint64, spaceMiB uint64) {
	weightOf := func(group string) uint64 { return dataMiB[group] + workload.SyncSizeMinMiB }
	var weights uint64
	for group := range dataMiB {
		weights += weightOf(group)
	}

	// The sizes of a group's volumes add up to one limit.
	members := map[string]map[string][]*workload.Volume{}
	for _, d := range p.definitions {
		if !d.Spec.IsSync() {
			continue
		}

		group := d.Spec.VolumeGroup(d.Key, 0)
		if members[group] == nil {
			members[group] = map[string][]*workload.Volume{}
		}
		for i, v := range d.Spec.Volumes {
			members[group][v.Name] = append(members[group][v.Name], &d.Spec.Volumes[i])
		}
	}

	for group, volumes := range members {
		shareMiB := min(spaceMiB*weightOf(group)/weights, workload.SyncSizeMaxMiB)
		var ownMiB uint64
		for _, mounts := range volumes {
			ownMiB += uint64(mounts[0].SizeMiB)
		}
		if ownMiB != 0 && ownMiB <= shareMiB {
			continue
		}

		for _, v := range slices.Concat(slices.Collect(maps.Values(volumes))...) {
			v.SizeMiB = uint32(max(shareMiB/uint64(len(volumes)), workload.SyncSizeMinMiB))
		}
	}
}

// freeSpaceOf returns the space that the answering host has for volumes, beyond its reserve.
func freeSpaceOf(status *api.Status) (mebibytes uint64, isKnown bool) {
	for _, cell := range status.Cells {
		if cell.Self && cell.VolumeSpaceMiB != nil {
			return uint64(*cell.VolumeSpaceMiB), true
		}
	}
	return 0, false
}

// guardRoom returns a context that ends when the host lacks the space or the memory for the copy. stop returns the error for that.
func (r *run) guardRoom(ctx context.Context) (guarded context.Context, stop func() error) {
	guarded, cancel := context.WithCancel(ctx)

	var lack error
	var guard sync.WaitGroup
	guard.Go(func() {
		_ = client.Poll(guarded, lookInterval, func() (isDone bool, _ error) { // it ends with the context
			lack = r.findLack()
			return lack != nil, nil
		})
		cancel()
	})

	return guarded, func() error {
		cancel()
		guard.Wait()
		if lack != nil {
			return lack
		}
		return r.findLack() // the copy may have failed for that reason since the last look
	}
}

// findLack returns errNoSpace, errNoMemory or nil. The next look makes up for one that fails.
func (r *run) findLack() error {
	var status *api.Status
	err := r.app.With(func(s *client.Session) (err error) {
		status, err = s.Status()
		return err
	})
	if err != nil {
		return nil
	}

	beforeMiB, _ := freeSpaceOf(r.history.Status)
	if freeMiB, isKnown := freeSpaceOf(status); isKnown && freeMiB < beforeMiB/guardedFraction {
		return errNoSpace
	}

	wasKilled := func(i api.InstanceInfo) bool { return i.OOMKills > 0 }
	for _, w := range status.Workloads {
		if w.Project == workload.RehearsalOf(r.Project) && slices.ContainsFunc(w.Instances, wasKilled) {
			return errNoMemory
		}
	}
	return nil
}
