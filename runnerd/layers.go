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
	// layerInterval is how often the free space is checked, unless a writer could use it up sooner.
	layerInterval = time.Second
	// These are the shortest intervals while the free space stays, and while it shrinks.
	layerIdleIntervalMin = 100 * time.Millisecond
	layerBusyIntervalMin = 5 * time.Millisecond
	// fastWriter is the speed, in bytes per second, with which an idle container is assumed to begin writing.
	fastWriter = 1 << 30

	// layerBaseline is how often the writable layers are measured while there is space.
	layerBaseline = 5 * time.Minute
	// layerShortBaseline takes its place while the disk is short of space, so that an alarm follows the files.
	layerShortBaseline = 30 * time.Second
	// cleaningTime is how long an operator gets to delete files after starting a container that has filled the disk.
	cleaningTime = 5 * time.Minute
)

// layerWatch stops a container that is filling the disk through its writable layer or its anonymous volumes, which the kernel
// cannot limit without project quotas. It does so before the volumes lose their space, because kept files stay. Before that, it names
// the container with the most files. It runs on a goroutine of its own.
type layerWatch struct {
	s        *Supervisor
	baseline layerSizes
	last     layerSizes
	stopped  string // the kept layer of the container that was stopped last
}

// containerRun identifies one run of a container. Each has a new layer, unless the layer is kept.
type containerRun struct {
	id      InstanceID
	epoch   int
	kept    string // the directory of a kept layer
	volumes string // the directory of its anonymous volumes, or ""
}

// layerSizes is one measurement.
type layerSizes struct {
	at    time.Time
	took  time.Duration
	space image.Space
	sizes map[containerRun]uint64
	kept  map[string]uint64 // all kept layers and anonymous volumes by directory, also those of stopped containers

	// lead is the space that the present writers will take before the next measurement has ended.
	lead uint64
	// cleaning is the run in which an operator is probably deleting files.
	cleaning containerRun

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
	var free uint64
	var at time.Time
	for {
		space := w.s.images.Space()
		speed := float64(free-min(free, space.Free)) / time.Since(at).Seconds()
		free, at = space.Free, time.Now()
		w.check(space, uint64(2*speed*w.last.took.Seconds()))

		select {
		case <-w.s.quit:
			return
		case <-time.After(checkInterval(space, speed)):
		}
	}
}

// checkInterval returns how long the next check can wait if the disk is losing speed bytes per second.
func checkInterval(space image.Space, speed float64) time.Duration {
	if space.Total == 0 { // it is unknown
		return layerInterval
	}

	room := float64(space.Free - min(space.Free, stopFloor(space)))
	if room == 0 {
		room = float64(space.Free)
	}

	seconds := max(room/fastWriter, layerIdleIntervalMin.Seconds())
	if speed > 0 {
		seconds = min(seconds, max(room/speed/2, layerBusyIntervalMin.Seconds()))
	}
	return time.Duration(min(seconds, layerInterval.Seconds()) * float64(time.Second))
}

// volumesFloor returns the free space at which the volumes have none left.
func volumesFloor(space image.Space) uint64 { return uint64(diskbudget.History.Of(int64(space.Total))) }

// spaceStep returns the least loss of space that tells who is filling the disk.
func spaceStep(space image.Space) uint64 {
	return (uint64(diskbudget.Logs.Of(int64(space.Total))) - volumesFloor(space)) / 4
}

// stopFloor returns the free space below which a growing container is stopped. Unused images and old logs have gone by then.
func stopFloor(space image.Space) uint64 { return volumesFloor(space) + 3*spaceStep(space) }

func (m *layerSizes) isNearlyFull() bool { return m.space.Free < stopFloor(m.space)+m.lead }

// endangersHost leaves some space above the daemons' own floor for the time that it takes to notice a writer.
func endangersHost(space image.Space) bool { return space.Free < 2*space.Floor }

// isDue reports whether the layers must be measured again. next has only the free space.
func (w *layerWatch) isDue(next *layerSizes) bool {
	if next.isNearlyFull() && next.space.Free+spaceStep(next.space) <= w.last.space.Free {
		return true
	}
	if time.Since(w.last.at) < max(layerInterval, 10*w.last.took) {
		return false // measuring large layers is slow
	}

	return endangersHost(next.space) || time.Since(w.last.at) > layerBaseline || w.last.isOutdated(next.space)
}

// check stops the container that is filling the disk, if there is one. While the disk has space, it only renews the
// baseline against which growth is measured.
func (w *layerWatch) check(space image.Space, lead uint64) {
	if !w.isDue(&layerSizes{space: space, lead: lead}) {
		return
	}

	now := w.measure(space)
	now.lead = lead
	culprit, found, isSettled := findCulprit(&w.baseline, &now)
	if found {
		w.stop(culprit)
		now = w.measure(w.s.images.Space()) // what it has written meanwhile must not count against its next run
	}

	w.last = now
	if isSettled {
		w.baseline = now
	}
	w.s.post(func() { w.s.fileAlarms = now.alarms() })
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

// diskFillers has the time at which each workload without a kept layer was last killed for filling the disk, by key.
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
	group   cgroup.Group
	isNew   bool // it has run for less than cleaningTime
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
				key: i.key, paths: i.spec.AnonymousVolumes(), isStopped: i.phase != phaseRunning,
				run:     containerRun{id, i.epoch, kept.Layer(i.key, id.Slot, i.spec), kept.Volumes(i.key, id.Slot, i.spec)},
				group:   w.s.options.Groups.Path(i.group),
				isNew:   i.phase == phaseRunning && i.process.Age() < cleaningTime,
				mayKill: i.phase == phaseRunning && i.spec.DiskMiB == 0 && i.forcedReason == "",
			})
		}
	})

	now.kept = map[string]uint64{}
	for _, part := range w.s.containers.Kept.Parts() {
		now.kept[part] = image.KeptLayerSize(part, space)
	}

	now.largest = w.largestStopped(now.kept, space)
	for _, c := range containers {
		deleted, deletedInVolumes := procfs.DeletedFiles(c.group.Members(), c.run.volumes)
		c.layer = now.kept[c.run.kept]
		c.anonymous = now.kept[c.run.volumes] + deletedInVolumes
		if c.mayKill {
			c.layer = max(c.layer, w.s.images.LayerSize(c.run.id.String(), space)) + deleted
			now.sizes[c.run] = c.size()
		}
		if c.isNew && c.run.kept != "" && c.run.kept == w.stopped {
			now.cleaning = c.run
		}
		if c.size() > now.largest.size() {
			now.largest = c.fileHolder
		}
	}

	now.took = time.Since(now.at)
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

// findCulprit returns the container whose files have grown most between two measurements, if the disk is nearly full and
// the containers' files took at least half of the space that was lost. A pull or a replicated volume that fills the disk thus stops nothing.
// isSettled is false while the disk is nearly full, but too little has changed to decide.
func findCulprit(before, now *layerSizes) (culprit containerRun, found, isSettled bool) {
	if before.at.IsZero() || !now.isNearlyFull() {
		return culprit, false, true
	}

	var most, total uint64
	for run, size := range now.sizes {
		growth := size - min(size, max(before.sizes[run], before.kept[run.kept]+before.kept[run.volumes]))
		total += growth
		if growth > most {
			culprit, most = run, growth
		}
	}

	space := now.space
	lost := before.space.Free - min(before.space.Free, space.Free)
	if max(lost, total) < spaceStep(space) {
		return culprit, false, false
	}
	if total < lost/2 || total == 0 {
		return culprit, false, true
	}

	// A stop gains the volumes nothing if other files have taken their space. The daemons still need the rest of the disk.
	protectsVolumes := space.Free+now.sizes[culprit] > volumesFloor(space) && culprit != now.cleaning
	protectsHost := endangersHost(space) && total >= space.Floor/4
	found = protectsVolumes || protectsHost
	return culprit, found, found
}
