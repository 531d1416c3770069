package chaos

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

func dataPath(cell *cluster.Cell) string { return cell.VolumePath(volume, "live/data/random") }

// writeData overwrites a file in the live volume with random bytes, and returns them.
func (r *run) writeData(owner *cluster.Cell, size int) []byte {
	data := make([]byte, size)
	rand.Read(data)
	r.must(os.WriteFile(dataPath(owner), data, 0o644))
	return data
}

// stores holds if a running cell serves the volume with this counter and file.
func (r *run) stores(count int, data []byte) condition {
	return func() (problems error) {
		for _, cell := range r.Running() {
			if err := r.counts(count, cell)(); err != nil {
				problems = errors.Join(problems, fmt.Errorf("%s: %w", cell.Name, err))
				continue
			}
			got, err := os.ReadFile(dataPath(cell))
			return errors.Join(err, expect(bytes.Equal(got, data), "the file on %s differs", cell.Name))
		}

		return problems
	}
}

// losesOwner powers off the volume's owner and checks the data on its successor.
func (r *run) losesOwner(owner *cluster.Cell, count int, data []byte) {
	r.inject("power off "+owner.Name, owner.PowerOff)
	r.eventually("the new owner has exactly the committed bytes", r.stores(count, data))
	r.elapsed("volume_failover")
}

func lostReplica(r *run) {
	const size = 4 << 20
	r.start(cluster.Options{})
	r.deploy(3)
	owner := r.deployDB()
	data := r.writeData(owner, size)
	count := r.commit(owner)

	check := r.undisturbed(owner)

	// Both replicas lose their disks in turn, so that the final failover must use a rebuilt one.
	for _, cell := range r.Except(owner) {
		r.inject("erase the volume store of "+cell.Name, func() error {
			if err := cell.PowerOff(); err != nil {
				return err
			}
			if err := os.RemoveAll(filepath.Join(cell.Directory, "volumed")); err != nil {
				return err
			}
			return cell.PowerOn(r.ctx)
		})

		r.eventually("the replica is rebuilt", func() error {
			chunks, _ := filepath.Glob(cell.VolumePath(volume, "chunks/*/*"))
			stored := int64(0)
			for _, path := range chunks {
				if info, err := os.Stat(path); err == nil {
					stored += info.Size()
				}
			}
			return expect(stored >= size, "%s stores %d of %d bytes", cell.Name, stored, size)
		}, r.reports(func(s *api.Status) error {
			return expect(len(s.Volumes) == 1 && s.Volumes[0].State == "ok", "the volume is %+v", s.Volumes)
		}, r.Cells...))

		r.elapsed("rebuild")
	}

	check()
	r.losesOwner(owner, count, data)
}

func interruptedVolumeWrite(r *run) {
	const size = 16 << 20
	r.start(cluster.Options{})
	r.deploy(3)
	owner := r.deployDB()
	committed := r.writeData(owner, size)
	count := r.commit(owner)
	check := r.undisturbed(r.Except(owner)...)
	_, err := cluster.WaitVolume(r.ctx, r.Cells, volume, "ok")
	r.must(err)

	// The link fails before either replica can have all of the next snapshot.
	var sent atomic.Int64
	r.intercept(owner, func(frame []byte, forward func([]byte)) {
		if sent.Add(int64(len(frame))) < size*3/4 {
			forward(frame)
		}
	})

	written := r.writeData(owner, size)
	newer, err := owner.Count(r.ctx, http.MethodPost, dbPort)
	r.must(err)
	snapshot := make(chan error, 1)
	go func() { snapshot <- r.prints(owner, 0, "", "volume", "snapshot", "db")() }()
	r.await(func() error { return expect(sent.Load() >= size*3/4, "only %d bytes were sent", sent.Load()) })
	r.losesOwner(owner, count, committed)
	r.check("a partial snapshot is not acknowledged", expect(<-snapshot != nil, "the command succeeded"))

	sent.Store(math.MinInt64) // repair the link
	r.powerOn(owner)
	var branch string

	err = r.poll(func() error {
		output, err := owner.Command(r.ctx, "volume", "resolve", "db")
		branch = regexp.MustCompile(`(?m)^[0-9a-f]{12}`).FindString(output)
		return errors.Join(err, expect(branch != "", "no branch: %s", output))
	})
	if err == nil {
		r.await(r.prints(owner, 0, "", "volume", "resolve", "db", "--keep", branch))
		err = r.poll(r.stores(newer, written))
	}

	r.check("the interrupted write can be recovered from a branch", err)
	check()
}

func fullDisk(r *run) {
	const alarm = "no space left on device"
	r.start(cluster.Options{Cells: 2, Prepare: func(c *cluster.Cluster) (err error) {
		for _, name := range []string{"meshd", "runnerd"} {
			path := filepath.Join(c.Cells[0].Directory, name)
			err = errors.Join(err, os.MkdirAll(path, 0o711), unix.Mount("lab", path, "tmpfs", 0, "size=8m,mode=0711"))
		}
		return err
	}})

	r.deploy(2)
	full, other := r.Cells[0], r.Cells[1]
	check := r.undisturbed(r.Cells...)

	fill := func(daemon string) (free func() error) {
		path := filepath.Join(full.Directory, daemon, "filler")
		r.inject("fill the disk of "+daemon, func() error {
			err := os.WriteFile(path, make([]byte, 9<<20), 0o600)
			return expect(errors.Is(err, unix.ENOSPC), "filling the disk: %v", err)
		})
		return func() error { return os.Remove(path) }
	}

	priority := func(n int) []string { return r.applying(r.web(2, 1, fmt.Sprint("priority ", n))) }

	free := fill("meshd")
	r.check("a write uses the space that meshd has reserved", r.prints(full, 0, "", priority(9)...)())

	// Using up that reserve would take thousands of writes. Truncating a file releases what lies beyond its end.
	// meshd is stopped meanwhile, or its next write would reserve that space again.
	_, err := full.SignalProgram("meshd", unix.SIGSTOP)
	r.must(err)

	log := filepath.Join(full.Directory, "meshd/writes.log")
	info, err := os.Stat(log)
	r.must(err)
	r.must(os.Truncate(log, info.Size()))
	r.must(os.Chtimes(log, info.ModTime(), info.ModTime())) // or meshd would report the file as damaged

	// A release that is stored in a spare file frees the rest of that file, and the log would grow into that space.
	spares, err := filepath.Glob(filepath.Join(full.Directory, "meshd/bodies.spare*"))
	r.must(err)
	for _, spare := range spares {
		r.must(os.Remove(spare))
	}

	fill("meshd")

	_, err = full.SignalProgram("meshd", unix.SIGCONT)
	r.must(err)

	last := "" // the log's last page has space for a few writes
	err = errors.New("not tried")
	for n := 10; n < 120 && err != nil; n++ {
		last, err = r.colloid(full, "get", "web"), r.prints(full, 1, "full", priority(n)...)()
	}

	r.check("a write that cannot be stored is refused", err, r.prints(full, 0, last, "get", "web")())
	r.eventually("meshd raises an alarm", r.prints(full, 3, alarm, "status"))
	r.await(r.prints(other, 0, last, "get", "web")) // or the next write would be a conflict
	r.colloid(other, priority(2)...)
	r.eventually("the cell still receives changes", r.prints(full, 0, "priority 2\n", "get", "web"))
	r.inject("free space", free)
	r.recovers(r.prints(full, 0, "", priority(3)...))

	free = fill("runnerd")
	r.apply(other, r.idle())
	r.eventually("runnerd raises an alarm", r.prints(full, 3, alarm, "status"))
	r.inject("free space", free)
	r.recovers(idlers(full, 1))
	check()
}
