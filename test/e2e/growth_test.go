package e2e

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

func TestDeploysAndFailoversLeaveNothingBehind(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	d := startDeploying(t, 3)
	before := d.footprint()
	d.round()
	d.failOver()
	d.round()

	// Disk, memory and keys grow until the history of eight revisions is full.
	d.assertNoGrowth(before, "descriptors", "mounts", "rules", "links")
}

func TestSoakOfAThousandDeploys(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	testenv.Admit(t, testenv.Heavy)
	const workloads = 10
	rounds := testenv.Size(12, 100)
	d := startDeploying(t, workloads)
	var before map[string]int64

	for round := 2; round <= rounds; round++ {
		d.round()
		if round%20 == 5 {
			d.failOver()
		}

		if round%30 == 10 {
			now := d.footprint()
			t.Logf("after %d deploys: %v", round*workloads, now)
			if before == nil {
				before = now
			}
		}
	}

	d.assertNoGrowth(before, slices.Sorted(maps.Keys(before))...)
}

// deploying updates workloads again and again. Only one cell fails, so that the daemons of the others keep their leaks.
type deploying struct {
	networked
	workloads, version int
	victim             *cluster.Cell
	survivors          []*cluster.Cell
}

func startDeploying(t *testing.T, workloads int) *deploying {
	d := &deploying{networked: startNetworked(t, cluster.Options{}, nil), workloads: workloads}
	d.survivors = d.Cells
	d.awaitRest()
	d.round()
	// The cell with the most instances gets some of them back from each rebalance.
	d.victim = slices.MaxFunc(d.Cells, func(a, b *cluster.Cell) int { return d.instancesOn(a) - d.instancesOn(b) })
	d.survivors = d.elsewhere(d.victim)
	return d
}

func (d *deploying) instancesOn(cell *cluster.Cell) int {
	status, err := cell.Status(d.t.Context())
	if err != nil {
		d.t.Fatal(err)
	}
	return status.Cells[slices.IndexFunc(status.Cells, func(c api.CellInfo) bool { return c.Self })].Instances
}

// round deploys a new image to every workload.
func (d *deploying) round() {
	var blocks []string
	for i := range d.workloads {
		if i%5 == 0 {
			d.version++
			d.pushRelease(d.version, 1<<10)
		}
		blocks = append(blocks, fmt.Sprintf("spread w%d { image %s }", i, d.in(fmt.Sprint("web:", d.version))))
	}

	d.run(d.survivors[0], 0, "apply", "-f", d.file(strings.Join(blocks, "\n")))
	d.awaitReady()
}

func (d *deploying) awaitReady() {
	d.await(d.survivors[0], "all workloads", func(s *api.Status) bool {
		return !slices.ContainsFunc(s.Workloads, func(w api.WorkloadStatus) bool { return w.Ready < 1 })
	})
}

// awaitRest waits until all cells take work and no instance is starting or stopping.
func (d *deploying) awaitRest() {
	d.waitLong("rest", func(ctx context.Context) error {
		time.Sleep(100 * time.Millisecond)
		status, err := d.survivors[0].Status(ctx)
		if err != nil {
			return err
		}

		isOut := func(c api.CellInfo) bool { return !c.InPlacement }
		isChanging := func(w api.WorkloadStatus) bool { return w.Ready != 1 || len(w.Instances) != 1 }
		if len(status.Cells) < len(d.Cells) || slices.ContainsFunc(status.Cells, isOut) || slices.ContainsFunc(status.Workloads, isChanging) {
			return fmt.Errorf("%+v, %+v", status.Cells, status.Workloads)
		}

		return nil
	})
}

// rebalance puts every workload on the cell that it had at first.
func (d *deploying) rebalance() {
	d.waitLong("the original placement", func(ctx context.Context) error {
		d.awaitRest()
		output, err := d.survivors[0].Command(ctx, "cluster", "rebalance")
		if err == nil && !strings.Contains(output, "nothing to move") {
			err = errors.New(output)
		}
		return err
	})
}

func (d *deploying) failOver() {
	d.rebalance()
	status, err := d.victim.Status(d.t.Context())
	if err = errors.Join(err, d.victim.Kill()); err != nil {
		d.t.Fatal(err)
	}

	d.await(d.survivors[0], "the failover", func(s *api.Status) bool {
		servesElsewhere := func(i api.InstanceInfo) bool { return i.State == "ready" && i.Cell != status.Cell.ID }
		return !slices.ContainsFunc(s.Workloads, func(w api.WorkloadStatus) bool { return !slices.ContainsFunc(w.Instances, servesElsewhere) })
	})
	if err := d.victim.Start(d.t.Context()); err != nil {
		d.t.Fatal(err)
	}
}

// footprint measures all cells at rest. Memory and descriptors are those of the survivors' daemons.
func (d *deploying) footprint() map[string]int64 {
	d.rebalance()
	sum := map[string]int64{}
	for _, cell := range d.Cells {
		status, err := cell.Status(d.t.Context())
		if err != nil {
			d.t.Fatal(err)
		}

		sum["keys"] += int64(status.Cell.Keys)
		sum["disk"] += diskUse(cell.Directory)
		mounts, _ := os.ReadFile("/proc/self/mountinfo")
		sum["mounts"] += int64(strings.Count(string(mounts), " "+cell.Directory+"/"))
		sum["rules"] += d.words(cell, "nft", "--stateless", "list", "ruleset")
		sum["links"] += d.words(cell, "ip", "-brief", "link")
	}

	for _, cell := range d.survivors {
		for _, pid := range cell.Processes() {
			command, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			program, arguments, _ := strings.Cut(string(command), "\x00")
			isDaemon := slices.Contains([]string{"meshd", "runnerd", "bpfd"}, filepath.Base(program)) && strings.HasPrefix(arguments, "-")
			if !isDaemon {
				continue
			}

			descriptors, _ := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
			sum["descriptors"] += int64(len(descriptors))
			sum["memory"] += residentBytes(pid)
		}
	}

	return sum
}

// residentBytes returns the resident memory of a daemon. Its shared memory is the rings between meshd and a helper, whose
// pages are resident in both, so each counts half of them.
func residentBytes(pid int) int64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	var kibibytes int64
	for line := range strings.Lines(string(status)) {
		var name string
		var size int64
		_, _ = fmt.Sscan(line, &name, &size)
		switch name {
		case "RssAnon:", "RssFile:":
			kibibytes += size
		case "RssShmem:":
			kibibytes += size / 2
		}
	}

	return kibibytes << 10
}

// words returns the number of words that a command prints in a cell's network namespace.
func (d *deploying) words(cell *cluster.Cell, command ...string) int64 {
	var output []byte
	err := cell.Do(func() (err error) {
		output, err = exec.Command(command[0], command[1:]...).Output()
		return err
	})
	if err != nil {
		d.t.Fatalf("%v: %v", command, err)
	}

	return int64(len(strings.Fields(string(output))))
}

// diskUse returns the bytes in a cell's directory. It leaves out the containers' roots, which show the images again, and
// the audit journals and usage samples, which are limited only at a size or an age that a test does not reach.
func diskUse(directory string) (bytes int64) {
	_ = filepath.WalkDir(directory, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && (entry.Name() == "rootfs" || entry.Name() == "usage") {
			return filepath.SkipDir
		}
		var stat unix.Stat_t
		if !strings.HasPrefix(filepath.Base(path), "audit") && unix.Lstat(path, &stat) == nil {
			bytes += stat.Blocks * 512
		}
		return nil
	})

	return bytes
}

// assertNoGrowth waits until the named quantities are at most 10 % above their earlier values. Some leftovers, such as
// tombstones, are removed in the background.
func (d *deploying) assertNoGrowth(before map[string]int64, names ...string) {
	var now map[string]int64
	err := cluster.WaitFor(d.t.Context(), 6*time.Minute, "the earlier footprint", func(context.Context) error {
		now = d.footprint()
		for _, name := range names {
			if before[name] == 0 || now[name] > before[name]*11/10 {
				time.Sleep(time.Second)
				return fmt.Errorf("%s went from %d to %d", name, before[name], now[name])
			}
		}
		return nil
	})

	d.t.Logf("before: %v\nafter:  %v", before, now)
	if err != nil {
		d.t.Error(err)
	}
}
