package audit

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/background"
	"colloid.net/internal/testenv"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func reopen(t *testing.T, path string) *Log {
	l, err := Open(path, new(background.Writer))
	must(t, err)
	t.Cleanup(l.Close)
	return l
}

// filled returns an open journal with five entries, and its lines.
func filled(t *testing.T) (*Log, [][]byte) {
	l := reopen(t, filepath.Join(t.TempDir(), FileName))
	for i := range 5 {
		l.Record(Source{}, fmt.Sprint("start ", i), "allowed")
		l.Flush()
	}
	text, _ := os.ReadFile(l.path)
	return l, slices.Collect(bytes.Lines(text))
}

// intact adds an entry, closes the journal and verifies it.
func intact(t *testing.T, l *Log) Report {
	t.Helper()
	l.Record(Source{}, "stop", "allowed")
	l.Flush()
	must(t, l.Err())
	must(t, l.Corrupt())
	l.Close()

	r, err := Verify(l.path, nil)
	if err != nil || r.Torn != 0 || r.Head != l.head || r.Checkpoint.Head != l.head {
		t.Fatalf("%+v, %v", r, err)
	}

	return r
}

func TestTamperingIsReportedUntilSealed(t *testing.T) {
	for want, edit := range map[string]func([][]byte) [][]byte{
		"entry 1 ": func(l [][]byte) [][]byte { return l[1:] },
		"entry 2 ": func(l [][]byte) [][]byte { l[1] = append([]byte("x"), l[1]...); return l },
		"entry 3 ": func(l [][]byte) [][]byte { return slices.Delete(l, 2, 3) },
		"entry 5 ": func(l [][]byte) [][]byte { return l[:4] },
		"rewritten": func(l [][]byte) [][]byte {
			var head Link
			for i := range l {
				head, l[i] = head.next([]byte("innocent"))
			}
			return l
		},
	} {
		l, lines := filled(t)
		must(t, os.WriteFile(l.path, bytes.Join(edit(lines), nil), 0o640))
		l.Repair()
		for range 2 { // while running, and after a restart
			if got := fmt.Sprint(l.Corrupt()); !strings.Contains(got, want) {
				t.Errorf("got %s, want %s", got, want)
			}
			l.Record(Source{}, "stop", "allowed")
			l.Flush()
			l.Close()
			l = reopen(t, l.path)
		}

		done, err := RequestSeal(l.path, "test")
		must(t, err)
		l.Repair()
		intact(t, l)
		if kept, _ := filepath.Glob(l.path + ".sealed-*"); !done() || len(kept) != 2 {
			t.Errorf("archived %v", kept)
		}
	}
}

func TestTornTailIsNotCorruption(t *testing.T) {
	for _, tail := range []string{"2026-", "\x00\x00\x00", "\x00\x00 allowed\t7\tabc\nstale block\n"} {
		l, lines := filled(t)
		l.Close()
		_, unsigned := l.head.next([]byte("written but not signed"))
		must(t, os.WriteFile(l.path, append(bytes.Join(append(lines, unsigned), nil), tail...), 0o640))
		if r := intact(t, reopen(t, l.path)); r.Head.Entry != 8 {
			t.Errorf("%q: %d entries", tail, r.Head.Entry)
		}
	}
}

func TestJournalRecoversFromAFullDisk(t *testing.T) {
	l, _ := filled(t)
	l.checkpoint()
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	must(t, err)
	defer full.Close()

	file := l.file
	l.file = full
	l.Record(Source{}, "start", "allowed")
	l.Flush()
	_, err = file.WriteString("the part that fitted")
	must(t, err)
	if l.Repair(); l.Err() == nil || l.Corrupt() != nil {
		t.Fatal(l.Err(), l.Corrupt())
	}

	l.file = file
	intact(t, l)
}

func TestChainSurvivesRotationAndDeletion(t *testing.T) {
	l, _ := filled(t)
	for range 3 {
		l.size = fileMax + 1
		intact(t, l)
		l = reopen(t, l.path)
	}

	must(t, l.begin(l.fileStart)) // a rotation that crashes before the rename
	intact(t, l)
	l = reopen(t, l.path)
	must(t, os.RemoveAll(filepath.Dir(l.path)))
	must(t, os.Mkdir(filepath.Dir(l.path), 0o700))
	l.Repair()
	intact(t, l)
	intact(t, reopen(t, l.path))
}

func TestSavedCheckpointExposesARewriteWithTheKey(t *testing.T) {
	l, _ := filled(t)
	saved := intact(t, l).Checkpoint
	intact(t, reopen(t, l.path))
	_, err := Verify(l.path, &saved)
	must(t, err)
	must(t, os.Remove(l.path))
	must(t, os.Remove(l.path+suffixCheckpoint))
	intact(t, reopen(t, l.path))
	if _, err := Verify(l.path, &saved); err == nil {
		t.Fatal("the rewrite passed")
	}
}

func FuzzUnsignedTail(f *testing.F) {
	f.Add([]byte("2026-01-01T00:00:00.000Z self stop: allowed\t6\tabc\n"))
	f.Fuzz(func(t *testing.T, tail []byte) {
		l, lines := filled(t)
		l.Close()
		must(t, os.WriteFile(l.path, bytes.Join(append(lines, tail), nil), 0o640))
		_, err := Verify(l.path, nil)
		must(t, err)
		_, err = Tail(l.path, 3)
		must(t, err)
	})
}

// A helper's main loop writes entries, and has to stop instances while its disk is slow.
func TestSlowDiskHoldsUpNoWriter(t *testing.T) {
	testenv.Full(t)
	l, _ := filled(t)
	syncing, fast := make(chan struct{}, 10), make(chan struct{})
	l.mutex.Lock()
	l.sync = func(*os.File) error {
		syncing <- struct{}{}
		<-fast
		return nil
	}
	l.timer.Reset(0)
	l.mutex.Unlock()
	<-syncing

	written := make(chan struct{})
	go func() {
		defer close(written)
		l.Record(Source{}, "stop 1", "allowed")
		l.Flush()
		time.Sleep(checkpointDelay + 200*time.Millisecond)
		l.Record(Source{}, "stop 2", "allowed")
		l.Flush()
	}()

	select {
	case <-written:
	case <-time.After(10 * checkpointDelay):
		t.Error("a writer waits for the disk")
	}

	close(fast)
	<-written
	<-syncing // the next checkpoint follows without another entry
	intact(t, l)
}
