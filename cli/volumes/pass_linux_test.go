package volumes

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"colloid.net/cli/filetree"
	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/passes"
	"colloid.net/ipc/volumepb"
)

func randomBlocks(count int) []byte {
	content := make([]byte, count*passes.BlockSize)
	rand.Read(content)
	return content
}

func (f *copyFixture) writeAt(name string, data []byte, offset int64) {
	f.Helper()
	file, err := os.OpenFile(f.source+"/"+name, os.O_CREATE|os.O_WRONLY, 0o644)
	f.must(err)
	_, err = file.WriteAt(data, offset)
	f.must(err, file.Close())
}

func (f *copyFixture) expectSent(got uint64, blocks int, when string) {
	f.Helper()
	if got != uint64(blocks)*passes.BlockSize {
		f.Errorf("%s, %d bytes are sent, want %d blocks", when, got, blocks)
	}
}

func TestPassSendsOnlyTheBlocksThatDiffer(t *testing.T) {
	f := newCopyFixture(t)
	f.writeAt("database", randomBlocks(20), 0)
	_, err := f.pass(passOptions{cutAfter: 8*passes.BlockSize + 1000})
	if err == nil {
		t.Fatal("a pass succeeds without its connection")
	}
	f.expectSent(f.mustPass(false), 12, "after an interruption")
	f.expectSent(f.mustPass(false), 0, "without a change")

	f.writeAt("database", []byte("a row"), 3*passes.BlockSize+7)
	f.expectSent(f.mustPass(false), 1, "after a write")

	_, _ = f.pass(passOptions{crashAfter: 1})
	f.writeAt("database", []byte("a row"), 7)
	f.expectSent(f.mustPass(true), 1, "after a crash")
	f.expectCopy(f.root + "/data")
}

// The test would take many minutes otherwise.
func TestPassReadsNoHole(t *testing.T) {
	const size = 1 << 40
	f := newCopyFixture(t)
	f.writeAt("sparse", randomBlocks(1), size/2)
	f.must(os.Truncate(f.source+"/sparse", size))
	f.expectSent(f.mustPass(true), 1, "for a sparse file")

	info, err := os.Stat(f.root + "/data/sparse")
	if err != nil || info.Size() != size || filetree.DataSize(info) > 2*passes.BlockSize {
		t.Errorf("got %v, %v", info, err)
	}
}

func TestPassLeavesASettledFileAlone(t *testing.T) {
	f := newCopyFixture(t)
	f.writeAt("file", randomBlocks(1), 0)
	if data, err := filetree.OpenHostData(f.source, "", true); err != nil || !data.HasVersions() {
		t.Skip("needs a temporary directory on ext4, XFS, Btrfs or F2FS")
	}

	changeTime := func() time.Time {
		f.mustPass(false)
		info, err := os.Stat(f.staged() + "/file")
		f.must(err)
		return filetree.ChangeTime(info)
	}
	if first, second := changeTime(), changeTime(); !first.Equal(second) {
		t.Error("the second pass has touched the file")
	}
}

func TestPassNeverPatchesAFileWithAnotherName(t *testing.T) {
	f := newCopyFixture(t)
	content := randomBlocks(2)
	f.writeAt("file", content, 0)
	f.mustPass(false)
	f.must(os.Link(f.staged()+"/file", f.root+"/elsewhere"))

	f.writeAt("file", []byte("new"), 0)
	f.expectSent(f.mustPass(true), 1, "after a write")
	f.expectCopy(f.root + "/data")
	if other, err := os.ReadFile(f.root + "/elsewhere"); err != nil || !bytes.Equal(other, content) {
		t.Errorf("the other name has changed: %v", err)
	}
}

// An earlier attempt may have copied another kind of source.
func TestPassOfASingleFile(t *testing.T) {
	for _, isEmpty := range []bool{false, true} {
		f := newCopyFixture(t)
		content := randomBlocks(2)
		f.writeAt("file", content, 0)
		f.writeAt(workload.SingleFile, randomBlocks(3), 0)
		f.writeAt("~", randomBlocks(1), 0)
		f.mustPass(false)

		f.source += "/file"
		_, err := f.pass(passOptions{isLast: true, isEmpty: isEmpty})
		f.must(err)
		if isEmpty {
			content = nil
		}

		got, err := os.ReadFile(f.root + "/data/" + workload.SingleFile)
		if entries := f.describe(f.root + "/data"); err != nil || len(entries) != 2 || !bytes.Equal(got, content) {
			t.Errorf("the volume has %v: %v", entries, err)
		}
	}
}

// Neither name's change time shows that the other one comes first now.
func TestPassKeepsHardLinksWhoseOrderChanges(t *testing.T) {
	f := newCopyFixture(t)
	f.writeAt("m", randomBlocks(1), 0)
	f.must(os.Mkdir(f.source+"/z", 0o755), os.Link(f.source+"/m", f.source+"/z/link"))
	f.mustPass(false)

	f.must(os.Rename(f.source+"/z", f.source+"/a"))
	f.mustPass(true)
	f.expectCopy(f.root + "/data")
}

// The file returns to a content that the index had before the pass.
func TestPassAfterAnInterruptedTruncation(t *testing.T) {
	f := newCopyFixture(t)
	content := randomBlocks(1)
	f.writeAt("file", content, 0)
	f.mustPass(false)

	f.must(os.Truncate(f.source+"/file", 5000))
	_, _ = f.pass(passOptions{cutAfter: 4000})
	f.writeAt("file", content, 0)
	f.expectSent(f.mustPass(true), 1, "after the truncation")
	f.expectCopy(f.root + "/data")
}

// A block has reached the disk, but no change of metadata that was not synced.
func TestPassAfterAPowerCut(t *testing.T) {
	testenv.Needs(t, testenv.BlockDevices)
	f := newCopyFixture(t)
	content := randomBlocks(20)
	f.writeAt("file", content, 0)
	f.mustPass(false)

	f.writeAt("file", randomBlocks(20), 0)
	_, _ = f.pass(passOptions{crashAfter: 15})
	f.cutPower(true)
	f.writeAt("file", content, 0)
	f.mustPass(true)
	f.expectCopy(f.root + "/data")
}

func TestIndexOfManyPieces(t *testing.T) {
	testenv.Full(t)
	f := newCopyFixture(t)
	for i := range 2 * indexWindow * passes.PieceSize / 250 {
		f.must(os.Symlink("target", fmt.Sprintf("%s/%0250d", f.source, i)))
	}

	f.mustPass(false)
	f.must(os.Remove(fmt.Sprintf("%s/%0250d", f.source, 7000)))
	f.mustPass(true)
	f.expectCopy(f.root + "/data")
}

func TestHostCannotFloodAPass(t *testing.T) {
	p := newPass(t.Context(), "data", true)
	for range indexWindow + 1 {
		if p.receive(&volumepb.Reply{Index: []byte{1}}) != nil {
			return
		}
	}
	t.Error("the pass takes more pieces than it has asked for")
}

// BenchmarkPass gives the CPU time of the CLI and the owner together, for each file and for each MiB.
func BenchmarkPass(b *testing.B) {
	const files, mebibytes = 20_000, 256
	measure := func(f *copyFixture, isLast bool, count int, unit string) {
		var before, after syscall.Rusage
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &before)
		f.mustPass(isLast)
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &after)

		spent := after.Utime.Nano() + after.Stime.Nano() - before.Utime.Nano() - before.Stime.Nano()
		b.ReportMetric(float64(spent)/1000/float64(count), unit)
	}

	for b.Loop() {
		f := newCopyFixture(b)
		for i := range files {
			f.must(os.MkdirAll(fmt.Sprintf("%s/%d", f.source, i/100), 0o755))
			f.writeAt(fmt.Sprintf("%d/%d", i/100, i), randomBlocks(1)[:8192], 0)
		}
		measure(f, false, files, "µs/new-file")
		measure(f, true, files, "µs/unchanged-file")

		f = newCopyFixture(b)
		f.writeAt("database", randomBlocks(mebibytes*16), 0)
		measure(f, false, mebibytes, "µs/new-MiB")
		f.writeAt("database", []byte("a row"), 0)
		measure(f, true, mebibytes, "µs/compared-MiB")
	}
}
