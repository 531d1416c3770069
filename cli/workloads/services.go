package workloads

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// setImageVolumes records the paths that an image declares with VOLUME, and warns of those that are not mounted.
func (d *Desired) setImageVolumes(declared []string) {
	d.IsInspected = true
	for _, volume := range slices.Sorted(slices.Values(declared)) {
		volume = path.Join("/", volume)
		isAbove := func(mount string) bool { return mount != "" && strings.HasPrefix(volume+"/", mount+"/") }
		isMounted := slices.ContainsFunc(d.mounts, isAbove)

		// A path that has a volume is recorded too, in case that is removed. One that has a copy of local files is not.
		isKept := d.Spec.KeepsFiles() && workload.ValidFilePath(volume) && (!isMounted || d.Spec.Mounts(volume))
		if isKept && !slices.Contains(d.Spec.ImageVolumes, volume) {
			d.Spec.ImageVolumes = append(d.Spec.ImageVolumes, volume)
		}

		switch {
		case isMounted || (d.Spec.DockerCompatible && d.Spec.Job):
		case isKept:
			d.addNote("warning: %s: the image keeps data in %.200q, which stays on one host and is lost in a failover, "+
				"drain or host reboot\n"+
				"  Add `volumes: [%.200q]` to the service before it stores anything there.", client.NameOf(d.Key), volume, volume)
		default:
			d.addNote("warning: %s: the image keeps data in %.200q, which is lost at every restart\n"+
				"  Add a volume there in a stateful block, or a tmpfs if the data is temporary.", client.NameOf(d.Key), volume)
		}
	}
}

// inspectPinnedImages finds the VOLUMEs of the new images that services name by their digest. Such an image needs no
// registry to be applied, so a failure is only a warning.
func inspectPinnedImages(tags *images.TagResolver, stored map[string]*workload.Spec, all []Desired) error {
	ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
	defer cancel()

	for i := range all {
		d := &all[i]
		previous := stored[cmp.Or(d.basis, d.Key)]
		isSameImage := previous != nil && previous.KeepsFiles() && previous.ImageDigest == d.Spec.ImageDigest
		isKnown := isSameImage || d.IsInspected || len(d.Spec.ImageVolumes) > 0
		if d.needsDigest() || !d.Spec.KeepsFiles() || isKnown {
			continue
		}

		resolved, err := tags.Inspect(ctx, d.Spec.Image+"@"+images.Digest(d.Spec))
		if err == nil {
			d.setImageVolumes(resolved.Volumes)
		} else {
			d.addNote("warning: %s: cannot read which VOLUMEs the image declares: %v\n"+
				"  Mount a volume wherever the image keeps data. Otherwise an update may discard that data.", client.NameOf(d.Key), err)
		}

		d.Encoded, err = workload.Encode(d.Spec)
		if err != nil {
			return Rejected(client.NameOf(d.Key) + ": " + err.Error())
		}
	}

	return nil
}

// keepFiles lets a service find the files that cells have kept for it. held is the entry under which it is stored. A
// service that was deleted gets a new incarnation, and thus new containers.
func (d *Desired) keepFiles(held *client.Stored) (err error) {
	if !d.Spec.KeepsFiles() || len(held.Entries) == 0 {
		return nil
	}

	d.Spec.Incarnation = uint16(1 + held.Entries[0].Sequence%math.MaxUint16)
	for _, v := range client.LiveValues(held) {
		old, invalid := workload.Decode(v.Value)
		if invalid != nil {
			continue
		}

		d.Spec.Incarnation = old.Incarnation
		d.Spec.LastCells = old.LastCells
		// An image that was not inspected is the previous one, or is taken for a version of it.
		if !d.IsInspected && len(d.Spec.ImageVolumes) == 0 {
			d.Spec.ImageVolumes = old.ImageVolumes
		}
	}

	d.Encoded, err = workload.Encode(d.Spec)
	return err
}

// lastCellsMax bounds the size of workload.Spec.LastCells.
const lastCellsMax = 64

// noteLastCells records where the replicas of a service run. One with volumes returns to those anyway. w may be nil.
func noteLastCells(spec *workload.Spec, w *api.WorkloadStatus) {
	hasOnlyLocalFiles := spec.KeepsFiles() && len(spec.Volumes) == 0
	if w == nil || w.EveryCell || !hasOnlyLocalFiles {
		return
	}

	for _, i := range w.Instances {
		cell, err := strconv.ParseUint(i.Cell, 16, 64)
		if err != nil || i.State == api.InstanceUnreachable || uint(i.Slot) >= lastCellsMax {
			continue
		}

		for len(spec.LastCells) <= i.Slot {
			spec.LastCells = append(spec.LastCells, 0)
		}
		spec.LastCells[i.Slot] = cell
	}
}

// selectServices returns the blocks of the named services and of their dependencies, or all if there are no names.
func selectServices(p *compose.Project, blocks []workload.Block, names []string) ([]workload.Block, error) {
	if len(names) == 0 {
		return blocks, nil
	}

	selected := map[string]bool{}
	for _, name := range names {
		at := slices.IndexFunc(blocks, func(b workload.Block) bool { return b.Name == name || b.Name == p.WorkloadName(name) })
		if at < 0 {
			return nil, exit.Errorf(exit.Usage, "the project has no service %.80q\n  If that is a file, name it with -f.", name)
		}
		selected[blocks[at].Name] = true
	}

	for _, block := range slices.Backward(blocks) { // dependencies come first
		for _, dependency := range block.Spec.DependsOn {
			selected[dependency.Name] = selected[dependency.Name] || selected[block.Name]
		}
	}

	return slices.DeleteFunc(slices.Clone(blocks), func(b workload.Block) bool { return !selected[b.Name] }), nil
}

// storedKey returns the key of the workload with a name, whatever its kind, or "".
func storedKey(specs map[string]*workload.Spec, name string) string {
	for key := range specs {
		if client.NameOf(key) == name {
			return key
		}
	}

	return ""
}

// findDependencies notes which of a one-off job's dependencies are missing or stopped. specs holds the cluster's workloads.
func (f *jobFlags) findDependencies(dependencies []workload.Block, specs map[string]*workload.Spec) {
	for _, block := range dependencies {
		switch key := storedKey(specs, block.Name); {
		case key == "":
			f.missing = append(f.missing, block)
		case specs[key].Replicas == 0 && specs[key].StoppedReplicas > 0:
			f.stopped = append(f.stopped, key)
		default:
			continue
		}

		f.awaited = append(f.awaited, block)
	}
}

// startDependencies starts the stopped dependencies of a one-off job, and applies those that the cluster lacks.
func (f *jobFlags) startDependencies(ctx context.Context, a *client.App) error {
	defer redirectOutput(a, a.Errors)() // standard output belongs to the job

	if len(f.stopped) > 0 {
		if err := editWorkloads(ctx, a, f.stopped, WaitFlags{}, starting, markStarted); err != nil {
			return err
		}
	}
	if len(f.missing) == 0 {
		return nil
	}

	var all []Desired
	for _, block := range f.missing {
		d, err := f.files.prepareBlock(a, block)
		if err != nil {
			return Rejected(err.Error())
		}
		all = append(all, d)
	}

	if err := complete(a, all, false); err != nil {
		return err
	}
	printWorkloadNotes(a, all)

	return ApplyFlags{Wait: WaitFlags{Timeout: fillTimeout}}.Apply(ctx, a, all, nil)
}

func redirectOutput(a *client.App, to io.Writer) (restore func()) {
	original := a.Output
	a.Output = to
	return func() { a.Output = original }
}

// stopOrder divides workloads into the groups in which to stop them, so that a Compose service outlives its dependants.
func stopOrder(specs map[string]*workload.Spec, keys []string) (groups [][]string) {
	for len(keys) > 0 {
		needed := map[string]bool{}
		for _, key := range keys {
			if spec := specs[key]; spec != nil && spec.DockerCompatible {
				for _, dependency := range spec.DependsOn {
					needed[dependency.Name] = true
				}
			}
		}

		free := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return needed[client.NameOf(key)] })
		if len(free) == 0 { // concurrent edits can form a cycle
			free = keys
		}

		groups = append(groups, free)
		keys = slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return slices.Contains(free, key) })
	}

	return groups
}

// exitMargin is how long a stop may take besides the grace period that a workload sets.
const exitMargin = 30 * time.Second

// stopDependants stops the workloads that must exit before others, and returns the keys of the rest.
func stopDependants(ctx context.Context, a *client.App, specs map[string]*workload.Spec, keys []string) ([]string, error) {
	groups := stopOrder(specs, keys)
	for ; len(groups) > 1; groups = groups[1:] {
		if err := editWorkloads(ctx, a, groups[0], WaitFlags{}, "stopping", markStopped); err != nil {
			return nil, err
		}

		start := time.Now()
		for _, key := range groups[0] {
			if specs[key] == nil {
				continue
			}

			deadline := start.Add(exitMargin + time.Duration(specs[key].StopGraceSeconds)*time.Second)
			if err := a.With(func(s *client.Session) error { return awaitExit(ctx, s, key, deadline) }); err != nil {
				return nil, err
			}
		}
	}

	return slices.Concat(groups...), nil
}

// awaitExit waits until a workload has no instances on live cells. It gives up at the deadline.
func awaitExit(ctx context.Context, s *client.Session, key string, deadline time.Time) error {
	err := s.Await(ctx, client.Within(time.Until(deadline), func() (bool, error) {
		w, err := workloadStatus(s, key)
		if err != nil {
			return false, fmt.Errorf("wait for %s to exit: %w", client.NameOf(key), err)
		}

		isReachable := func(i api.InstanceInfo) bool { return i.State != api.InstanceUnreachable }
		return !slices.ContainsFunc(w.Instances, isReachable), nil
	}))
	if !errors.Is(err, client.ErrTimeout) {
		return err
	}

	s.App.Talk("warning: %s has not exited yet; stopping its dependencies anyway", client.NameOf(key))
	return nil
}

// fetchSpecs is like storedSpecs, with a session of its own.
func fetchSpecs(a *client.App) (specs map[string]*workload.Spec, err error) {
	err = a.With(func(s *client.Session) error {
		specs, err = StoredSpecs(s)
		return err
	})

	return specs, err
}
