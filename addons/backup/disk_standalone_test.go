package backup

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
)

// newDatabaseFixture has a first backup. Twenty blocks count as a large change.
func newDatabaseFixture(t *testing.T) *diskFixture {
	f := newDiskFixture(t)
	f.large = 20 * blocks.Size
	f.bytes = testSegments * blocks.SegmentSize
	f.addVolume(1)
	f.backUp(0)
	return f
}

// scatter changes some blocks in each segment.
func (f *diskFixture) scatter(count int64, value byte) {
	for i := range count * testSegments {
		f.write(i%testSegments, i/testSegments, value)
	}
}

func (f *diskFixture) piecesOf(j *job) []*entry {
	f.t.Helper()
	f.expectRestorable(j.ID)
	pieces, _ := f.catalog().findChain(j.ID, f.name)
	return pieces
}

func TestADayOfScatteredChangesStoresOnlyItsBlocks(t *testing.T) {
	testenv.Full(t)
	f := newDatabaseFixture(t)
	for day := 1; day <= 8; day++ {
		f.scatter(1, byte(10+day))
		f.backUp(archiveInterval / 2)
		f.scatter(2, byte(20+day))
		j := f.backUp(archiveInterval / 2)

		// A day needs the earlier days of its week, but no backup in between.
		f.storage.forget(Retention{Daily: 1}.expired(f.catalog(), f.now)...)
		pieces, added := f.piecesOf(j), j.Volumes[0].Added
		if len(pieces) != 1+day%7 || len(f.catalog().backups()) != 1 || (day != 7 && added != 2*testSegments*blocks.Size) {
			t.Fatalf("day %d has %d pieces and adds %d bytes; %d backups are kept", day, len(pieces), added, len(f.catalog().backups()))
		}
	}
}

func TestWhatMakesADayACheckpoint(t *testing.T) {
	testenv.Full(t)
	for name, change := range map[string]func(*diskFixture){
		"the last day's snapshot is gone":      func(f *diskFixture) { delete(f.snapshots, f.catalog().checkpointState(f.name).Content) },
		"the differences are half of the data": func(f *diskFixture) { f.bytes = 2 * testSegments * blocks.Size },
	} {
		f := newDatabaseFixture(t)
		f.scatter(1, 2)
		f.backUp(time.Hour)
		change(f)
		if pieces := f.piecesOf(f.backUp(archiveInterval)); len(pieces) != 1 {
			t.Errorf("%s: the day has %d pieces", name, len(pieces))
		}
	}
}

func TestALargeChangeDelaysNoNeighbourAndIsUploadedOnce(t *testing.T) {
	for want, change := range map[piece]func(*diskFixture){
		pieceDifference: func(f *diskFixture) { f.scatter(10, 2) },
		pieceCheckpoint: func(f *diskFixture) {
			for block := range int64(800) {
				f.write(1, block, 2)
			}
		},
	} {
		f := newDatabaseFixture(t)
		change(f)

		f.stalled = make(chan struct{})
		for i, hasTurn := range []bool{false, true, true} {
			f.schedule.noteTurn(hasTurn, f.now)
			f.volumes[1].write(0, 1, byte(2+i))
			j := f.backUp(5 * time.Minute)
			if uploads := len(f.uploader.running()); !slices.Equal(j.Missing, []string{f.name}) || f.read > 0 || uploads != min(i, 1) {
				t.Fatalf("%s: got %+v with %d uploads, want only the neighbour", want, j.Backup, uploads)
			}
		}

		f.finishUploads()
		pieces := f.piecesOf(f.backUp(5 * time.Minute))
		if last := pieces[len(pieces)-1]; f.read > 0 || !last.isUploaded() || last.links[f.name].piece != want {
			t.Errorf("the chain ends with %+v after %d more reads, want a %s of its own", last.links, f.read, want)
		}
	}
}

func TestAVolumeThatAlwaysChangesMuchIsOneBackupBehind(t *testing.T) {
	f := newDatabaseFixture(t)
	var previous testImage
	for round := range 4 {
		f.scatter(10, byte(2+round))
		f.stalled = make(chan struct{})
		j := f.backUp(5 * time.Minute)
		f.finishUploads()

		f.saved[j.ID], previous = previous, f.saved[j.ID]
		if round > 0 {
			f.expectRestorable(j.ID)
		}
	}
}

func TestStandaloneDifferencesSurviveRetention(t *testing.T) {
	testenv.Full(t)
	random := rand.New(rand.NewPCG(3, 4))
	f := newDatabaseFixture(t)
	for step := range 40 {
		f.scatter(random.Int64N(8), byte(2+step))
		delete(f.present, random.Int64N(testSegments)*blocks.SegmentSize+blocks.Size)
		if random.IntN(8) == 0 {
			delete(f.snapshots, f.newest)
		}

		f.expectRestorable(f.backUp(time.Duration(1+random.IntN(20)) * time.Hour).ID)
		f.storage.forget(Retention{All: time.Hour, Daily: 3, Weekly: 2}.expired(f.catalog(), f.now)...)
	}

	for _, b := range f.catalog().backups() {
		f.expectRestorable(b.ID)
	}
}

func TestAnUploadInProgressIsNoFailure(t *testing.T) {
	f := newDatabaseFixture(t)
	f.scatter(10, 2)
	f.stalled = make(chan struct{})
	defer f.finishUploads()

	j := f.backUp(5 * time.Minute)
	f.schedule.saved(j.Backup, j.failures[0], f.now)
	if report := f.schedule.report(api.BackupIdle, f.now); report.Problem != "" {
		t.Errorf("got the problem %q, want none", report.Problem)
	}
}
