package blockd

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/blockpb"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

const pageSize = 4096

// badPage is a page of one of a replica's files that cannot be read until it has been overwritten whole.
type badPage struct {
	name        string
	offset      int64
	isRewritten atomic.Bool
}

// in returns the files of a replica with the page, which may be nil.
func (b *badPage) in(f *replicaFiles) store.Files {
	files := f.store()
	if b == nil {
		return files
	}

	place := map[string]struct {
		file *store.File
		base int64
	}{
		"log": {&files.Log, 0}, "log-end": {&files.LogEnd, 0}, "extents": {&files.Extents, 0},
		"checkpoint": {&files.Checkpoint, 0}, "checkpoint-copy": {&files.Checkpoint, store.SlotSize},
		"image": {&files.Image, 0}, fileHistory: {&files.Image, dataSizeMax},
		"checksums": {&files.Checksums, 0}, fileHistoryChecksums: {&files.Checksums, store.ChecksumBytes(dataSizeMax)},
	}[b.name]

	*place.file = badFile{*place.file, b, place.base + b.offset}
	files.Probe = func() error { return nil }
	files.PageSize = pageSize
	return files
}

type badFile struct {
	store.File
	page  *badPage
	start int64
}

func (f badFile) check(offset, length int64) error {
	if offset < f.start+pageSize && offset+length > f.start && !f.page.isRewritten.Load() {
		return unix.EIO
	}
	return nil
}

func (f badFile) Read(p []byte, offset int64) error {
	return cmp.Or(f.check(offset, int64(len(p))), f.File.Read(p, offset))
}

func (f badFile) change(offset, length int64, write func() error) error {
	if offset <= f.start && offset+length >= f.start+pageSize {
		f.page.isRewritten.Store(true)
	}
	if err := f.check(offset, length); err != nil {
		return err
	}
	return write()
}

func (f badFile) Write(p []byte, offset int64) error {
	return f.change(offset, int64(len(p)), func() error { return f.File.Write(p, offset) })
}

func (f badFile) Zero(offset, length int64) error {
	return f.change(offset, length, func() error { return f.File.Zero(offset, length) })
}

// writtenPages returns the offsets of the pages of a file that have other bytes than zeros.
func writtenPages(f *os.File) (offsets []int64) {
	page := make([]byte, pageSize)
	for offset, err := f.Seek(0, unix.SEEK_DATA); err == nil; offset, err = f.Seek(offset+pageSize, unix.SEEK_DATA) {
		if n, _ := f.ReadAt(page, offset); !store.IsZero(page[:n]) {
			offsets = append(offsets, offset)
		}
	}
	return offsets
}

// damage strikes a file of the stopped replica at some percentage of its content.
func (o *soleOwner) damage(name, fault string, percent int) {
	f, err := os.OpenFile(filepath.Join(o.directory, name), os.O_RDWR, 0)
	mustSucceed(o.t, err)
	defer f.Close()

	pages := writtenPages(f)
	offset := pages[(len(pages)-1)*percent/100]
	switch fault {
	case "flip":
		var b [1]byte
		f.ReadAt(b[:], offset+1)
		f.WriteAt([]byte{b[0] ^ 4}, offset+1)
	case "truncate":
		f.Truncate(offset)
	case "unreadable":
		f.WriteAt(make([]byte, pageSize), offset) // that is what a rescue sees
		o.badPage = &badPage{name: name, offset: offset}
	}
}

// quieten lets time pass until the replica has made a checkpoint of all its writes.
func (o *soleOwner) quieten() {
	o.await("a checkpoint", func() bool {
		o.skipped.Add(int64(time.Second))
		saved, err := os.ReadFile(filepath.Join(o.directory, "checkpoint"))
		copied, _ := os.ReadFile(filepath.Join(o.directory, "checkpoint-copy"))
		status := o.volume.replica.Status()
		applied := fmt.Appendf(nil, `"Index":%d,`, status.State.Index)
		return err == nil && status.LastIndex == status.State.Index && bytes.Contains(saved, applied) && bytes.Contains(copied, applied)
	})
}

// countLost fails for wrong data, and counts the extents that cannot be read.
func (o *soleOwner) countLost(read func([]byte, int64) error, letters string) (lost int) {
	data := make([]byte, extentSize)
	for i, letter := range []byte(letters) {
		err := read(data, int64(i)*extentSize)
		switch {
		case undo.IsLoss(err), errors.Is(err, holder.ErrLostBlocks):
			lost++
		case err != nil || bytes.Count(data, []byte{letter}) != extentSize:
			o.t.Fatalf("extent %d has %q to %q, want %q: %v", i, data[0], data[extentSize-1], letter, err)
		}
	}
	return lost
}

func TestDamageToALoneReplicaGivesCorrectDataOrAnErrorWithAWayOut(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	for i, name := range slices.Sorted(maps.Keys(new(replicaFiles).byName())) {
		for k, fault := range []string{"flip", "truncate", "unreadable"} {
			if !testenv.InSample(i+k, 3) {
				continue
			}

			t.Run(name+"/"+fault, func(t *testing.T) {
				t.Parallel()
				for _, percent := range []int{0, 50, 100} {
					t.Run(fmt.Sprint("quiet/", percent), func(t *testing.T) { damageQuietReplica(t, name, fault, percent) })
				}
				t.Run("busy", func(t *testing.T) { damageBusyReplica(t, name, fault) })
			})
		}
	}
}

// A replica that has been quiet for a while needs no record of its log. Only damage to its image or its checksums costs present data.
func damageQuietReplica(t *testing.T, name, fault string, percent int) {
	o := newSoleOwner(t)
	o.fill("abc")
	id := o.takeFor(volumepb.ReasonManual)
	o.fill("xy")
	o.awaitSnapshots(id)
	o.quieten()

	o.stop()
	o.damage(name, fault, percent)
	isRescued := name == "log" && fault == "truncate" // blockd refuses a log of the wrong size
	if isRescued {
		mustSucceed(t, rescueFiles(o.directory, &blockpb.Desired{Generation: 1 << 32}))
	}

	o.start(2)
	if lost := o.countLost(o.Read, "xyc"); lost > 0 && name != "image" && name != "checksums" {
		t.Errorf("%d extents are lost", lost)
	}

	s := o.session()
	image, err := s.Open(id)
	if err == nil && !image.Snapshot.IsUntrusted {
		o.countLost(readerOf(s), "abc")
	} else if !strings.HasPrefix(name, fileHistory) && !isRescued {
		t.Errorf("the snapshot is unusable: %v", err)
	}
	o.expectRestore()
}

// A replica that still needs its log may ask for a rescue, which warns of wrong data.
func damageBusyReplica(t *testing.T, name, fault string) {
	o := newSoleOwner(t)
	o.fill("abc")
	o.quieten()
	o.take()
	o.fill("xy")

	o.stop()
	o.damage(name, fault, 90)
	if err := o.tryStart(2); errors.Is(err, store.ErrDamaged) && name == "log" {
		mustSucceed(t, rescueFiles(o.directory, &blockpb.Desired{Generation: 1 << 32}))
		o.badPage = nil // the rescue has written the whole log
		o.start(2)
	} else {
		mustSucceed(t, err)
		o.countLost(o.Read, "xyc")
	}
	o.expectRestore()
}

// expectRestore checks that other data can replace the volume's, as in the restore of a backup.
func (o *soleOwner) expectRestore() {
	s := o.detach()
	mustSucceed(o.t, s.BeginImport(0, withUndo))
	o.fill("pqr-----")
	mustSucceed(o.t, s.Commit(nil))
	o.expect(o.Read, "pqr-----")
}

func TestOnlyASalvageSeesTheStoredBytesOfALostSector(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("a")
	id := o.take()
	o.quieten()
	o.damage("image", "flip", 0)

	s, data := o.detach(), make([]byte, 2*pageSize)
	mustSucceed(t, s.BeginSalvage())
	if err := o.Read(data, 0); err != nil || bytes.Count(data, []byte("a")) != len(data)-1 {
		t.Fatalf("e2fsck would get %.8q: %v", data, err)
	}

	for _, id := range []uint64{0, id} {
		backup := o.session()
		_, err := backup.Open(id)
		mustSucceed(t, err)
		if _, err := backup.ReadAt(data, 0); !errors.Is(err, holder.ErrLostBlocks) {
			t.Errorf("a backup gets %v", err)
		}
		mustSucceed(t, readerOf(backup)(data, pageSize))
	}

	mustSucceed(t, s.EndSalvage())
	if err := o.Read(data, 0); !undo.IsLoss(err) {
		t.Errorf("a workload gets %v", err)
	}
}
