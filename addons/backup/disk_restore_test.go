package backup

import (
	"io"
	"maps"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
)

func TestARestoreReadsOnlyThePartsThatDiffer(t *testing.T) {
	f := newDiskFixture(t)
	id := f.backUp(0).ID
	f.write(2, 0, 7)
	f.write(3, 9, 7)

	err := f.transfer(api.Transfer{Backup: id}, f.present, blocks.Receiver{})
	if err != nil || !maps.Equal(f.present, f.saved[id]) || f.storage.partsRead != 1 {
		t.Errorf("got %v, %v from %d parts; want %v from one", f.present, err, f.storage.partsRead, f.saved[id])
	}
}

// A difference has changed every segment, so none of the restored ones has the hash that the manifest lists.
func TestAnInterruptedRestoreRepeatsAtMostOnePart(t *testing.T) {
	testenv.Full(t)
	const parts = (testSegments + 1) / 2
	f := newDiskFixture(t)
	f.write(1, 5, 3)
	f.backUp(0)

	delete(f.present, blocks.SegmentSize+5*blocks.Size)
	for segment := range int64(testSegments) {
		f.write(segment, 2, 2)
	}
	backup := api.Transfer{Backup: f.backUp(time.Minute).ID}

	for limit := testSegments; limit < len(f.present); limit++ {
		f.directory = t.TempDir()
		f.storage.partsRead = 0

		image := testImage{}
		put := func(offset int64, data []byte) error {
			if len(image) == limit {
				return io.ErrClosedPipe
			}
			return image.put(offset, data)
		}
		if f.transfer(backup, image, blocks.Receiver{Put: put}) == nil {
			t.Fatal("the restore was not interrupted")
		}

		image[blocks.SegmentSize+5*blocks.Size] = 3 // the difference has freed it
		err := f.transfer(backup, image, blocks.Receiver{})
		if err != nil || !maps.Equal(image, f.present) || f.storage.partsRead > parts+1 {
			t.Errorf("after %d blocks: got %v, %v from %d parts", limit, image, err, f.storage.partsRead)
		}
	}
}

func TestATransferMustMatchTheNameOfItsStream(t *testing.T) {
	signed := api.Transfer{Backup: "b1", Source: "blog-0", Target: "blog-0"}
	other := signed
	other.Source = "shop-0"

	if err := new(unit).answer(t.Context(), signed.StreamName(), other.String(), nil, nil); err == nil {
		t.Error("the unit has served another volume than the signed one")
	}
}

func TestARestoreOfSeveralVolumesDownloadsEachArchiveOnce(t *testing.T) {
	const differences = 12
	f := newDiskFixture(t)
	if cacheRoom(f.directory) < 1<<20 {
		t.Skip("the disk is too full for a cache")
	}

	f.addVolume(1)
	f.addVolume(1)
	j := f.backUp(0)
	for i := range differences {
		for _, v := range f.volumes {
			v.write(0, int64(i), 2)
		}
		j = f.backUp(time.Minute)
	}

	for _, f.testVolume = range f.volumes {
		f.saved[j.ID] = f.present
		f.expectRestorable(j.ID)
	}
	if got := f.storage.differencesRead; got != differences {
		t.Errorf("%d archives took %d downloads", differences, got)
	}
}
