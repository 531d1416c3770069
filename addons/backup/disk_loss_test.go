package backup

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
)

// expectLoss checks that a backup has all blocks but the bad ones, and restores only if the receiver accepts that.
func (f *diskFixture) expectLoss(j *job) {
	f.t.Helper()
	b := f.catalog().byID()[j.ID]
	if v, _ := b.Volume(f.name); v.Loss == nil || !strings.Contains(v.Loss.String(), "data/a,b: c.jpg") || len(b.Damaged) > 0 {
		f.t.Fatalf("the backup is %+v", b.Backup)
	}
	if _, err := f.restore(j.ID); err == nil {
		f.t.Fatal("the backup passes for intact")
	}

	image, lost := testImage{}, blocks.Set{}
	err := f.transfer(api.Transfer{Backup: j.ID}, image, blocks.Receiver{Lost: lost})
	for offset, value := range f.present {
		isLost := lost.Has(blocks.Range{Offset: offset})
		if err != nil || isLost != f.bad[offset] || (!isLost && image[offset] != value) {
			f.t.Fatalf("the block at %d has %d, and is lost: %t; %v", offset, image[offset], isLost, err)
		}
	}
}

func TestBackupsGoOnWithoutLostBlocksAndTryThemAgain(t *testing.T) {
	testenv.Full(t)
	for name, large := range map[string]uint64{"shared": 0, "standalone": blocks.Size} {
		t.Run(name, func(t *testing.T) {
			f := newDiskFixture(t)
			f.large = large
			intact := f.backUp(0)

			f.write(0, 1, 2)
			f.bad = map[int64]bool{blocks.Size: true}
			for i, pause := range []time.Duration{time.Minute, time.Minute, archiveInterval, baseInterval, archiveInterval} {
				f.write(1, 1, byte(2+i))
				f.expectLoss(f.backUp(pause))
				f.storage.forget(Retention{}.expired(f.catalog(), f.now)...)
			}
			f.expectLoss(f.backUp(time.Minute))
			f.expectRestorable(intact.ID)

			// A replica has returned, and nothing was written.
			f.bad = nil
			f.expectRestorable(f.backUp(time.Minute).ID)
			f.expectRestorable(f.backUp(archiveInterval).ID)
		})
	}
}

func TestASectorThatIsLostLaterCastsNoDoubtOnEarlierBackups(t *testing.T) {
	f := newDiskFixture(t)
	f.backUp(0)
	f.write(0, 1, 2)
	f.backUp(time.Minute)

	f.bad = map[int64]bool{0: true, 3 * blocks.SegmentSize: true}
	if err := compareSample(t.Context(), f.storage, f.catalog(), f.catalog().states()[f.name], f.open(f.newest)); err != nil {
		t.Fatal(err)
	}

	f.expectLoss(f.backUp(baseInterval))
	if damaged := f.catalog().where(hasDamage); len(damaged) > 0 {
		t.Errorf("%+v counts as damaged", damaged[0].Backup)
	}
}

func TestScatteredLossFitsInATag(t *testing.T) {
	lost := blocks.Set{}
	for n := range int64(3 * lostRangesMax) {
		lost.Add(blocks.Range{Offset: (3*n + n*n/100) * blocks.Size, Length: blocks.Size})
	}

	text := formatLoss(lossOf(lost))
	loss, _ := parseLoss(text)
	listed := addLoss(blocks.Set{}, loss)
	for run := range lost.Runs() {
		if listed.Lacks(run) || len(text) > 32<<10 {
			t.Fatalf("a tag of %d bytes lacks %+v", len(text), run)
		}
	}
}

func FuzzLoss(f *testing.F) {
	f.Add(formatLoss(&api.BackupLoss{Ranges: []int64{0, blocks.Size}, Files: []string{"a:b"}}))
	f.Fuzz(func(t *testing.T, text string) {
		loss, isValid := parseLoss(text)
		if again, _ := parseLoss(formatLoss(loss)); isValid && !reflect.DeepEqual(loss, again) {
			t.Errorf("%+v became %+v", loss, again)
		}
	})
}
