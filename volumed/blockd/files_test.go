package blockd

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/testenv"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/holder"
)

// mountDisk returns the root of a new file system.
func mountDisk(t *testing.T, kind, size string) string {
	testenv.Full(t)
	testenv.Needs(t, testenv.BlockDevices)
	if _, err := exec.LookPath("mkfs." + kind); err != nil {
		t.Skip(err)
	}

	directory := t.TempDir()
	options := map[string]string{"ext4": "-m 0"}[kind] // the tests run as root, but blockd does not
	script := "mkdir root; truncate -s $1 disk; mkfs.$0 -q $2 disk; mount -o loop disk root || exit 77"
	command := exec.Command("sh", "-ec", script, kind, size, options)
	command.Dir = directory
	if output, err := command.CombinedOutput(); command.ProcessState.ExitCode() == 77 {
		t.Skipf("the kernel does not mount %s: %s", kind, output)
	} else if err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	root := filepath.Join(directory, "root")
	t.Cleanup(func() { unix.Unmount(root, unix.MNT_DETACH) })
	return root
}

func fillDisk(t *testing.T, directory string) {
	filler, err := os.CreateTemp(directory, "filler")
	mustSucceed(t, err)
	defer filler.Close()

	// A sync can free space that the file system has held back.
	for _, size := range []int{1 << 20, 1 << 20, 4096, 4096} {
		for piece := make([]byte, size); err == nil; {
			_, err = filler.Write(piece)
		}
		if !store.IsFull(err) {
			t.Fatal(err)
		}
		err = unix.Syncfs(int(filler.Fd()))
	}
}

func TestAReplicaOverwritesOnAFullDisk(t *testing.T) {
	for _, kind := range []string{"ext4", "btrfs"} {
		t.Run(kind, func(t *testing.T) {
			root := mountDisk(t, kind, "300M")
			directory := filepath.Join(root, "db-0")
			mustSucceed(t, createReplica(directory, 1, 0, 1, true))
			files, err := openFiles(directory, os.O_RDWR)
			mustSucceed(t, err)
			defer files.close()

			mustSucceed(t, files.image.Allocate(0, extentSize))
			fillDisk(t, root)
			for round := range int64(100) {
				for _, f := range []file{files.log, files.image} {
					mustSucceed(t, f.Write(make([]byte, extentSize), 0))
					if err := f.Sync(); err != nil {
						t.Fatalf("round %d: %v", round, err)
					}
				}
			}
		})
	}
}

func TestTheReserveIsLentToOneVolumeAtATime(t *testing.T) {
	h := &hostDisk{directory: mountDisk(t, "ext4", "100M")}
	first, second := &volume{}, &volume{}
	before := h.measure(first, 2, false)
	if before.Credit <= 0 || before.Rivals != 1 || before.Credit > before.Total-before.Reserve {
		t.Fatalf("an empty disk has %+v", before)
	}

	fillDisk(t, h.directory)
	if space := h.measure(first, 2, true); space.Credit < before.Reserve/2 || space.Room >= 0 || !h.mayAllocate(first, extentSize) {
		t.Errorf("the borrower has %+v", space)
	}
	if space := h.measure(second, 2, true); space.Credit > 0 || h.mayAllocate(second, extentSize) {
		t.Errorf("another volume has %+v", space)
	}

	h.measure(first, 2, false)
	if kept := diskbudget.Allocated(filepath.Join(h.directory, fileReserve)); kept < before.Reserve/2 {
		t.Errorf("after its release, the reserve has %d of %d bytes", kept, before.Reserve)
	}
}

func TestAFullDiskStillGrantsAQuarterOfTheReserve(t *testing.T) {
	h := &hostDisk{directory: mountDisk(t, "ext4", "400M")}
	v := &volume{}
	reserve := h.measure(v, 1, false).Reserve
	created, err := os.Create(filepath.Join(h.directory, "image"))
	mustSucceed(t, err)
	defer created.Close()

	fillDisk(t, h.directory)
	var taken int64
	for ; h.measure(v, 1, false).Credit >= extentSize; taken += extentSize {
		if !h.mayAllocate(v, extentSize) {
			t.Fatalf("the disk refuses its own credit after %d bytes", taken)
		}
		mustSucceed(t, file{created}.Allocate(taken, extentSize))
	}

	if left := h.measure(v, 1, true).Credit; taken < reserve/5 || taken > reserve/4 || left < reserve*2/3 {
		t.Fatalf("of a reserve of %d bytes, the volume got %d, and a borrower gets %d", reserve, taken, left)
	}
}

func TestTheDeficitIncludesTheBlocksThatRootHasTaken(t *testing.T) {
	const total, forRoot = 100 << 30, 4 << 30
	var h hostDisk
	h.room(diskbudget.Disk{Free: 1 << 30, FreeForRoot: forRoot, Total: total})

	full := diskbudget.Disk{FreeForRoot: 2 << 30, Total: total}
	if got, want := -h.room(full), diskbudget.History.Of(total)+2<<30; got != want {
		t.Errorf("the deficit is %d MiB, want %d", got>>20, want>>20)
	}
}

func TestADeviceFollowsTheDisksOfItsHosts(t *testing.T) {
	const gib = 1 << 30
	room := func(disk, capacity, quota int64) (r volumeRoom) {
		r.DiskSize, r.Capacity, r.quota = disk*gib, capacity*gib, quota*gib
		return r
	}

	for name, test := range map[string]struct {
		size   int64
		room   volumeRoom
		report *holder.Report
		want   int64
	}{
		"a new device":             {0, room(40, 30, 0), nil, 40},
		"on large disks":           {0, room(4000, 3000, 0), nil, 256},
		"with a quota":             {0, room(40, 30, 100), nil, 100},
		"over half full":           {256, room(4000, 3000, 0), &holder.Report{Used: 130 * gib}, 512},
		"but as large as the disk": {40, room(40, 38, 0), &holder.Report{Used: 30 * gib}, 40},
		"short of inodes":          {40, room(40, 38, 0), &holder.Report{InodesPercent: 80}, 80},
	} {
		if test.report != nil {
			test.report.Size = test.size * gib
		}
		if got := deviceSize(test.size*gib, test.room, test.report); got != test.want*gib {
			t.Errorf("%s: got %d GiB, want %d", name, got/gib, test.want)
		}
	}
}
