package runnerd

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/diskbudget"
	"colloid.net/internal/notice"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/image"
	"colloid.net/runnerd/procfs"
)

const (
	// layerInterval is how often the free space is checked.
	layerInterval = time.Second
	// layerBaseline is how often the writable layers are measured while there is space.
	layerBaseline = 5 * time.Minute
	// layerShortBaseline takes its place while the disk is short of space, so that an alarm follows the files.
	layerShortBaseline = 30 * time.Second
)

// layerWatch stops a container that is filling the disk through its writable layer, which the kernel cannot limit without
// project quotas. Stopping it discards the layer. Before that, it names the container whose files cost the volumes their snapshots.
// It runs on a goroutine of its own.
type layerWatch struct {
	s        *Supervisor
	baseline layerSizes
	last     layerSizes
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

	largest fileHolder
}

// fileHolder is a container with files outside the volumes of its spec.
type fileHolder struct {
	key       string
	layer     uint64
	anonymous uint64   // in the volumes that its image declares, which are never discarded, because they may have a database
	paths     []string // of those volumes
	isStopped bool
}

func (h fileHolder) size() uint64 { return h.layer + h.anonymous }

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
	if !isNearlyFull(space) && isBaselineCurrent && !w.last.isOutdated(space) {
		return
	}

	now := w.measure(space)
	w.last = now
	w.s.post(func() { w.s.fileAlarms = now.alarms() })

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

// isShort reports whether a disk is approaching the floor at which volumes lose snapshots.
func isShort(space image.Space) bool {
	return int64(space.Free) < diskbudget.Caches.Of(int64(space.Total))
}

// isOutdated reports whether the alarms of a measurement may no longer be true.
func (m *layerSizes) isOutdated(space image.Space) bool {
	if isShort(space) != isShort(m.space) {
		return true
	}

	change := max(space.Free, m.space.Free) - min(space.Free, m.space.Free)
	return isShort(space) && (change > space.Floor/8 || time.Since(m.at) > layerShortBaseline)
}

// alarms names the container with the most files, if the disk is short of space, and those files make the difference.
func (m *layerSizes) alarms() []api.Alarm {
	floor := uint64(diskbudget.History.Of(int64(m.space.Total)))
	missing := floor - min(floor, m.space.Free)
	if !isShort(m.space) || m.largest.size() < max(missing, floor/4) {
		return nil
	}

	_, name, _ := workload.SplitKey(m.largest.key)
	text := fmt.Sprintf("the disk is short of space, and %s has %d MiB of files outside its volumes", name, m.largest.size()>>20)
	if m.largest.anonymous > m.largest.layer {
		text += ", mostly in " + strings.Join(m.largest.paths, " or ")
	}

	first := "Delete some of the container's files"
	if m.largest.isStopped {
		first = "Start the container, and delete some of its files"
	}

	hint := fmt.Sprintf("%s with `%s`. To discard all of them, run `%s`, and deploy again.",
		first, cmdline.Format("colloid exec %s rm FILE", name), cmdline.Format("colloid delete %s", name))
	return []api.Alarm{api.AlarmWorkloadFillingDisk.Warning(text, hint).ForWorkload(m.largest.key).ForItem("files")}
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

// measuredContainer is a copy of the fields of an instance that lead to its files.
type measuredContainer struct {
	fileHolder
	run     containerRun
	volumes string // the directory of its anonymous volumes, or ""
	group   cgroup.Group
	mayKill bool // it is running without a disk limit, and is not being stopped
}

// measure returns the sizes of the containers' files. Only the containers that may be killed for them are in sizes.
func (w *layerWatch) measure(space image.Space) layerSizes {
	now := layerSizes{at: time.Now(), space: space, sizes: map[containerRun]uint64{}}
	var containers []measuredContainer
	w.s.do(func() {
		for id, i := range w.s.instances {
			// A denied instance has no files, and lacks a spec if that could not be decoded.
			if i.spec == nil || i.phase == phaseDenied || i.spec.Runtime != workload.RuntimeOCI {
				continue
			}

			kept := w.s.containers.Kept
			containers = append(containers, measuredContainer{
				fileHolder: fileHolder{key: i.key, paths: i.spec.AnonymousVolumes(), isStopped: i.phase != phaseRunning},
				run:        containerRun{id, i.epoch, kept.Layer(i.key, id.Slot, i.spec)},
				volumes:    kept.Volumes(i.key, id.Slot, i.spec),
				group:      w.s.options.Groups.Path(i.group),
				mayKill:    i.phase == phaseRunning && i.spec.DiskMiB == 0 && i.forcedReason == "",
			})
		}
	})

	now.kept = map[string]uint64{}
	for _, layer := range w.s.containers.Kept.Layers() {
		now.kept[layer] = image.KeptLayerSize(layer, space)
	}

	now.largest = w.largestStopped(now.kept, space)
	for _, c := range containers {
		deleted, deletedInVolumes := procfs.DeletedFiles(c.group.Members(), c.volumes)
		c.layer = now.kept[c.run.kept]
		if c.mayKill {
			c.layer = max(c.layer, w.s.images.LayerSize(c.run.id.String(), space)) + deleted
			now.sizes[c.run] = c.layer
		}

		if c.volumes != "" {
			c.anonymous = image.KeptLayerSize(c.volumes, space) + deletedInVolumes
		}
		if c.size() > now.largest.size() {
			now.largest = c.fileHolder
		}
	}

	return now
}

// largestStopped returns the workload with the most files that no instance uses. layers has the sizes of the kept layers.
func (w *layerWatch) largestStopped(layers map[string]uint64, space image.Space) (largest fileHolder) {
	totals := map[string]uint64{}
	for _, part := range w.s.containers.Kept.Stopped() {
		size, isMeasured := layers[part.Directory]
		if !isMeasured {
			size = image.KeptLayerSize(part.Directory, space)
		}

		totals[part.Key] += size
		if totals[part.Key] > largest.size() {
			largest = fileHolder{key: part.Key, layer: totals[part.Key], isStopped: true}
		}
	}
	return largest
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
