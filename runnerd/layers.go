package runnerd

import (
	"maps"
	"slices"
	"time"

	"colloid.net/internal/notice"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image"
)

const (
	// layerInterval is how often the free space is checked.
	layerInterval = time.Second
	// layerBaseline is how often the writable layers are measured while there is space.
	layerBaseline = 5 * time.Minute
)

// layerWatch stops a container that is filling the disk through its writable layer, which the kernel cannot limit without
// project quotas. Stopping it discards the layer. It runs on a goroutine of its own.
type layerWatch struct {
	s        *Supervisor
	baseline layerSizes
}

// containerRun identifies one run of a container. Each has a new layer, unless the layer is kept.
type containerRun struct {
	id    InstanceID
	epoch int
	kept  string // the directory of a kept layer
}

// layerSizes is one measurement.
type layerSizes struct {
	at    time.Time
	space image.Space
	sizes map[containerRun]uint64
	kept  map[string]uint64 // all kept layers by directory, also those of stopped containers
}

func (w *layerWatch) run() {
	for {
		begin := time.Now()
		w.check()
		select {
		case <-w.s.quit:
			return
		case <-time.After(max(layerInterval, 10*time.Since(begin))): // measuring large layers is slow
		}
	}
}

// isNearlyFull leaves some space above the floor for the time that it takes to notice a writer.
func isNearlyFull(space image.Space) bool { return space.Free < 2*space.Floor }

// check restarts the container that is filling the disk, if there is one. While the disk has space, it only renews the
// baseline against which growth is measured.
func (w *layerWatch) check() {
	space := w.s.images.Space()
	isBaselineCurrent := time.Since(w.baseline.at) < layerBaseline && !isNearlyFull(w.baseline.space)
	if !isNearlyFull(space) && isBaselineCurrent {
		return
	}

	now := w.measure(space)
	culprit, found, isSettled := findCulprit(&w.baseline, &now)
	if isSettled {
		w.baseline = now
	}
	if !found {
		return
	}

	w.s.report(culprit.id, culprit.epoch, func(i *instance) {
		w.s.forceRestart(i, "stopped because the disk was nearly full and it kept writing outside its volumes")
		if culprit.kept != "" {
			w.s.containers.Kept.Discard(i.directory, culprit.kept)
		}
		w.s.diskFillers[i.key] = time.Now()

		run := w.s.runOf(i)
		go run.Kill() // it would go on writing during a grace period
	})
}

// diskFillers has the time at which each workload was last killed for filling the disk, by key.
type diskFillers map[string]time.Time

// alarms returns an alarm for each recent kill, and forgets the others.
func (f diskFillers) alarms(now time.Time) (alarms []api.Alarm) {
	maps.DeleteFunc(f, func(_ string, killed time.Time) bool { return now.Sub(killed) > notice.Shown })

	keys := slices.Sorted(maps.Keys(f))
	for _, key := range keys[:min(len(keys), alarmsMax)] {
		_, name, _ := workload.SplitKey(key)
		alarms = append(alarms, api.AlarmWorkloadFillingDisk.Warning(
			name+" was killed for filling the disk, and has lost the files outside its volumes",
			"Mount a volume at the path where the container writes. This alarm clears after ten minutes.").ForWorkload(key))
	}
	return alarms
}

// measure returns the layer sizes of the running containers that have no disk limit and are not being stopped.
func (w *layerWatch) measure(space image.Space) layerSizes {
	now := layerSizes{at: time.Now(), space: space, sizes: map[containerRun]uint64{}}
	var runs []containerRun
	w.s.do(func() {
		for id, i := range w.s.instances {
			isUnlimited := i.phase == phaseRunning && i.spec.Runtime == workload.RuntimeOCI && i.spec.DiskMiB == 0
			if isUnlimited && i.forcedReason == "" {
				runs = append(runs, containerRun{id, i.epoch, w.s.containers.Kept.Layer(i.key, id.Slot, i.spec)})
			}
		}
	})

	now.kept = map[string]uint64{}
	for _, layer := range w.s.containers.Kept.Layers() {
		now.kept[layer] = image.KeptLayerSize(layer, space)
	}

	for _, run := range runs {
		now.sizes[run] = max(now.kept[run.kept], w.s.images.LayerSize(run.id.String(), space))
	}

	return now
}

// findCulprit returns the container whose layer has grown most between two measurements, if the disk is nearly full and
// the layers took at least half of the space that was lost. A pull or a volume that fills the disk thus stops nothing.
// isSettled is false while the disk is nearly full, but too little has changed to tell why.
func findCulprit(before, now *layerSizes) (culprit containerRun, found, isSettled bool) {
	if before.at.IsZero() || !isNearlyFull(now.space) {
		return culprit, false, true
	}

	var most, total uint64
	for run, size := range now.sizes {
		growth := size - min(size, max(before.sizes[run], before.kept[run.kept]))
		total += growth
		if growth > most {
			culprit, most = run, growth
		}
	}

	lost := before.space.Free - min(before.space.Free, now.space.Free)
	if max(lost, total) < now.space.Floor/4 {
		return culprit, false, false
	}

	return culprit, total >= lost/2 && total > 0, true
}
