package backup

import (
	"archive/tar"
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
	"colloid.net/ipc/volumepb"
)

// memoryStorage is a repository without restic.
type memoryStorage struct {
	mutex           sync.Mutex
	now             time.Time
	snapshots       []snapshot
	files           map[string][]byte // by the ID of the snapshot
	partsRead       int
	differencesRead int
}

func (m *memoryStorage) list(context.Context) (catalog, error) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	return catalogOf(m.snapshots), nil
}

func (m *memoryStorage) save(ctx context.Context, cluster, file string, tags []string, produce func(context.Context, io.Writer) error) (uint64, error) {
	var content bytes.Buffer
	if err := produce(ctx, &content); err != nil {
		return 0, sourceError{err}
	}

	m.mutex.Lock()
	defer m.mutex.Unlock()

	m.now = m.now.Add(time.Millisecond)
	s := snapshot{ID: newID(), Time: m.now, Paths: []string{"/" + file}, Hostname: hostPrefix + cluster, Tags: tags}
	m.snapshots = append(m.snapshots, s)
	m.files[s.ID] = content.Bytes()
	return uint64(content.Len()), nil
}

func (m *memoryStorage) dump(_ context.Context, id, file string, to io.Writer) error {
	m.mutex.Lock()
	if file == segmentsFile {
		m.partsRead++
	}
	if file == differencesFile {
		m.differencesRead++
	}
	content := m.files[id]
	m.mutex.Unlock()

	_, err := to.Write(content)
	return err
}

func (m *memoryStorage) forget(ids ...string) {
	m.snapshots = slices.DeleteFunc(m.snapshots, func(s snapshot) bool { return slices.Contains(ids, s.ID) })
}

// testImage has the byte that fills each used block, by offset.
type testImage map[int64]byte

const testSegments = 5

// testVolume is a synchronous volume.
type testVolume struct {
	bytes      uint64 // the size that it reports
	name       string
	present    testImage
	snapshots  map[string]testImage // the trusted ones, by content
	newest     string
	generation api.Generation

	bad          map[int64]bool // the blocks that no replica has
	lineage      volumepb.Lineage
	unlisted     map[int64]bool // the blocks that its lists of changes leave out
	beforeRead   func() error   // may be nil
	read, hashed int            // requests and segments
}

func (v *testVolume) write(segment, block int64, value byte) {
	v.present[segment*blocks.SegmentSize+block*blocks.Size] = value
}

type testDisk struct {
	volume *testVolume
	image  testImage
	others map[string]testImage
	missed blocks.Set
}

func (v *testVolume) open(content string) testDisk {
	return testDisk{v, v.snapshots[content], maps.Clone(v.snapshots), blocks.Set{}}
}

func (d testDisk) lost() blocks.Set { return d.missed }

func (d testDisk) filesIn([]blocks.Range) ([]string, int, error) {
	return []string{"data/a,b: c.jpg"}, 1, nil
}

func (d testDisk) bytes(r blocks.Range) []byte {
	data := d.image.bytes(r)
	for _, run := range r.Where(func(block blocks.Range) bool { return d.volume.bad[block.Offset] }) {
		clear(run.In(data, r.Offset))
		d.missed.Add(run)
	}
	return data
}

func (d testDisk) used() blocks.Set {
	set := blocks.Set{}
	for offset := range d.image {
		set.Add(blocks.Range{Offset: offset, Length: blocks.Size})
	}
	return set
}

func (d testDisk) changes(content string) (blocks.Set, error) {
	base := d.others[content]
	if base == nil {
		return nil, nil
	}

	set := blocks.Set{}
	for _, image := range []testImage{base, d.image} {
		for offset := range image {
			if base[offset] != d.image[offset] && !d.volume.unlisted[offset] {
				set.Add(blocks.Range{Offset: offset, Length: blocks.Size})
			}
		}
	}
	return set, nil
}

func (image testImage) bytes(r blocks.Range) []byte {
	data := make([]byte, r.Length)
	for offset, value := range image {
		if offset >= r.Offset && offset < r.End() {
			copy(data[offset-r.Offset:], bytes.Repeat([]byte{value}, blocks.Size))
		}
	}
	return data
}

func (d testDisk) read(ranges []blocks.Range) (data []byte, err error) {
	if d.volume.beforeRead != nil {
		err = d.volume.beforeRead()
	}

	d.volume.read++
	for _, r := range ranges {
		data = append(data, d.bytes(r)...)
	}
	return data, err
}

func (d testDisk) hash(offsets []int64) (sums []checksum, _ error) {
	for _, offset := range offsets {
		d.volume.hashed++
		sums = append(sums, sha256.Sum256(d.bytes(blocks.Segment(offset))))
	}
	return sums, nil
}

// diskFixture runs the part of a backup that follows the snapshots.
type diskFixture struct {
	t *testing.T
	*testVolume
	directory string
	volumes   []*testVolume
	storage   *memoryStorage
	uploader  uploader
	shared    sharedFiles
	schedule  schedule
	now       time.Time
	large     uint64               // replaces largeDifference, unless it is 0
	stalled   chan struct{}        // if set, checkpoints wait until it is closed, and backups do not wait for them
	saved     map[string]testImage // the first volume's data, by backup
}

func newDiskFixture(t *testing.T) *diskFixture {
	f := &diskFixture{t: t, storage: &memoryStorage{files: map[string][]byte{}}, saved: map[string]testImage{}}
	f.schedule = schedule{policy: defaultPolicy, cluster: "c"}
	f.now = time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
	f.directory = t.TempDir()
	f.testVolume = f.addVolume(testSegments)
	return f
}

func (f *diskFixture) addVolume(segments int64) *testVolume {
	v := &testVolume{name: fmt.Sprint("db-", len(f.volumes)), present: testImage{}, snapshots: map[string]testImage{}}
	for segment := range segments {
		v.write(segment, 0, 1)
	}
	f.volumes = append(f.volumes, v)
	return v
}

func (f *diskFixture) catalog() catalog {
	c, _ := f.storage.list(f.t.Context())
	return c
}

// backUp makes a scheduled backup after some time.
func (f *diskFixture) backUp(after time.Duration) *job {
	f.t.Helper()
	f.now = f.now.Add(after)
	f.storage.now = f.now

	j := newJob(source{}, nil, false)
	j.Cluster, j.Time, j.catalog = "c", f.now, f.catalog()
	f.schedule.catalog = j.catalog
	j.Full = f.schedule.isFullDue(f.now)
	j.isUploadElsewhere = f.schedule.isUploadElsewhere(f.now)
	j.storage, j.uploader = f.storage, &f.uploader

	var captures []*capture
	disks := map[string]testDisk{}
	for _, v := range f.volumes {
		if !maps.Equal(v.snapshots[v.newest], v.present) {
			id := rand.Uint64() | 1
			v.newest = hex.EncodeToString(volumepb.SnapshotID(id))
			v.lineage.Last++
			v.lineage.Marks = append(v.lineage.Marks, uint32(uint16(id)))
			v.snapshots[v.newest] = maps.Clone(v.present)
		}

		c := &capture{trusted: map[string]bool{}}
		c.BackupVolume = api.BackupVolume{Name: v.name, Content: v.newest, Time: f.now, DiskSize: testSegments * blocks.SegmentSize}
		c.Bytes = v.bytes
		c.Generation = v.generation
		c.Serial = v.lineage.Last
		c.Newer = j.catalog.states()[v.name].newerThan(v.generation, &v.lineage)
		for content := range v.snapshots {
			c.trusted[content] = true
		}

		v.read, v.hashed = 0, 0
		disks[v.name] = v.open(v.newest)
		captures = append(captures, c)
	}

	j.largeDifference = cmp.Or(f.large, largeDifference)
	j.withDisk = func(_ context.Context, c *capture, work func(disk) error) error { return work(disks[c.Name]) }

	stalled := f.stalled
	if stalled != nil {
		j.uploadWait = 0
	}
	j.saveCheckpoint = func(ctx context.Context, c *checkpointer, _ uint64) error {
		if stalled != nil {
			<-stalled
		}
		c.disk, c.partSegments = disks[c.volume.Name], 2
		return c.save(ctx)
	}
	if err := j.planDisks(f.t.Context(), captures, 1); err != nil {
		f.t.Fatal(err)
	}

	f.storage.save(f.t.Context(), "c", differencesFile, []string{tagBackup + j.ID}, func(_ context.Context, w io.Writer) error {
		archive := tar.NewWriter(w)
		for _, c := range captures {
			if c.hasPiece() {
				c.Added, c.err = writeDifference(archive, c.Name, disks[c.Name], c.base)
				c.Loss = lossOf(disks[c.Name].lost())
			}
			j.nameLostFiles(f.t.Context(), c)
		}
		return archive.Close()
	})

	j.noteVolumes(captures)
	f.storage.save(f.t.Context(), "c", j.definitionsFile(), j.tags(), func(context.Context, io.Writer) error { return nil })
	f.saved[j.ID] = maps.Clone(f.present)
	return j
}

func (f *diskFixture) finishUploads() {
	close(f.stalled)
	f.stalled = nil
	awaitUploads(f.t.Context(), f.uploader.running())
}

func (f *diskFixture) restore(id string) (testImage, error) {
	known := f.catalog()
	if _, err := known.findChain(id, f.name); err != nil {
		return nil, err
	}

	image := testImage{}
	return image, f.transfer(api.Transfer{Backup: id}, image, blocks.Receiver{})
}

func (image testImage) ReadAt(p []byte, offset int64) (int, error) {
	return copy(p, image.bytes(blocks.Range{Offset: offset, Length: int64(len(p))})), nil
}

func (image testImage) put(offset int64, data []byte) error {
	for at := 0; at < len(data); at += blocks.Size {
		image[offset+int64(at)] = data[at]
	}
	return nil
}

// transfer restores a backup of the first volume over an image. The receiver may have Lost and Put.
func (f *diskFixture) transfer(t api.Transfer, image testImage, to blocks.Receiver) error {
	t.Source = f.name
	to.Size, to.Present = testSegments*blocks.SegmentSize, image
	if to.Put == nil {
		to.Put = image.put
	}

	sums := openRemainders(f.directory)
	defer sums.close()

	stream, output := io.Pipe()
	input, answer := io.Pipe()
	answers := make(answerQueue, blocks.OffersMax)
	go func() {
		answers.fill(bufio.NewReader(input))
		close(answers)
	}()

	dumped := make(chan error)
	go func() {
		pieces, _ := f.catalog().findChain(t.Backup, t.Source)
		from, release := f.shared.open(f.storage, f.directory, pieces, t.Source)
		defer release()

		err := dumpDisk(f.t.Context(), from, f.catalog(), t, sums, duplex{answers, output})
		output.Close()
		dumped <- err
	}()

	covered, err := to.Read(duplex{stream, answer})
	stream.Close()
	answer.Close()
	if err == nil {
		maps.DeleteFunc(image, func(offset int64, _ byte) bool { return covered.Lacks(blocks.Range{Offset: offset}) })
	}
	return errors.Join(err, <-dumped)
}

func (f *diskFixture) expectRestorable(id string) {
	f.t.Helper()
	if image, err := f.restore(id); err != nil || !maps.Equal(image, f.saved[id]) {
		f.t.Fatalf("backup %s restores %v, %v; want %v", id, image, err, f.saved[id])
	}
}

func (f *diskFixture) expectWork(j *job, read, hashed int) {
	f.t.Helper()
	if f.read != read || f.hashed != hashed {
		f.t.Errorf("the backup has read %d segments and hashed %d, want %d and %d", f.read, f.hashed, read, hashed)
	}
	f.expectRestorable(j.ID)
}

func TestEveryRetainedBackupRestoresItsImage(t *testing.T) {
	testenv.Full(t)
	random := rand.New(rand.NewPCG(1, 2))
	f := newDiskFixture(t)
	for step := range 36 {
		f.write(random.Int64N(2), random.Int64N(3), byte(2+step))
		delete(f.present, random.Int64N(2)*blocks.SegmentSize+random.Int64N(3)*blocks.Size)
		if step%11 == 10 {
			delete(f.snapshots, f.newest)
		}

		pause := time.Hour
		if step%4 == 0 {
			pause = 5 * archiveInterval
		}
		f.expectRestorable(f.backUp(pause).ID)
		f.storage.forget(Retention{All: 2 * time.Hour, Daily: 2}.expired(f.catalog(), f.now)...)
	}

	backups := f.catalog().backups()
	for _, b := range backups {
		f.expectRestorable(b.ID)
	}
	if oldest := f.storage.snapshots[0].Time; len(backups) > 5 || f.now.Sub(oldest) > baseInterval {
		t.Errorf("%d backups remain, and a snapshot from %v", len(backups), oldest)
	}
}

func TestADayReadsOnlyTheSegmentsThatItsBaseLacks(t *testing.T) {
	testenv.Full(t)
	f := newDiskFixture(t)
	f.expectWork(f.backUp(0), testSegments, 0)
	f.expectWork(f.backUp(archiveInterval), 0, 0)

	f.write(0, 1, 2)
	f.expectWork(f.backUp(archiveInterval), 1, 1)
	f.write(1, 1, 2)
	f.expectWork(f.backUp(archiveInterval), 2, 1)

	// With most segments changed, a new base begins, and another one after a month without any change.
	f.write(2, 1, 2)
	f.expectWork(f.backUp(archiveInterval), testSegments, 1)
	f.expectWork(f.backUp(baseInterval), testSegments, 0)
}

func TestAfterARescueAllSegmentsAreCompared(t *testing.T) {
	f := newDiskFixture(t)
	f.backUp(0)
	f.write(3, 1, 2)
	clear(f.snapshots)
	f.expectWork(f.backUp(time.Minute), 1, testSegments)
}

func TestAnInterruptedBaseResumesWithALaterSnapshot(t *testing.T) {
	f := newDiskFixture(t)
	other := f.addVolume(1)
	f.beforeRead = func() error {
		if f.read == 4 {
			return io.ErrClosedPipe
		}
		return nil
	}
	if j := f.backUp(0); !slices.Equal(j.Missing, []string{f.name}) || j.Volumes[0].Name != other.name {
		t.Fatalf("got %+v, want only the other volume", j.Backup)
	}

	f.write(0, 1, 2)
	f.expectWork(f.backUp(time.Minute), 2, 4)
}

func TestDifferencesGoOnDuringASlowCheckpoint(t *testing.T) {
	testenv.Full(t)
	f := newDiskFixture(t)
	for range 19 {
		f.addVolume(1)
	}
	f.backUp(0)

	f.stalled = make(chan struct{})
	large := f.addVolume(1)
	for i, pause := range []time.Duration{archiveInterval, 5 * time.Minute} {
		f.write(0, 1, byte(2+i))
		j := f.backUp(pause)
		f.expectRestorable(j.ID)
		if j.Full || !slices.Equal(j.Missing, []string{large.name}) || f.volumes[1].read+f.volumes[1].hashed > 0 {
			t.Errorf("got %+v, want an incremental backup that lacks only the new volume, and reads no idle one", j.Backup)
		}
	}

	f.finishUploads()
	j := f.backUp(5 * time.Minute)
	f.expectRestorable(j.ID)
	if pieces, _ := f.catalog().findChain(j.ID, f.name); !j.Full || len(j.Missing) > 0 || len(pieces) != 2 {
		t.Errorf("got %+v with %d pieces, want a full backup of a checkpoint and one difference", j.Backup, len(pieces))
	}
}

func TestOnlyTheHostWithTheTurnUploadsALargeVolume(t *testing.T) {
	f := newDiskFixture(t)
	f.bytes = largeVolume
	f.addVolume(1)
	expectNoUpload := func(j *job) {
		t.Helper()
		if f.read > 0 || !slices.Equal(j.Missing, []string{f.name}) {
			t.Fatalf("read %d segments for %+v, want only the small volume", f.read, j.Backup)
		}
	}

	denied := f.now
	f.schedule.noteTurn(false, denied)
	expectNoUpload(f.backUp(time.Minute))

	// The other host gets as far as a draft, and then only claims to be at work.
	f.schedule.noteTurn(true, f.now)
	f.beforeRead = func() error {
		if f.read == 4 {
			return io.ErrClosedPipe
		}
		return nil
	}
	f.backUp(postponeMax)

	f.schedule.noteTurn(false, denied)
	expectNoUpload(f.backUp(time.Hour))
	f.expectRestorable(f.backUp(postponeMax).ID)
}

func TestALostChangeIsFound(t *testing.T) {
	testenv.Full(t)
	f := newDiskFixture(t)
	f.backUp(0)
	check := func() error {
		return compareSample(t.Context(), f.storage, f.catalog(), f.catalog().states()[f.name], f.open(f.newest))
	}

	f.write(0, 1, 2)
	f.backUp(time.Minute)
	if err := check(); err != nil {
		t.Fatal(err)
	}

	f.unlisted = map[int64]bool{0: true, 3 * blocks.SegmentSize: true}
	f.write(0, 0, 3)
	f.write(3, 0, 3)
	f.backUp(time.Minute)
	if err := check(); !errors.Is(err, errMismatch) {
		t.Errorf("the weekly check returned %v", err)
	}

	// The first day has no reason to read the fourth segment. The second finds a lost change in the first, and reads everything.
	f.backUp(archiveInterval)
	for i, pause := range []time.Duration{archiveInterval, baseInterval} {
		f.write(0, 0, byte(4+i))
		j := f.backUp(pause)
		f.expectRestorable(j.ID)
		if backups := f.catalog().backups(); len(backups[0].Damaged) > 0 || len(backups[1].Damaged) == 0 {
			t.Errorf("after %v, no damage is reported", pause)
		}
	}
}

func TestDamageNamesTheNewestBackupWithoutIt(t *testing.T) {
	f := newDiskFixture(t)
	var ids []string
	for i := range 4 {
		f.write(0, int64(i), 2)
		ids = append(ids, f.backUp(time.Minute).ID)
	}

	byID := f.catalog().byID()
	difference := byID[ids[2]].snapshots[differencesFile]
	part := byID[f.catalog().checkpointState(f.name).in.checkpoint.parts[0]].snapshots[segmentsFile]
	for id, fallback := range map[string]string{difference: ids[1], part: ""} {
		intact := f.storage.files[id]
		flipped := slices.Clone(intact)
		flipped[1000]++

		for _, f.storage.files[id] = range [][]byte{flipped, nil} {
			_, err := f.restore(ids[3])
			if damage, ok := errors.AsType[*blocks.DamageError](err); !ok || damage.Fallback != fallback {
				t.Errorf("got %#v, want the fallback %q", damage, fallback)
			}
		}
		f.storage.files[id] = intact
	}

	f.storage.forget(part)
	if missing := f.catalog().last().Missing; len(missing) == 0 {
		t.Error("a backup counts as complete without a part of its base")
	}
	f.expectRestorable(f.backUp(time.Minute).ID)
}

func TestABaseFromBeforeAHostJoinedKeepsItsParts(t *testing.T) {
	f := newDiskFixture(t)
	f.backUp(0)
	s := &schedule{policy: defaultPolicy, memory: memory{Cluster: "c", Joined: f.now.Add(time.Nanosecond)}}

	j := f.backUp(9 * archiveInterval)
	s.catalog = f.catalog()
	f.storage.forget(s.expired(f.now)...)
	f.expectRestorable(j.ID)
}

func TestAnotherMemberCannotStopBackups(t *testing.T) {
	s := &schedule{policy: defaultPolicy, cluster: "c", catalog: catalogOf(chainOf(epoch)...)}
	if wait := s.turnTimeout(true); wait >= s.policy.Every {
		t.Errorf("a backup waits %v for its turn", wait)
	}
	if !s.postponeMaintenance(epoch) || s.postponeMaintenance(epoch.Add(archiveInterval)) {
		t.Error("maintenance does not wait for its turn, or does so for ever")
	}
	if s.isFullOverdue(epoch.Add(archiveInterval)) || !s.isFullOverdue(epoch.Add(2*archiveInterval)) {
		t.Error("a full backup does not wait for its turn, or does so for ever")
	}
}

func FuzzManifest(f *testing.F) {
	f.Add([]byte(memberName(blocks.SegmentSize, checksum{1}) + " 0123456789ab\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		m, err := parseManifest(bytes.NewReader(text))
		if err != nil {
			return
		}

		var written bytes.Buffer
		m.write(&written)
		if again, err := parseManifest(&written); err != nil || !maps.Equal(m, again) {
			t.Errorf("%v became %v, %v", m, again, err)
		}
	})
}

func FuzzDiskPieces(f *testing.F) {
	block := bytes.Repeat([]byte{1}, blocks.Size)
	sum := sha256.Sum256(block)
	f.Add("db-0/"+memberName(blocks.Size, sum), block)
	f.Add(memberName(0, sum), block)
	f.Add("db-0/4096.zeros.8192", []byte{})

	f.Fuzz(func(t *testing.T, name string, data []byte) {
		const size = 4 * blocks.Size
		seen := blocks.Set{}
		a := newAssembler("db-0", size, func(offset int64, data []byte) error {
			place := blocks.Range{Offset: offset, Length: int64(len(data))}
			if len(data) > 0 && (!place.Fits(size) || len(place.Where(seen.Has)) > 0) {
				t.Fatalf("got %+v", place)
			}
			seen.Add(place)
			return nil
		})

		var file bytes.Buffer
		writeMember(tar.NewWriter(&file), name, data)
		for _, content := range [][]byte{file.Bytes(), file.Bytes(), data} {
			a.readDifference(bytes.NewReader(content))
			a.readPart(bytes.NewReader(content), manifest{0: {sum: sum}})
		}
	})
}
