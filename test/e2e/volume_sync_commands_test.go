package e2e

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

type listedSnapshot struct {
	ID, Reason string
	Cells      []string
}

func (f *syncCounter) snapshots() []listedSnapshot {
	f.t.Helper()
	var history struct{ Snapshots []listedSnapshot }
	f.must(json.Unmarshal([]byte(f.volume(0, "history", "-o", "json")), &history))
	return history.Snapshots
}

// awaitSnapshot waits until some number of cells have a snapshot for a reason, and returns the newest one's ID.
func (f *syncCounter) awaitSnapshot(reason string, cells int) (id string) {
	f.t.Helper()
	f.wait(fmt.Sprintf("a snapshot (%s) on %d cells", reason, cells), func(context.Context) error {
		snapshots := f.snapshots()
		i := slices.IndexFunc(snapshots, func(s listedSnapshot) bool { return s.Reason == reason && len(s.Cells) == cells })
		if i < 0 {
			return fmt.Errorf("the history is %+v", snapshots)
		}
		id = snapshots[i].ID
		return nil
	})

	return id
}

func (f *syncCounter) expectKind(want string) {
	f.t.Helper()
	rows := strings.Split(strings.TrimSpace(f.run(f.owner, 0, "volumes")), "\n")
	if len(rows) != 2 || strings.Fields(rows[1])[1] != want {
		f.t.Fatalf("got the volumes %q, want one of the kind %s", rows, want)
	}
}

// writeMarker puts a file into the volume without syncing it.
func (f *syncCounter) writeMarker(content string) {
	f.must(os.WriteFile(f.markerPath(), []byte(content), 0o644))
}

func (f *syncCounter) markerPath() string {
	return filepath.Join(f.owner.Directory, "mountd/groups/db-0/live/data/marker")
}

func (f *syncCounter) expectMarker(want string) {
	f.t.Helper()
	if got, err := os.ReadFile(f.markerPath()); err != nil || string(got) != want {
		f.t.Fatalf("the file has %.80q, %v; want %.80q", got, err, want)
	}
}

// rot changes a byte of some content in a cell's image, as a faulty disk would. It returns the sector and its number.
func (f *syncCounter) rot(cell *cluster.Cell, content string) (sector []byte, number int) {
	f.t.Helper()
	f.wait("the content in the image of "+cell.Name, func(context.Context) error {
		path := replicaPath(cell, "db-0/image")
		image, err := os.ReadFile(path)
		offset := bytes.Index(image, []byte(content))
		if err != nil || offset < 0 {
			return errors.Join(err, errors.New("it is missing"))
		}

		image[offset] = '!'
		number = offset / 512
		sector = image[number*512:][:512]
		return overwriteAt(path, sector, number*512)
	})

	return sector, number
}

// diverge is like rot, but the sector still verifies, as when a disk has lost a write together with its checksum.
func (f *syncCounter) diverge(cell *cluster.Cell, content string) {
	f.t.Helper()
	sector, number := f.rot(cell, content)
	sum := crc32.Checksum(sector, crc32.MakeTable(crc32.Castagnoli))
	f.must(overwriteAt(replicaPath(cell, "db-0/checksums"), binary.LittleEndian.AppendUint32(nil, sum), number*4))
}

func overwriteAt(path string, data []byte, offset int) error {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = file.WriteAt(data, int64(offset))
	return errors.Join(err, file.Close())
}

func TestSyncVolumeSnapshotsAndScrub(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	const marker = "written but never synced"
	f := startSyncCounter(t, 3)
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file("volume data /data size=64mb"))
	f.served(f.Running(), "ok")
	f.expectKind("sync")
	if snapshots := f.snapshots(); len(snapshots) > 0 {
		t.Fatalf("a new volume has the snapshots %+v", snapshots)
	}

	f.countTo(2)
	f.writeMarker(marker)
	shims := f.owner.Running("runnerd-shim")
	first := strings.Fields(f.volume(0, "snapshot"))[0]
	f.awaitSnapshot("manual", 3)

	f.run(f.Cells[0], 0, "apply", "-f", f.file("volume data /data size=64mb every=2s keep=1"))
	f.countTo(3)
	f.writeMarker("a mistake")
	f.awaitSnapshot("automatic", 3)
	f.run(f.Cells[0], 0, "apply", "-f", f.file("volume data /data size=64mb"))
	if now := f.owner.Running("runnerd-shim"); fmt.Sprint(now) != fmt.Sprint(shims) {
		t.Fatalf("the workload was restarted: %v, then %v", shims, now)
	}

	f.volume(0, "restore", first)
	f.expectCount(2)
	f.expectMarker(marker)
	f.volume(0, "restore", f.awaitSnapshot("before restore", 3))
	f.expectCount(3)
	f.expectMarker("a mistake")

	// A trim clears the blocks of a deleted file on every replica.
	deleted := strings.Repeat("deleted ", 1<<19)
	f.writeMarker(deleted)
	f.must(shellIn(f.owner.Directory, `cd mountd/groups/db-0; sync -f live; rm live/data/marker; sync -f live`))

	for _, cell := range f.Cells {
		f.wait("a trim on "+cell.Name, func(context.Context) error {
			image, err := os.ReadFile(replicaPath(cell, "db-0/image"))
			if err == nil && bytes.Contains(image, []byte(deleted[:1<<20])) {
				err = errors.New("the image still has the deleted file")
			}
			return err
		})
	}

	// The scrub repairs the owner's image.
	const precious = "content that only one block has"
	f.writeMarker(precious)
	f.must(shellIn(f.owner.Directory, "sync -f mountd/groups/db-0/live"))
	if output := f.volume(0, "scrub"); strings.Count(output, "matches the others") != 3 {
		t.Fatalf("a scrub of intact replicas printed %q", output)
	}

	damaged := f.owner
	f.diverge(damaged, precious)

	output := f.run(f.others()[0], 0, "volume", "scrub", "db")
	for _, want := range []string{damaged.Name + ": its replica differs", damaged.Name + ": its replica has been rebuilt"} {
		if !strings.Contains(output, want) {
			t.Fatalf("the scrub printed %q, want %q", output, want)
		}
	}

	f.served(f.Running(), "ok")
	f.expectRetired(damaged)
	f.expectCount(3)
	f.expectMarker(precious)

	// The snapshots outlive the majority.
	survivor := f.others()[0]
	f.must(f.others()[1].Kill(), f.owner.Kill())
	f.awaitOutput(survivor, "only 1 of 3 replicas are reachable and working", "volumes")
	if archive := f.run(survivor, 0, "volume", "export", "db", "-", "--snapshot", first); !strings.Contains(archive, marker) {
		t.Fatal("the archive of the first snapshot lacks its file")
	}
}

func TestCopiedDamageDoesNotOutvoteTheIntactReplica(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	const precious = "content that only one block has"
	f := startSyncCounter(t, 3)
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings))
	f.served(f.Running(), "ok")
	f.countTo(1)
	f.writeMarker(precious)
	f.must(shellIn(f.owner.Directory, "sync -f mountd/groups/db-0/live"))
	f.volume(0, "scrub") // all replicas have applied the write
	f.diverge(f.owner, precious)

	rebuilt := f.others()[0]
	f.must(rebuilt.Kill())
	f.served(f.Running(), "degraded")
	f.must(os.RemoveAll(replicaPath(rebuilt, "db-0")), rebuilt.Start(t.Context()))
	f.served(f.Running(), "ok")
	if output := f.volume(1, "scrub"); strings.Contains(output, "set aside") {
		t.Fatalf("the scrub printed %q", output)
	}

	f.awaitOutput(f.owner, "no majority shows which replica is right", "volumes")
}

// With two cells, the failure of the spare stops nothing, and only an operator lets the spare take over.
func TestSyncVolumeOfModuleOnTwoCells(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncCounter(t, 2)
	f.allow()
	module, err := os.ReadFile(f.Program("hello.wasm"))
	f.must(err)
	f.applyText("stateful db { module file://%s; sha256 %x; replication sync; volume data /data size=64mb; mem 64mb\n"+
		"capabilities kv_read,kv_write,clock,random,env,stdio,fs_read,fs_write }", f.Program("hello.wasm"), sha256.Sum256(module))
	f.served(f.Running(), "ok")
	f.awaitOutput(f.owner, "ada\n", "wasm", "invoke", "--function", "sign", "db", "ada")

	spare := f.others()[0]
	f.must(spare.Kill())
	f.served(f.Running(), "degraded")
	f.awaitOutput(f.owner, "ada\nbob\n", "wasm", "invoke", "--function", "sign", "db", "bob")
	f.must(shellIn(f.owner.Directory, "sync -f mountd/groups/db-0/live"), spare.Start(t.Context()))
	f.served(f.Running(), "ok")
	if output := f.volume(0, "scrub"); strings.Count(output, "matches the others") != 2 {
		t.Fatalf("the scrub printed %q", output)
	}

	f.must(f.owner.Kill())
	f.awaitOutput(spare, "colloid volumes promote", "volumes")
	f.volume(1, "promote") // nobody confirms
	f.volume(0, "promote", "--yes")
	f.awaitOutput(spare, "ada\nbob\ncyd\n", "wasm", "invoke", "--function", "sign", "db", "cyd")
}

// No cell can open a TCP connection to the third, so its replica depends on the cluster network.
func TestSyncVolumeBehindNAT(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	routers := []cluster.Router{cluster.NoRouter, cluster.NoRouter, cluster.PortRestricted}
	f := &syncCounter{fixture: startWith(t, cluster.Options{Routers: routers, Helpers: append(syncHelpers, "bpfd")})}
	watch(t, f.Cluster)
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings))
	f.served(f.Running(), "ok")
	const content = "through the tunnel"
	f.wait("the workload to start", func(context.Context) error { return os.WriteFile(f.markerPath(), []byte(content), 0o644) })
	f.must(shellIn(f.owner.Directory, "sync -f mountd/groups/db-0/live"), f.owner.PowerOff())
	f.served(f.Running(), "degraded")
	f.expectMarker(content)
}
