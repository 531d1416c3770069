package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/e2e/cluster"
	"colloid.net/e2e/debimage"
	"colloid.net/internal/testtier"
)

const (
	privateMountsFlag  = "COLLOID_E2E_PRIVATE_MOUNTS"
	syncWatchdogPeriod = 4 * time.Minute
)

var syncHelpers = []string{"blockd", "mountd"}

// inPrivateMounts reports whether the test runs in a mount namespace of its own. If not, it runs the test again in one.
func inPrivateMounts(t *testing.T) bool {
	t.Helper()
	needRoot(t, "synchronous volumes are mounted by root alone")
	if os.Getenv(privateMountsFlag) != "" {
		return true
	}
	for _, path := range []string{"/dev/fuse", "/dev/loop-control"} {
		if _, err := os.Stat(path); err != nil || testing.Short() {
			t.Skip("needs " + path + ", and does not run with -short")
		}
	}
	directory, err := programs()
	if err != nil {
		t.Fatal(err)
	}
	command := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v")
	command.Env = append(os.Environ(), privateMountsFlag+"=1", "COLLOID_E2E_PROGRAMS="+directory)
	command.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	command.Stdout = t.Output()
	command.Stderr = command.Stdout
	if err := command.Run(); err != nil {
		t.Fatal(err)
	}
	return false
}

// watch kills all cells unless the result is reset in time. That aborts their FUSE connections and detaches their loop
// devices, which could otherwise block sync(2) for the whole machine.
func watch(t *testing.T, c *cluster.Cluster) *time.Timer {
	timer := time.AfterFunc(syncWatchdogPeriod, func() {
		t.Error("the test is stuck; killing all cells")
		for _, cell := range c.Cells {
			for _, pid := range cell.Processes() {
				unix.Kill(pid, unix.SIGKILL)
			}
		}
	})
	t.Cleanup(func() { timer.Stop() })
	return timer
}

// syncFixture runs databases on one synchronous volume. Each cell keeps its replica on an ext4 file system of its own,
// from which a power cut discards everything that was not synced.
type syncFixture struct {
	databaseFixture
	databases []*testDatabase
	watchdog  *time.Timer
}

func startSyncDatabases(t *testing.T) *syncFixture {
	c := startContainersOn(t, nil, func(cl *cluster.Cluster) error {
		for cell := range 3 {
			if err := cl.WriteHelperPolicy(cell, "mountd", cluster.SyncPolicy); err != nil {
				return err
			}
		}
		return shellIn(cl.Directory, `for c in cell-1 cell-2 cell-3; do
			mkdir -p $c/blockd; mkfs.ext4 -q -m 0 -b 4096 $c/disk 3G; mount -o loop $c/disk $c/blockd; done`)
	}, syncHelpers...)
	f := &syncFixture{databases: testDatabases, watchdog: watch(t, c.Cluster)}
	f.fixture = c.fixture
	t.Cleanup(func() {
		if t.Failed() && f.owner != nil {
			for _, arguments := range [][]string{{"volumes"}, {"status"}, {"logs", "db"}} {
				result, err := f.owner.Run(context.Background(), arguments...)
				t.Logf("%v: %v\n%s%s", arguments, err, result.Output, result.Errors)
			}
		}
	})
	f.acknowledged = map[*testDatabase][]int{}
	c.registry.Push(t, "pg:1", debimage.PostgreSQL(t))
	c.registry.Push(t, "redis:1", debimage.Redis(t))
	c.registry.Push(t, "sqlite:1", sqliteImage(t))
	f.must(cluster.WaitSyncCells(t.Context(), f.Cells))
	f.applyText(`stateful db { image %s; port 15432:5432; replication sync; volume pg /var/lib/postgresql }
		stateful redis { image %s; port 16379:6379; replication sync; group db; volume redis /data
			command redis-server --protected-mode no --appendonly yes --appendfsync always --enable-debug-command yes }
		stateful sqlite { image %s; port 17000:7000; replication sync; group db; volume sqlite /data }`,
		c.in("pg:1"), c.in("redis:1"), c.in("sqlite:1"))
	f.served(f.Running(), "ok")
	for _, db := range f.databases {
		f.query(db, db.create)
	}
	f.must(shellIn(f.owner.Directory, "sync -f mountd/groups/db-0/live")) // the image runs initdb with --no-sync
	return f
}

// write inserts numbers into each database, on whichever cell answers, until the result is called.
func (f *syncFixture) write() (stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	var clients sync.WaitGroup
	f.next += 1_000_000
	for _, db := range f.databases {
		clients.Go(func() {
			for n, cell := f.next, 0; ctx.Err() == nil; n++ {
				if _, err := f.ask(f.Cells[cell], db, fmt.Sprintf(db.insert, n), time.Second); err != nil {
					cell = (cell + 1) % len(f.Cells)
				} else {
					f.mutex.Lock()
					f.acknowledged[db] = append(f.acknowledged[db], n)
					f.mutex.Unlock()
				}
				time.Sleep(10 * time.Millisecond)
			}
		})
	}
	stop = func() {
		cancel()
		clients.Wait()
	}
	f.t.Cleanup(stop)
	return stop
}

// awaitWrites waits until each database has acknowledged more writes.
func (f *syncFixture) awaitWrites(count int) {
	f.t.Helper()
	before := f.written()
	f.must(cluster.WaitFor(f.t.Context(), time.Minute, "acknowledged writes", func(context.Context) error {
		now := f.written()
		for _, db := range f.databases {
			if len(now[db]) < len(before[db])+count {
				return errors.New(db.name + " accepts too few")
			}
		}
		return nil
	}))
}

// survive causes a fault under load, and checks that the cells that it returns have every acknowledged write.
func (f *syncFixture) survive(name string, fault func() (serving []*cluster.Cell)) {
	f.t.Helper()
	f.watchdog.Reset(syncWatchdogPeriod)
	f.served(f.Running(), "ok")
	stop := f.write()
	f.awaitWrites(10)
	start := time.Now()
	serving := fault()
	f.served(serving, "ok", "degraded")
	mounted := time.Since(start)
	f.awaitWrites(2)
	f.t.Logf("%s: mounted after %.1f s, all databases writable after %.1f s", name, mounted.Seconds(), time.Since(start).Seconds())
	stop()
	f.verify(name, serving, maps.Clone(f.acknowledged))
}

func (f *syncFixture) powerOff(cells ...*cluster.Cell) {
	const ext4Shutdown, noLogFlush = 0x8004587d, 2
	for _, cell := range cells {
		cell.Pause()
	}
	for _, cell := range cells {
		mount, err := os.Open(filepath.Join(cell.Directory, "blockd"))
		f.must(err, unix.IoctlSetPointerInt(int(mount.Fd()), ext4Shutdown, noLogFlush), mount.Close(), cell.PowerOff())
	}
}

func (f *syncFixture) powerOn(cells ...*cluster.Cell) {
	for _, cell := range cells {
		f.must(shellIn(cell.Directory, "mount -o loop disk blockd"), cell.PowerOn(f.t.Context()))
	}
}

// instances returns the processes of the databases on the owner that outlast a connection.
func (f *syncFixture) instances() []int {
	return slices.Sorted(maps.Keys(f.owner.Running("runnerd-shim")))
}

// restartDaemon checks that the workloads do not notice how a daemon of the owner exits and starts again.
func (f *syncFixture) restartDaemon(name string, signal unix.Signal) {
	owner := f.owner
	before := f.instances()
	f.survive(fmt.Sprint(name, " ", unix.SignalName(signal)), func() []*cluster.Cell {
		f.wait(name+" to run", func(context.Context) error {
			if n, err := owner.SignalProgram(name, signal); n != 1 {
				return fmt.Errorf("signalled %d processes: %w", n, err)
			}
			return nil
		})
		f.awaitWrites(20)
		return []*cluster.Cell{owner}
	})
	if after := f.instances(); len(before) == 0 || !slices.Equal(before, after) {
		f.t.Fatalf("restarting %s changed the instances from %v to %v", name, before, after)
	}
}

func (f *syncFixture) loseOwner() {
	var victim *cluster.Cell
	f.survive("power cut of the owner", func() []*cluster.Cell {
		victim = f.owner
		f.powerOff(victim)
		return f.Running()
	})
	f.powerOn(victim)
}

// loseAll leaves the owner off at first, so that the data must come from what the other replicas had synced.
func (f *syncFixture) loseAll() {
	var victim *cluster.Cell
	f.survive("power cut of all cells", func() []*cluster.Cell {
		victim = f.owner
		others := f.others()
		f.powerOff(f.Cells...)
		f.powerOn(others...)
		return others
	})
	f.powerOn(victim)
}

// isolateOwner applies and mends a fault that leaves the owner's mount in place while another cell takes over.
func (f *syncFixture) isolateOwner(name string, cause, mend func(*cluster.Cell) error) {
	var victim *cluster.Cell
	f.survive(name, func() []*cluster.Cell {
		victim = f.owner
		others := f.others()
		f.must(cause(victim))
		f.served(others, "degraded")
		f.must(mend(victim))
		return others
	})
	f.wait("the former owner to unmount", func(context.Context) error {
		if mounts := cluster.MountsBelow(filepath.Join(victim.Directory, "mountd")); len(mounts) > 0 {
			return fmt.Errorf("mounted: %v", mounts)
		}
		return nil
	})
}

// loseDisk replaces a follower's replica, and cuts the owner's power as soon as the volume reports that it is whole again.
func (f *syncFixture) loseDisk() {
	f.served(f.Running(), "ok")
	victim := f.others()[0]
	f.powerOff(victim)
	f.served(f.Running(), "degraded")
	f.must(shellIn(victim.Directory, "mkfs.ext4 -q -F -m 0 -b 4096 disk"))
	f.powerOn(victim)
	f.loseOwner()
}

// loseOwnerDuringCatchUp makes a follower miss more writes than the log holds, and removes the owner as it returns.
func (f *syncFixture) loseOwnerDuringCatchUp() {
	var victim *cluster.Cell
	f.survive("power cut of the owner during a catch-up", func() []*cluster.Cell {
		victim = f.owner
		behind := f.others()[0]
		f.powerOff(behind)
		f.writeBallast()
		f.powerOn(behind)
		time.Sleep(rand.N(2 * time.Second))
		f.powerOff(victim)
		return f.Running()
	})
	f.powerOn(victim)
}

// fillDisks checks that the volume keeps working, through a checkpoint, while no host has any space left.
func (f *syncFixture) fillDisks() {
	f.survive("full disks", func() []*cluster.Cell {
		for _, cell := range f.Cells {
			f.must(shellIn(cell.Directory, "fallocate -l 3G blockd/filler || cat /dev/zero >>blockd/filler || :"))
		}
		f.writeBallast()
		return f.Running()
	})
	for _, cell := range f.Cells {
		f.must(os.Remove(filepath.Join(cell.Directory, "blockd/filler")))
	}
}

// writeBallast writes more than the log holds.
func (f *syncFixture) writeBallast() {
	f.must(shellIn(f.owner.Directory, "dd if=/dev/urandom of=mountd/groups/db-0/live/ballast bs=1M count=80 conv=fsync"))
}

// killHolder checks that the workloads start again on a new mount.
func (f *syncFixture) killHolder() {
	f.survive("kill of the holder", func() []*cluster.Cell {
		for pid := range f.owner.Running("mountd") {
			if arguments, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); strings.Contains(string(arguments), "\x00hold\x00") {
				f.must(unix.Kill(pid, unix.SIGKILL))
				return f.Running()
			}
		}
		f.t.Fatal("the owner has no holder")
		return nil
	})
}

func (f *syncFixture) drainOwner() {
	var id string
	f.survive("drain", func() []*cluster.Cell {
		status, err := f.owner.Status(f.t.Context())
		f.must(err)
		id = status.Cell.ID
		f.drain()
		return f.others()
	})
	f.run(f.owner, 0, "uncordon", id)
}

// exportAndImport replaces the data with an export that was taken under load.
func (f *syncFixture) exportAndImport() {
	f.watchdog.Reset(syncWatchdogPeriod)
	f.served(f.Running(), "ok")
	stop := f.write()
	f.awaitWrites(10)
	before := f.written()
	archive := filepath.Join(f.t.TempDir(), "db.tar")
	f.volume(0, "export", archive)
	stop()
	f.volume(0, "import", archive, "--force")
	f.verify("export and import", f.Running(), before)
	f.must(os.Remove(archive))
}

// checkImages stops the databases and runs e2fsck on each replica.
func (f *syncFixture) checkImages() {
	f.watchdog.Reset(syncWatchdogPeriod)
	f.served(f.Running(), "ok")
	for _, name := range []string{"db", "redis", "sqlite"} {
		f.run(f.owner, 0, "delete", "stateful."+name)
	}
	for _, cell := range f.Cells {
		f.wait("a clean file system on "+cell.Name, func(context.Context) error {
			if mounts := cluster.MountsBelow(filepath.Join(f.owner.Directory, "mountd")); len(mounts) > 0 {
				return fmt.Errorf("mounted: %v", mounts)
			}
			return shellIn(cell.Directory, "e2fsck -fn blockd/groups/db-0/image")
		})
	}
}

func (f *syncFixture) faults() []func() {
	pause := func(c *cluster.Cell) error { c.Pause(); return nil }
	resume := func(c *cluster.Cell) error { c.Resume(); return nil }
	deafen := func(c *cluster.Cell) error { return c.Deafen(f.others()...) }
	return []func(){
		f.loseOwner,
		func() { f.restartDaemon("blockd", unix.SIGKILL) },
		f.loseAll,
		f.drainOwner,
		// The rest run only in the soak.
		func() { f.isolateOwner("partition", (*cluster.Cell).Cut, (*cluster.Cell).Heal) },
		func() { f.isolateOwner("one-way partition", deafen, (*cluster.Cell).Hear) },
		func() { f.isolateOwner("pause", pause, resume) },
		f.loseOwnerDuringCatchUp,
		f.loseDisk,
		f.exportAndImport,
		f.fillDisks,
		f.killHolder,
		func() { f.restartDaemon("blockd", unix.SIGUSR2) },
		func() { f.restartDaemon("mountd", unix.SIGKILL) },
		func() { f.restartDaemon("meshd", unix.SIGKILL) },
	}
}

// The soak runs each fault once, and then random ones. COLLOID_SYNC_FAULTS selects faults by number instead.
func TestSyncVolumeLosesNoAcknowledgedWrite(t *testing.T) {
	testtier.Full(t) // not parallel: it saturates the disk, which would stall every fsync of the other tests
	if !inPrivateMounts(t) {
		return
	}
	f := startSyncDatabases(t)
	faults := f.faults()
	chosen := faults[:4]
	if list := strings.Fields(os.Getenv("COLLOID_SYNC_FAULTS")); len(list) > 0 {
		chosen = nil
		for _, word := range list {
			number, err := strconv.Atoi(word)
			f.must(err)
			chosen = append(chosen, faults[number])
		}
	} else if testtier.IsSoak() {
		chosen = slices.Clone(faults)
		for len(chosen) < 200 {
			chosen = append(chosen, faults[rand.N(len(faults))])
		}
	}
	for _, fault := range chosen {
		fault()
	}
	f.checkImages()
}
