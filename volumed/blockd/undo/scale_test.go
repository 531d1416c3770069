package undo

import (
	"encoding/binary"
	"flag"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"
)

var overwrittenGiB = flag.Int64("overwritten", 200, "GiB of the 500 in BenchmarkALargeDatabase that have been overwritten")

// databaseDevice computes the history of a database that has overwritten pages of two blocks all over its volume. A saved block
// begins with its number plus one, and a present block has zeros. The device ignores writes.
type databaseDevice struct {
	Layout
	size    int64
	epoch   uint64
	headers int64 // that have been read
}

func (*databaseDevice) Write([]byte, int64) error     { return nil }
func (*databaseDevice) Zero(int64, int64) error       { return nil }
func (*databaseDevice) Flush() error                  { return nil }
func (*databaseDevice) NextData(int64) (int64, error) { return -1, nil }
func (*databaseDevice) Prefetch(int64, int64)         {}
func (d *databaseDevice) Size() (int64, error)        { return d.size, nil }

// blockOf returns a different block for each record.
func (d *databaseDevice) blockOf(record int64) int64 {
	const prime = 2654435761
	return (record/2*prime*2)%(d.size/d.BlockSize) + record%2
}

func (d *databaseDevice) Read(p []byte, offset int64) error {
	clear(p)
	if offset < d.groups().Offset {
		return nil
	}

	group := (offset - d.groups().Offset) / d.groupSize()
	first := group * d.packsPerGroup() * d.blocksPerExtent()
	if table := d.table(group); offset >= table.end() {
		for at := int64(0); at < int64(len(p)); at += d.BlockSize {
			binary.LittleEndian.PutUint64(p[at:], uint64(1+d.blockOf(first+(offset+at-table.end())/d.BlockSize)))
		}
		return nil
	}

	d.headers++
	first += (offset - d.table(group).Offset) / sectorSize * d.blocksPerExtent()
	h := header{epoch: d.epoch, records: make([]record, 64)}
	for i := range h.records {
		h.records[i].block = d.blockOf(first + int64(i))
	}
	copy(p, h.encode())
	return nil
}

// openDatabase returns a log with the snapshots 1 and 2, between which some bytes were overwritten.
func openDatabase(t testing.TB, size, overwritten int64) (*Log, *databaseDevice) {
	d := &databaseDevice{size: size}
	d.Layout = Layout{BlockSize: 4 << 10, ExtentSize: 256 << 10, HistoryStart: 2 << 40, HistoryEnd: 4 << 40, SnapshotsMax: 250}
	l, _, err := Open(Config{Device: d, Layout: d.Layout})
	if err != nil {
		t.Fatal(err)
	}

	for extent := range size / d.ExtentSize {
		l.used.add(extent)
	}
	l.Take(Snapshot{ID: 1})

	d.epoch = l.root.Epoch
	for pack := range overwritten / d.ExtentSize {
		l.packs.set(pack, d.epoch)
	}
	l.Take(Snapshot{ID: 2})
	return l, d
}

func (d *databaseDevice) expectRecord(t testing.TB, r *Reader, record int64) {
	block, content := d.blockOf(record), make([]byte, d.BlockSize)
	if err := r.Read(content, block*d.BlockSize); err != nil || binary.LittleEndian.Uint64(content) != uint64(1+block) {
		t.Fatalf("block %d begins with %v: %v", block, content[:8], err)
	}
}

func TestAnIndexIsBuiltOnceAndAccountsForItsMemory(t *testing.T) {
	const packs, records = 256, 256 * 64
	l, d := openDatabase(t, 512<<20, packs*256<<10)

	r, _ := l.OpenReader(1)
	opening := d.headers
	for record := int64(0); record < records; record += 257 {
		d.expectRecord(t, r, record)
	}
	if d.headers != opening {
		t.Errorf("the reads have fetched %d headers", d.headers-opening)
	}

	open := l.indexBytes.Load()
	r.Close()
	if closed := l.indexBytes.Load(); open < 4*records || open > 6*records || closed != 0 {
		t.Errorf("the index takes %d bytes, and %d after it was closed", open, closed)
	}
}

// Run it with -benchtime 1x. The times include that of computing the headers, but no disk.
func BenchmarkALargeDatabase(b *testing.B) {
	l, d := openDatabase(b, 500<<30, *overwrittenGiB<<30)
	all := func(uint64) bool { return true }

	benchmarkHeap(b, "measure", func() { l.Measure(all, all, all, all, all, all) })
	benchmarkHeap(b, "difference", func() { l.Difference(1, 2) })
	benchmarkHeap(b, "verify a rollback", func() { l.Verify(1) })
	benchmarkHeap(b, "open and read 4 saved blocks", func() {
		r, _ := l.OpenReader(1)
		defer r.Close()
		for range 4 {
			d.expectRecord(b, r, rand.Int64N(*overwrittenGiB<<30/d.BlockSize))
		}
	})
}

// benchmarkHeap also reports the largest heap, including garbage.
func benchmarkHeap(b *testing.B, name string, work func()) {
	b.Run(name, func(b *testing.B) {
		done := make(chan struct{})
		go func() {
			defer close(done)
			for range b.N {
				work()
			}
		}()

		var peak uint64
		for {
			select {
			case <-done:
				b.ReportMetric(float64(peak>>20), "peak-MiB")
				return
			case <-time.After(50 * time.Millisecond):
				var stats runtime.MemStats
				runtime.ReadMemStats(&stats)
				peak = max(peak, stats.HeapAlloc)
			}
		}
	})
}
