package e2e

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

const (
	privateMountsFlag  = "COLLOID_E2E_PRIVATE_MOUNTS"
	withoutSyncFlag    = "COLLOID_E2E_WITHOUT_FDATASYNC"
	syncWatchdogPeriod = 4 * time.Minute
)

var syncHelpers = []string{"blockd", "mountd"}

// inPrivateMounts reports whether the test runs in a mount namespace of its own. If not, it runs the test again in one.
func inPrivateMounts(t *testing.T) bool {
	t.Helper()
	if os.Getenv(privateMountsFlag) != "" {
		return true
	}

	command := testInPrivateMounts(t, t.Name())
	command.Stdout = t.Output()
	command.Stderr = command.Stdout
	if err := command.Run(); err != nil {
		t.Fatal(err)
	}

	return false
}

// testInPrivateMounts returns a command that runs the named test in a mount namespace of its own.
func testInPrivateMounts(t *testing.T, name string) *exec.Cmd {
	t.Helper()
	testenv.Needs(t, testenv.Containers, testenv.BlockDevices)
	if testing.Short() {
		t.Skip("starts real cells: not with -short")
	}

	directory, err := programsOf(cluster.Options{Helpers: syncHelpers})
	if err != nil {
		t.Fatal(err)
	}

	testenv.Admit(t, testenv.Light)
	command := exec.Command("/proc/self/exe", "-test.run=^"+name+"$", "-test.v")
	command.Env = append(os.Environ(), privateMountsFlag+"=1", testenv.AdmittedVariable+"=1", "COLLOID_E2E_PROGRAMS="+directory)
	command.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	return command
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

// syncFixture runs databases on one synchronous volume, under clients that never stop. Each cell keeps its replica on an
// ext4 file system of its own, from which a power cut discards everything that was not synced.
type syncFixture struct {
	databaseFixture
	databases   []*testDatabase
	watchdog    *time.Timer
	random      *rand.Rand
	stopClients func()
	witness     *cluster.Witness // of two cells
}

func startSyncDatabases(t *testing.T, cells int) *syncFixture {
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("COLLOID_SYNC_SEED"), fmt.Sprint(time.Now().Unix())), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("COLLOID_SYNC_SEED=%d", seed)

	c := startContainerCells(t, cells, nil, func(cl *cluster.Cluster) error {
		for cell := range cells {
			if err := cl.WriteHelperPolicy(cell, "mountd", cluster.SyncPolicy); err != nil {
				return err
			}
		}

		if os.Getenv(withoutSyncFlag) != "" {
			if err := removeSync(cl); err != nil {
				return err
			}
		}

		return shellIn(cl.Directory, `for c in $(seq -f cell-%g `+strconv.Itoa(cells)+`); do
			mkdir -p $c/blockd; mkfs.ext4 -q -m 0 -b 4096 $c/disk 3G; mount -o loop $c/disk $c/blockd; done`)
	}, "blockd", "mountd", "backup")

	f := &syncFixture{databases: append(slices.Clone(testDatabases), mariaDB), watchdog: watch(t, c.Cluster)}
	f.fixture = c.fixture
	f.random = rand.New(rand.NewPCG(seed, 0))
	t.Cleanup(f.diagnose)
	f.acknowledged = map[*testDatabase][]int{}
	c.registry.Push(t, "pg:1", debimage.PostgreSQL(t))
	c.registry.Push(t, "redis:1", debimage.Redis(t))
	c.registry.Push(t, "sqlite:1", sqliteImage(t))
	c.registry.Push(t, "mariadb:1", debimage.MariaDB(t))
	f.must(cluster.WaitSyncCells(t.Context(), f.Cells))

	// MariaDB first runs as in mariadb-install-db, because it cannot recover from a crash before its first checkpoint.
	f.applyText(`stateful db { image %s; port 15432:5432 mode=host; replication sync; failover_after 2s; volume pg /var/lib/postgresql size=256mb }
		stateful redis { image %s; port 16379:6379 mode=host; replication sync; group db; volume redis /data size=256mb every=3s
			command redis-server --protected-mode no --appendonly yes --appendfsync always --enable-debug-command yes }
		stateful sqlite { image %s; port 17000:7000 mode=host; replication sync; group db; volume sqlite /data size=256mb }
		stateful mariadb { image %s; port 13306:3306 mode=host; replication sync; group db; volume mariadb /data size=256mb
			command sh -ec "test -e /data/ibdata1 || mariadbd --bootstrap </dev/null; exec mariadbd --skip-name-resolve" }`,
		c.in("pg:1"), c.in("redis:1"), c.in("sqlite:1"), c.in("mariadb:1"))

	f.served(f.Running(), "ok")
	for _, db := range f.databases {
		f.query(db, db.create)
	}

	// The image runs initdb with --no-sync. The other calls give the control a sound state to fall back to.
	f.must(shellIn(f.owner.Directory, "sync -f mountd/groups/db-0/live; sync -f ../cell-?/blockd"))
	f.startClients()
	f.awaitWrites()
	return f
}

// removeSync makes the cells run the unchanged blockd under a filter that skips fdatasync.
func removeSync(c *cluster.Cluster) error {
	path := c.Program("blockd")
	script := fmt.Sprintf("#!/bin/sh\nexec %s nosync %s.real \"$@\"\n", c.Program("misbehave"), path)
	return errors.Join(os.Rename(path, path+".real"), os.WriteFile(path, []byte(script), 0o755))
}

func (f *syncFixture) diagnose() {
	// The control is expected to fail, and each request for logs waits for the cell that is off.
	if !f.t.Failed() || os.Getenv(withoutSyncFlag) != "" {
		return
	}

	for _, cell := range f.Running() {
		for _, command := range []string{"volumes", "status", "logs db", "logs mariadb", "logs redis", "logs sqlite"} {
			result, err := cell.Run(context.Background(), strings.Fields(command)...)
			output := result.Output + result.Errors
			f.t.Logf("%s: %s: %v\n%s", cell.Name, command, err, output[max(0, len(output)-2000):])
		}
	}
}

// startClients inserts numbers into each database, on whichever cell answers. The clients pause for several times as
// long as a write took, which leaves CPU time for the cells and still has a write in flight at most faults.
func (f *syncFixture) startClients() {
	ctx, cancel := context.WithCancel(f.t.Context())
	var clients sync.WaitGroup
	f.next += 10_000_000
	first := f.next

	for _, db := range f.databases {
		clients.Go(func() {
			for n, cell := first, 0; ctx.Err() == nil; n++ {
				began := time.Now()
				if _, err := f.ask(f.Cells[cell], db, fmt.Sprintf(db.insert, n), time.Second); err != nil {
					cell = (cell + 1) % len(f.Cells)
					time.Sleep(50 * time.Millisecond)
					continue
				}

				f.mutex.Lock()
				f.acknowledged[db] = append(f.acknowledged[db], n)
				f.mutex.Unlock()
				time.Sleep(min(3*time.Since(began), 100*time.Millisecond))
			}
		})
	}

	f.stopClients = func() {
		cancel()
		clients.Wait()
	}
	f.t.Cleanup(f.stopClients)
}

// awaitWrites waits until each database has acknowledged a write that began after the call, and finds the owner.
func (f *syncFixture) awaitWrites() {
	f.t.Helper()
	before := f.written()
	f.must(cluster.WaitFor(f.t.Context(), 90*time.Second, "acknowledged writes", func(context.Context) error {
		now := f.written()
		for _, db := range f.databases {
			if len(now[db]) < len(before[db])+2 {
				return errors.New(db.name + " accepts too few")
			}
		}
		return nil
	}))

	f.served(f.Running(), "ok", "degraded")
}

// verify runs each database's own check, and looks for every write that has ever been acknowledged.
func (f *syncFixture) verify() {
	f.t.Helper()
	required := f.written()
	var summary []string
	isIntact := true

	for _, db := range f.databases {
		if result := f.query(db, db.check); result != "ok" {
			f.t.Errorf("%s is corrupt: %s", db.name, result)
			isIntact = false
		}

		present := map[string]bool{}
		for n := range strings.FieldsSeq(f.query(db, db.list)) {
			present[n] = true
		}

		lost := slices.DeleteFunc(slices.Clone(required[db]), func(n int) bool { return present[strconv.Itoa(n)] })
		if len(lost) > 0 {
			f.t.Errorf("%s %s: %d of %d, starting with %d", db.name, lostWrites, len(lost), len(required[db]), lost[0])
			isIntact = false
		}

		summary = append(summary, fmt.Sprint(db.name, " ", len(required[db])))
	}

	if !isIntact {
		f.t.FailNow()
	}

	f.t.Logf("%s: %s", noLoss, strings.Join(summary, ", "))
}

// These are the results that the control looks for.
const (
	lostWrites = "lost acknowledged writes"
	lostFlush  = "no follower's disk has the last acknowledged flush"
	noLoss     = "all acknowledged writes are present"
)

// checkRollback verifies the databases in a snapshot that has the given writes, and again after undoing that rollback.
func (f *syncFixture) checkRollback(snapshot string, writes map[*testDatabase][]int) {
	f.watchdog.Reset(syncWatchdogPeriod)
	f.served(f.Running(), "ok")
	f.stopClients()
	all := f.written()

	f.volume(0, "restore", snapshot)
	f.acknowledged = writes
	f.verify()

	undo := regexp.MustCompile(`(?m)^(\w+) .* before restore`).FindStringSubmatch(f.volume(0, "history"))
	f.volume(0, "restore", undo[1])
	f.acknowledged = all
	f.verify()
	f.startClients()
}

// checkImages compares the replicas under load, and then stops the databases and runs e2fsck on each replica.
func (f *syncFixture) checkImages() {
	f.watchdog.Reset(syncWatchdogPeriod)
	f.served(f.Running(), "ok")
	if output := f.volume(0, "scrub"); strings.Count(output, "matches the others") != len(f.Cells) {
		f.t.Fatalf("the replicas differ:\n%s", output)
	}

	f.stopClients()
	for _, name := range []string{"db", "redis", "sqlite", "mariadb"} {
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

// survive causes a fault and waits until all databases accept writes again. The next fault may therefore meet replicas
// that are still recovering from this one.
func (f *syncFixture) survive(number int, fault syncFault) {
	f.watchdog.Reset(syncWatchdogPeriod)
	f.t.Logf("fault %d: %s, with the volume on %s", number, fault.name, f.owner.Name)
	began := time.Now()
	fault.run(f)
	f.awaitWrites()
	f.t.Logf("survived %s in %.1f s", fault.name, time.Since(began).Seconds())
}

// The full tier runs one fault of each main kind. The soak runs 200 random ones.
//
// COLLOID_SYNC_FAULTS overrides that with names of faults, or with a duration for random ones. COLLOID_SYNC_SEED repeats
// a random sequence, though not its timing.
func TestSyncVolumeLosesNoAcknowledgedWrite(t *testing.T) {
	testenv.Full(t) // not parallel: it saturates the disk, which would stall every fsync of the other tests
	testenv.Admit(t, testenv.Exclusive)
	if !inPrivateMounts(t) {
		return
	}

	startSyncDatabases(t, 3).soak(faultDeck{faults: syncFaults, fullTier: fullTierFaults, soakCount: 200})
}

// faultDeck holds the faults of a soak.
type faultDeck struct {
	faults    []syncFault
	fullTier  string // the names of those that the full tier runs
	soakCount int
}

func (f *syncFixture) soak(deck faultDeck) {
	count := 0
	early := f.written()
	snapshot := strings.Fields(f.volume(0, "snapshot"))[0]

	backups := f.startBackups()
	stopSnapshots := f.churnSnapshots(snapshot)
	for fault := range f.chooseFaults(deck, os.Getenv("COLLOID_SYNC_FAULTS")) {
		count++
		f.survive(count, fault)
		if count%5 == 0 { // no row is ever deleted, so a loss cannot go unnoticed
			f.verify()
		}
	}

	stopSnapshots()
	f.verify()
	f.checkRestore(backups)
	f.checkRollback(snapshot, early)
	f.checkImages()
	f.t.Logf("survived %d faults", count)
}

func (f *syncFixture) chooseFaults(deck faultDeck, choice string) iter.Seq[syncFault] {
	limit, err := time.ParseDuration(choice)
	switch {
	case err == nil:
		end := time.Now().Add(limit)
		return f.randomFaults(deck.faults, func(int) bool { return time.Now().Before(end) })
	case choice == "" && testenv.IsSoak():
		return f.randomFaults(deck.faults, func(done int) bool { return done < deck.soakCount })
	}

	var chosen []syncFault
	for name := range strings.FieldsSeq(cmp.Or(choice, deck.fullTier)) {
		i := slices.IndexFunc(deck.faults, func(fault syncFault) bool { return fault.name == name })
		if i < 0 {
			f.t.Fatalf("there is no fault %q", name)
		}
		chosen = append(chosen, deck.faults[i])
	}

	return slices.Values(chosen)
}

// randomFaults deals faults from a shuffled deck, so that a long run is sure to contain every kind.
func (f *syncFixture) randomFaults(faults []syncFault, more func(done int) bool) iter.Seq[syncFault] {
	var deck []syncFault
	for _, fault := range faults {
		deck = append(deck, slices.Repeat([]syncFault{fault}, fault.weight)...)
	}

	return func(yield func(syncFault) bool) {
		for done := 0; more(done); done++ {
			if done%len(deck) == 0 {
				f.random.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
			}
			if !yield(deck[done%len(deck)]) {
				return
			}
		}
	}
}

// This control shows that the test above can detect a loss.
//
// The kernel writes dirty pages back when it likes. A power cut may therefore lose nothing, so the control has several.
// It may also leave replicas or databases that never start again, and then only the followers' disks can show the loss.
func TestSyncVolumeLosesWritesWithoutFdatasync(t *testing.T) {
	testenv.Full(t)
	testenv.Admit(t, testenv.Exclusive) // not parallel: it saturates the disk
	command := testInPrivateMounts(t, "TestSyncVolumeLosesNoAcknowledgedWrite")
	command.Env = append(command.Env, withoutSyncFlag+"=1", "COLLOID_SYNC_FAULTS=cut-all cut-all cut-all")
	output, err := command.CombinedOutput()
	if bytes.Contains(output, []byte("--- SKIP")) {
		t.Skipf("%s", output)
	}

	losses := regexp.MustCompile(`\w+ `+lostWrites+`.*`).FindAll(output, -1)
	lastLostFlush := bytes.LastIndex(output, []byte(lostFlush))
	switch {
	case len(losses) > 0:
		t.Logf("the disks showed a loss: %v\n%s", lastLostFlush >= 0, bytes.Join(losses, []byte("\n")))
	case lastLostFlush < 0:
		t.Fatalf("the test found no loss: %v\n%s", err, output)
	case bytes.Contains(output[lastLostFlush:], []byte(noLoss)):
		t.Fatalf("the disks lost a flush, but the clients noticed nothing:\n%s", output)
	default:
		t.Logf("the disks lost a flush, and the databases did not recover:\n%s", output)
	}
}
