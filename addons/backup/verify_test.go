package backup

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
)

// verify reads those of some files that have the data of volumes. The fixture saves no definitions.
func (f *diskFixture) verify(files []storedFile) {
	f.t.Helper()
	files = slices.DeleteFunc(files, func(file storedFile) bool { return file.name == file.entry.definitionsFile() })
	if err := (verifier{f.storage, "c"}).read(f.t.Context(), files); err != nil {
		f.t.Fatal(err)
	}
}

// firstPart returns the snapshot with the first two segments of the newest checkpoint.
func (f *diskFixture) firstPart() string {
	known := f.catalog()
	segments, _ := loadManifest(f.t.Context(), f.storage, known.checkpointState(f.name).in)
	return known.byID()[segments[0].part].snapshots[segmentsFile]
}

func (f *diskFixture) expectDamage(isCurrent, isOld bool) {
	f.t.Helper()
	if current, old := f.catalog().describeDamage(); (current != "") != isCurrent || (old != "") != isOld {
		f.t.Fatalf("the damage is %q, and in earlier backups %q", current, old)
	}
}

func TestDamageIsRememberedUntilTheDataReadsOrExpires(t *testing.T) {
	testenv.Full(t)
	for _, heals := range []bool{true, false} {
		f := newDiskFixture(t)
		f.backUp(0)
		part := f.storage.files[f.firstPart()]
		part[1000]++
		f.verify(f.catalog().files())
		f.expectDamage(true, false)

		// Each backup of the fixture knows only the repository, as another host would.
		f.expectWork(f.backUp(time.Minute), testSegments, 0)
		f.verify(f.catalog().replacements())
		f.backUp(2 * interruptedGrace)
		f.storage.forget(defaultPolicy.Keep.expired(f.catalog(), f.now)...)
		f.expectDamage(false, true)

		if heals {
			part[1000]--
			f.verify(f.catalog().doubtful(f.now))
		} else {
			f.storage.forget(Retention{}.expired(f.catalog(), f.now)...)
		}
		f.expectDamage(false, false)
	}
}

func TestABaseThatSharesTheDamageIsNotUploadedOverAndOver(t *testing.T) {
	f := newDiskFixture(t)
	for range 2 {
		f.backUp(time.Minute)
		f.storage.files[f.firstPart()][1000]++
		f.verify(f.catalog().files())
	}

	f.backUp(time.Minute)
	f.expectDamage(true, false)
	if f.read > 0 || !f.catalog().needsNewBase(f.name, true) {
		t.Errorf("the schedule has read %d segments, or an operator cannot ask for a new base", f.read)
	}
}

type unreachableStorage struct{ storage }

func (unreachableStorage) list(context.Context) (catalog, error) { return nil, io.ErrClosedPipe }
func (unreachableStorage) dump(context.Context, string, string, io.Writer) error {
	return io.ErrClosedPipe
}

func TestAnOutageIsNeitherDamageNorSalvaged(t *testing.T) {
	f := newDiskFixture(t)
	f.backUp(0)
	away := unreachableStorage{f.storage}
	if err := (verifier{away, "c"}).read(t.Context(), f.catalog().files()); err == nil {
		t.Error("the verification has succeeded")
	}
	f.expectDamage(false, false)

	file := openFile(t.Context(), away, f.catalog()[0], segmentsFile)
	defer file.close()
	if err := salvageArchive(file, nil, nil); err == nil {
		t.Error("the salvage has succeeded")
	}
}

func TestOneHostReadsAFullBackupEachMonthAndAnotherResumes(t *testing.T) {
	f := newDiskFixture(t)
	due := func(after time.Duration, hasMadeIt bool) ([]string, []storedFile) {
		j := f.backUp(after)
		s := schedule{policy: defaultPolicy, cluster: "c", catalog: f.catalog()}
		if hasMadeIt {
			s.saved(j.Backup, nil, f.now)
		}
		return s.dueReading(f.now)
	}

	if volumes, _ := due(0, true); len(volumes) > 0 {
		t.Error("a new repository is read at once")
	}
	if volumes, _ := due(archiveInterval, false); len(volumes) > 0 {
		t.Error("every host reads")
	}

	_, all := due(archiveInterval, true)
	f.verify(all[:2])
	volumes, rest := due(archiveInterval, true)
	if len(all) != 5 || len(rest) != 3 {
		t.Fatalf("%d files are due and then %d, want a manifest, three parts and the definitions", len(all), len(rest))
	}

	verifier{f.storage, "c"}.record(t.Context(), verifiedTags(volumes)...)
	for want := range 2 {
		if volumes, _ := due(defaultPolicy.VerifyEvery*2/3, true); len(volumes) != want {
			t.Errorf("at %v, the volumes %v are due", f.now, volumes)
		}
	}
}

// restic's repair cuts the lost data out of a file.
func TestASalvageLosesOnlyWhatItAnnounces(t *testing.T) {
	testenv.Full(t)
	f := newDiskFixture(t)
	f.backUp(0)
	for block := range int64(4) {
		f.write(3, 2*block, 2)
	}
	j := f.backUp(time.Minute)

	known := f.catalog()
	backup := known.byID()[j.ID]
	part, difference := f.firstPart(), backup.snapshots[differencesFile]
	for _, cut := range []struct {
		snapshot           string
		from, to, segments int
	}{
		{part, 0, 100, 1}, {part, 1000, 2_000_001, 1}, {part, 1000, 4_300_001, 2}, {part, 5_000_000, 1 << 30, 1}, {part, 0, 1 << 30, 2},
		{difference, 6000, 7001, 1}, {difference, 6000, 1 << 30, 2},
	} {
		intact := f.storage.files[cut.snapshot]
		f.storage.files[cut.snapshot] = slices.Concat(intact[:cut.from], intact[min(cut.to, len(intact)):])
		if checkArchive(bytes.NewReader(f.storage.files[cut.snapshot]), true) == nil {
			t.Errorf("%+v: the file passes as intact", cut)
		}

		salvage := api.Transfer{Backup: backup.ID, Salvage: true}
		if f.transfer(salvage, testImage{}, blocks.Receiver{}) == nil {
			t.Errorf("%+v: an ordinary restore accepts the loss", cut)
		}

		image, lost := testImage{}, blocks.Set{}
		err := f.transfer(salvage, image, blocks.Receiver{Lost: lost})

		wrong := maps.Clone(f.present)
		maps.DeleteFunc(wrong, func(offset int64, value byte) bool {
			return image[offset] == value || lost.Has(blocks.Range{Offset: offset})
		})
		if err != nil || len(wrong) > 0 || len(lost) != cut.segments {
			t.Errorf("%+v: %d segments have losses, and the blocks %v are wrong besides: %v", cut, len(lost), wrong, err)
		}
		f.storage.files[cut.snapshot] = intact
	}
}

func TestABackupRestsOnlyEarlyAndWhileNobodyWaits(t *testing.T) {
	const worked = 100 * time.Millisecond
	var isAwaited bool
	p := &pace{ratio: 2, until: epoch.Add(defaultPolicy.restWindow()), isAwaited: func() bool { return isAwaited }}

	for after, want := range map[time.Duration]time.Duration{0: 2 * worked, 150*time.Second - worked: worked, time.Hour: 0} {
		if got := p.restAfter(worked, epoch.Add(after)); got != want {
			t.Errorf("after %v, it rests for %v, want %v", after, got, want)
		}
	}

	isAwaited = true
	if got := p.restAfter(worked, epoch); got != 0 {
		t.Errorf("it rests for %v while an operator waits", got)
	}
}

func TestAModuleIsVerifiedByItsDigest(t *testing.T) {
	module := bytes.Repeat([]byte("\x00asm"), 1000)
	digest := fmt.Sprintf("%x", sha256.Sum256(module))
	if err := checkImage(bytes.NewReader(module), digest); err != nil {
		t.Error(err)
	}
	if checkImage(bytes.NewReader(module[4:]), digest) == nil {
		t.Error("a shortened module passes")
	}
}

func FuzzSalvage(f *testing.F) {
	var file bytes.Buffer
	block := bytes.Repeat([]byte{1}, blocks.Size)
	writeMember(tar.NewWriter(&file), memberName(0, sha256.Sum256(block)), block)
	f.Add(slices.Concat(file.Bytes()[:700], file.Bytes()))

	buffer := make([]byte, blocks.SegmentSize)
	f.Fuzz(func(t *testing.T, content []byte) {
		checkArchive(bytes.NewReader(content), true)
		decodeMember(append(content, make([]byte, tarBlockSize)...), buffer)
		if err := salvageArchive(bytes.NewReader(content), buffer, func(salvagedMember) error { return nil }); err != nil {
			t.Fatal(err)
		}
	})
}
