package storage

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/meshd/mesh/wire"
)

// Concurrent appends share one sync, and a single append is not delayed.
func TestAppendsAreBatched(t *testing.T) {
	testenv.Full(t)
	disk := newMemoryDisk()
	r := newResults()
	d, _, err := openDisk(disk, "/state", "m", Options{Completed: r.completed, Window: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()

	start := time.Now()
	d.AppendWrite(1, []byte("alone"))
	r.wait(t, 1)
	if took := time.Since(start); took >= time.Second {
		t.Errorf("a single append took %v", took)
	}

	before := disk.count()
	for i := range uint64(200) {
		d.AppendWrite(2+i, []byte("together"))
	}

	for i := range uint64(200) {
		if err := r.wait(t, 2+i); err != nil {
			t.Fatal(err)
		}
	}

	if calls := disk.count() - before; calls > 8 { // at most two writes and two syncs, plus slack
		t.Errorf("%d calls for 200 appends", calls)
	}
}

func (d *memoryDisk) count() int {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	return d.calls
}

// Every call completes exactly once, even if the queue is full or closed.
func TestEveryTicketCompletesOnce(t *testing.T) {
	f := newFixture(t)
	d, _ := f.open(t)
	const many = 5000
	for i := range uint64(many) {
		switch i % 4 {
		case 0:
			d.SavePeers(i, peersNumbered(1))
		case 1:
			d.SaveSnapshot(i, []byte("s"))
		default:
			d.AppendWrite(i, []byte("x"))
		}
	}

	d.Close()
	d.AppendWrite(many, []byte("late"))
	full := 0
	for i := range uint64(many) {
		if err := f.results.wait(t, i); errors.Is(err, ErrQueueFull) {
			full++
		} else if err != nil {
			t.Fatal(err)
		}
	}

	if err := f.results.wait(t, many); !errors.Is(err, ErrClosed) {
		t.Errorf("after Close: %v", err)
	}

	t.Logf("%d of %d found the queue full", full, many)
	for name, data := range map[string][]byte{"empty": nil, "large": make([]byte, RecordMax+1)} {
		many := many + 1 + uint64(len(data))
		d.AppendWrite(many, data)
		if f.results.wait(t, many) == nil {
			t.Errorf("an %s record was accepted", name)
		}
	}
}

func TestPeersAreBounded(t *testing.T) {
	f := newFixture(t)
	d, _ := f.open(t)
	var peers []wire.Contact
	for i := range 100 {
		peers = append(peers, peersNumbered(byte(i))[0])
	}

	d.SaveCluster(2, Cluster{Key: [32]byte{1}})
	d.SavePeers(1, peers)
	f.results.wait(t, 1)
	d.Close()
	if _, loaded := f.open(t); !slices.Equal(loaded.Peers, peers[:PeersMax]) {
		t.Errorf("%d peers", len(loaded.Peers))
	}
}

// On a full file system, appends fail with ENOSPC once their reserve is used up, small files are saved by releasing
// ballast, and writes resume when space is freed.
// Covers: F157.
func TestFullDisk(t *testing.T) {
	testenv.Needs(t, testenv.Mounts)

	f := newFixture(t)
	mount := t.TempDir()
	if err := unix.Mount("tmpfs", mount, "tmpfs", 0, "size=5m,mode=0700"); err != nil {
		t.Skipf("mounting a tmpfs: %v", err)
	}
	t.Cleanup(func() { unix.Unmount(mount, unix.MNT_DETACH) })
	f.path = filepath.Join(mount, "state")
	d, first := f.open(t)
	d.AppendWrite(1, []byte("before"))
	f.results.wait(t, 1)

	filler := filepath.Join(mount, "filler")
	fill(t, filler)
	big := bytes.Repeat([]byte("x"), logReserve*2/3)
	d.AppendWrite(9, big)
	if err := f.results.wait(t, 9); err != nil {
		t.Errorf("append into the reserve: %v", err)
	}

	d.AppendWrite(2, big)
	if err := f.results.wait(t, 2); !IsNoSpace(err) || !strings.Contains(err.Error(), f.path) {
		t.Errorf("append on a full disk: %v", err)
	}

	d.SaveSnapshot(3, big)
	if err := f.results.wait(t, 3); !IsNoSpace(err) {
		t.Errorf("snapshot on a full disk: %v", err)
	}

	d.SaveCluster(4, Cluster{Key: [32]byte{4}, Joined: true})
	d.SaveIncarnation(5, 50)
	d.SavePeers(6, peersNumbered(3))
	for ticket := uint64(4); ticket <= 6; ticket++ {
		if err := f.results.wait(t, ticket); err != nil {
			t.Errorf("small file %d on a full disk: %v", ticket, err)
		}
	}

	d.Close()
	fill(t, filler+"2")
	d, second := f.open(t) // the incarnation can be raised
	if second.Self != first.Self || second.Incarnation != 51 || len(second.Writes) != 2 {
		t.Errorf("reopened on a full disk: %+v", second)
	}

	os.Remove(filler)
	os.Remove(filler + "2")
	d.AppendWrite(7, big)
	if err := f.results.wait(t, 7); err != nil {
		t.Errorf("with space again: %v", err)
	}

	d.SavePeers(8, nil)
	f.results.wait(t, 8)
	d.Close()
	if info, err := os.Stat(filepath.Join(f.path, nameBallast)); err != nil || info.Size() != BallastSize {
		t.Errorf("the ballast was not reallocated: %v", err)
	}
}

// fill leaves no free block.
func fill(t *testing.T, path string) {
	t.Helper()
	file, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	for size := 64 << 10; size >= 1; size /= 2 {
		for {
			if _, err := file.Write(make([]byte, size)); err != nil {
				break
			}
		}
	}
}
