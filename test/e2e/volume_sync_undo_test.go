package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/volumed/holder"
)

// listUndoLog asks a cell's blockd directly, which is quick enough to catch a restore in the middle.
func (f *syncCounter) listUndoLog(cell *cluster.Cell) holder.Listing {
	f.t.Helper()
	s, err := holder.OpenSession(f.t.Context(), filepath.Join(cell.Directory, "mountd"), "db-0")
	f.must(err)
	defer s.Close()

	listing, err := s.List()
	f.must(err)
	return listing
}

func (f *syncCounter) takeSnapshot() string { return strings.Fields(f.volume(0, "snapshot"))[0] }

// awaitFiles waits until a script succeeds in the volume, wherever that is mounted.
func (f *syncCounter) awaitFiles(script string) {
	f.t.Helper()
	f.wait(script, func(context.Context) (err error) {
		for _, f.owner = range f.Running() {
			if err = shellIn(filepath.Dir(f.markerPath()), script); err == nil {
				break
			}
		}
		return err
	})
}

func TestUndoLogBeneathExt4(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deploySyncCounter(t, syncSettings)

	const overwrite = "dd if=/dev/urandom of=table bs=1M count=4 conv=notrunc; sync -f ."
	f.inVolume(overwrite + "; mkdir files; head -c 12M /dev/urandom | split -b 60k - files/; sha256sum table files/* >before; sync -f .")
	first := f.takeSnapshot()

	f.inVolume(overwrite)
	middle := f.takeSnapshot()
	_, err := f.owner.KillProgram("blockd")
	f.must(err)
	f.awaitFiles(overwrite + "; rm -rf files; sha256sum table >after; sync -f .; fstrim ..")
	f.served(f.Running(), "ok")
	f.volume(0, "rm-snapshot", middle)

	stopped := f.owner
	f.must(stopped.PowerOff())
	f.served(f.Running(), "degraded")
	f.volume(0, "restore", first)
	f.inVolume("sha256sum --quiet -c before; test ! -e after")
	f.volume(0, "restore", f.awaitSnapshot("before restore", 2))
	f.inVolume("sha256sum --quiet -c after; test ! -e files")

	f.must(shellIn(stopped.Directory, fmt.Sprintf(`%[1]s snapshots blockd/groups/db-0 | grep %[2]s
		%[1]s export blockd/groups/db-0 db.img %[2]s; e2fsck -p -E journal_only db.img; e2fsck -fn db.img
		mkdir old; mount -o loop db.img old; trap 'umount old' EXIT; (cd old/data; sha256sum --quiet -c before)`, f.Program("blockd"), first)))

	// The snapshots of a stopped workload can be read and deleted too.
	f.run(f.owner, 0, "stop", "db")
	testenv.Eventually(t, "the holder to exit", func() bool { return len(f.owner.Running("mountd")) == 1 })
	f.awaitOutput(f.owner, "data/files/aa", "volume", "files", "db", first, "data/files")

	deletion := []string{"volume", "rm-snapshot", "db"}
	for _, s := range f.snapshots() {
		deletion = append(deletion, s.ID)
	}
	f.run(f.owner, 0, deletion...)
	f.wait("the history to be freed", func(context.Context) error {
		for _, cell := range f.Running() {
			if size := diskbudget.Allocated(replicaPath(cell, "db-0/history")); size > 2<<20 {
				return fmt.Errorf("it has %d bytes on %s", size, cell.Name)
			}
		}
		return nil
	})
}

func TestAFailureAtAnyStepOfARollbackLeavesTheOldDataOrTheNew(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	const rewrite = "dd if=/dev/urandom of=table bs=1M count=24 conv=notrunc; cksum table >sum; sync -f ."
	f := deploySyncCounter(t, syncSettings)
	f.inVolume(rewrite)
	target := f.takeSnapshot()

	isUnmounted := func() bool { return len(cluster.MountsBelow(filepath.Join(f.owner.Directory, "mountd"))) == 0 }
	isCopying := func() bool { return f.listUndoLog(f.owner).IsIncomplete }
	hasCopied := func() bool { return !isCopying() }
	for _, test := range []struct {
		victim string // a program, or "" for the host
		steps  []func() bool
	}{
		{"", []func() bool{isUnmounted}}, {"", []func() bool{isCopying}}, {"", []func() bool{isCopying, hasCopied}},
		{"blockd", []func() bool{isCopying}}, {"volumed", []func() bool{isCopying}},
	} {
		f.watchdog.Reset(syncWatchdogPeriod)
		f.inVolume("touch later; " + rewrite)
		undos := strings.Count(fmt.Sprint(f.snapshots()), "before restore")

		owner, finished := f.owner, make(chan bool, 1)
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			owner.Run(ctx, "volume", "restore", "db", target)
			finished <- true
		}()
		for _, isReached := range test.steps {
			for len(finished) == 0 && !isReached() {
				time.Sleep(time.Millisecond)
			}
		}

		if test.victim == "" {
			f.must(owner.PowerOff())
			f.served(f.Running(), "degraded")
			f.must(owner.PowerOn(t.Context()))
		} else {
			_, err := owner.KillProgram(test.victim)
			f.must(err)
		}
		cancel()
		<-finished

		// The snapshot of the replaced data is written together with the decision to roll back.
		f.awaitFiles("test -e sum")
		f.served(f.Running(), "ok")
		hasBegun := strings.Count(fmt.Sprint(f.snapshots()), "before restore") > undos
		t.Logf("the rollback had begun: %t", hasBegun)
		history := fmt.Sprint(f.snapshots())
		if result := strings.Index(history, "after restore"); hasBegun && (result < 0 || result > strings.Index(history, "before restore")) {
			t.Errorf("the history ends with the replaced data: %s", history)
		}

		f.expectCount(1)
		f.inVolume(fmt.Sprintf("cksum table | cmp - sum; if %t; then test ! -e later; else test -e later; fi", hasBegun))
		f.volume(0, "fsck")
	}
}

func TestRestoresWithoutUndoAndOfOneVolume(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncCounter(t, 1)
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file("replication sync; volume data /data size=64mb; volume logs /logs size=64mb"))
	f.served(f.Running(), "ok")
	f.countTo(1)
	first := f.takeSnapshot()
	archive := filepath.Join(t.TempDir(), "db.tar")
	f.volume(0, "export", archive)

	// A monitoring container that mounts the host's root has its own copy of every mount.
	monitor := exec.CommandContext(t.Context(), "sleep", "1000")
	monitor.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	f.must(monitor.Start())

	f.countTo(2)
	f.inVolume("touch ../logs/kept")
	later := f.takeSnapshot()
	f.withoutRestart(func() { f.expectRefusal("has no file", "volume", "restore", "db", first, "--only", "other") })
	f.volume(0, "restore", first, "--only", "data")
	f.expectCount(1)
	f.inVolume("test -e ../logs/kept")

	f.withoutRestart(func() { f.expectRefusal(later, "volume", "restore", "db", first, "--no-undo") })
	f.volume(0, "restore", first, "--no-undo", "--yes")
	f.inVolume("test ! -e ../logs/kept")
	if history := fmt.Sprint(f.snapshots()); strings.Contains(history, later) {
		t.Errorf("%s is still in %s", later, history)
	}

	f.must(shellIn("/", fmt.Sprintf("head -c -1024 %s >%[1]s.cut", archive)))
	f.expectRefusal("stay stopped", "volume", "import", "db", archive+".cut", "--no-undo", "--yes")
	f.awaitOutput(f.owner, "neither finished nor undone", "volumes")
	f.expectRefusal("unfinished", "volume", "fsck", "db", "--repair")
	f.volume(0, "import", archive)
	f.served(f.Running(), "ok")
	f.expectCount(1)
}

func TestACopyMayHaveTheOtherKindOfVolume(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncCounter(t, 1)
	f.deployAlone()
	f.inVolume("echo kept >kept; echo scrubbed row >deleted; sync -f .; rm deleted")

	for i, c := range []struct{ from, to, kind, helper string }{
		{"db", "plain", "snapshot", "volumed"}, {"plain", "back", "sync", "mountd"}, {"db", "same", "sync", "mountd"},
	} {
		file := filepath.Join(t.TempDir(), "copy.colloid")
		f.must(os.WriteFile(file, fmt.Appendf(nil, "stateful %s { process %s; port %d; replication %s; volume data /data size=64mb }",
			c.to, f.Program("hello"), int(f.port)+1+i, c.kind), 0o600))
		f.run(f.owner, 0, "apply", "-f", file, "--data-from", c.from)
		f.must(shellIn(f.owner.Directory, fmt.Sprintf("grep kept %s/groups/%s-0/live/data/kept", c.helper, c.to)))
	}

	f.must(shellIn(f.owner.Directory, "grep -rq 'scrubbed row' blockd/groups/db-0 && ! grep -rq 'scrubbed row' blockd/groups/same-0"))
}
