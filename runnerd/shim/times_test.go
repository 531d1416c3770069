package shim

import (
	"os"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

// Timestamps stay bounded and continue across rotations and shim restarts.
// Covers: F147.
func TestTimesAreBounded(t *testing.T) {
	testenv.Full(t)
	directory := t.TempDir()
	log, err := openLog(directory, 0)
	if err != nil {
		t.Fatal(err)
	}

	now := time.UnixMilli(1_800_000_000_000)
	began := now
	const writes = 300_000 // each write gets a timestamp, 4.8 MB in total
	for i := range writes {
		now = now.Add(StampInterval)
		log.append(now, []byte("x\n"))
		if i == writes/2 { // simulate a shim restart
			log.file.Close()
			log.times.close()
			if log, err = openLog(directory, 0); err != nil {
				t.Fatal(err)
			}
		}
	}

	for _, name := range []string{FileTimes, FileTimesOld} {
		info, err := os.Stat(directory + "/" + name)
		if err != nil || info.Size() > TimesFileMax || info.Size()%StampSize != 0 {
			t.Fatalf("%s: %v, %d bytes", name, err, info.Size())
		}
	}

	times := OpenTimes(directory, log.file)
	if times == nil {
		t.Fatal("the open log has no timestamps")
	}

	last, _ := times.At(log.size - 1)
	first, _ := times.At(0)
	if last != now.UnixMilli() || first <= began.UnixMilli() || first >= last {
		t.Fatalf("from %d to %d, now %d", first, last, now.UnixMilli())
	}
	if offset := times.Since(last, log.size); offset != log.size-2 {
		t.Fatalf("since the last at %d of %d", offset, log.size)
	}
	if at, _ := (*Times)(nil).At(5); at != 0 {
		t.Fatal(at)
	}
}
