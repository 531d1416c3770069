package audit

import (
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"colloid.net/internal/background"
	"colloid.net/internal/canonjson"
	"colloid.net/internal/safepath"
)

// checkpointDelay is how long an entry stays unsigned, besides the time that the disk takes.
const checkpointDelay = 2 * time.Second

// Open opens or creates the journal at path, verifies it and discards a torn tail. Neither corruption nor a full disk
// is an error: see Corrupt and Err.
func Open(path string, writer *background.Writer) (*Log, error) {
	seed, _ := readFile(path + suffixKey)
	if len(seed) != ed25519.SeedSize {
		seed = make([]byte, ed25519.SeedSize)
		_, _ = rand.Read(seed) // never fails
	}

	l := &Log{path: path, writer: writer, key: ed25519.NewKeyFromSeed(seed), sync: (*os.File).Sync}
	if err := l.load(); err != nil {
		return nil, fmt.Errorf("open audit log: %w", err)
	}

	l.publish()
	return l, nil
}

func (l *Log) signer() canonjson.Bytes32 { return canonjson.Bytes32(l.key[ed25519.SeedSize:]) }

func (l *Log) open() error {
	file, err := os.OpenFile(l.path, os.O_RDWR|os.O_CREATE|os.O_APPEND|regularOnly, 0o640)
	if err != nil {
		return err
	}
	l.file.Close()
	l.file = file
	l.noteFile()
	return nil
}

// noteFile remembers the file's state, so that Repair can tell another process's changes from our own.
func (l *Log) noteFile() {
	if info, err := l.file.Stat(); err == nil {
		l.info, l.size = info, info.Size()
	}
}

func (l *Log) load() error {
	if err := l.open(); err != nil {
		return err
	}

	r, err := Verify(l.path, nil)
	l.start, l.fileStart, l.head = r.Checkpoint.Start, r.fileStart, r.Head
	l.begun, l.corrupt, l.modified = r.Checkpoint.Signature != nil, nil, false
	if err == nil && l.begun && r.Checkpoint.Signer != l.signer() {
		err = errors.New("the checkpoint was signed with another key")
	}

	if err != nil {
		slog.Error("the audit journal is corrupt", "error", err)
		l.head, l.corrupt = r.Checkpoint.Head, err
	} else if r.Torn > 0 {
		l.size, l.torn = l.size-int64(r.Torn), true
		l.note("audit", fmt.Sprintf("discarded %d bytes of an interrupted write", r.Torn))
	}

	return nil
}

// Corrupt returns the reason why the journal failed verification, until an operator seals it.
func (l *Log) Corrupt() error {
	if l == nil {
		return nil
	}
	l.front.Lock()
	defer l.front.Unlock()
	return l.front.corrupt
}

func (l *Log) append(text string) error {
	if err := l.prepare(); err != nil {
		return err
	}

	next, line := l.head.next([]byte(text))
	if _, err := l.file.Write(line); err != nil {
		l.torn = true
		return err
	}

	l.head = next
	l.noteFile()
	if l.timer == nil {
		l.timer = time.AfterFunc(checkpointDelay, l.checkpoint)
	}

	return nil
}

// prepare makes the file ready for another entry.
func (l *Log) prepare() error {
	l.modified = l.changed()
	if l.torn {
		if err := l.file.Truncate(l.size); err != nil {
			return err
		}
		l.torn = false
		l.noteFile()
	}

	switch {
	case l.corrupt != nil && l.size > fileMax:
		return errors.New("a corrupt journal is not rotated")
	case l.corrupt != nil:
	case !l.begun: // entries without any checkpoint would count as corruption
		return l.begin(l.head)
	case l.size > fileMax:
		if err := l.begin(l.fileStart); err != nil {
			return err
		}
		if err := os.Rename(l.path, l.path+suffixRotated); err != nil && !os.IsNotExist(err) {
			return err
		}
		if err := l.open(); err != nil {
			return err
		}

		l.fileStart = l.head
	}

	return nil
}

// changed reports whether another process has modified or replaced the file.
func (l *Log) changed() bool {
	if l.modified {
		return true
	}
	info, err := os.Lstat(l.path)
	if err != nil || l.torn {
		return false
	}
	return !os.SameFile(info, l.info) || info.Size() != l.info.Size() || !info.ModTime().Equal(l.info.ModTime())
}

// begin saves the key and a checkpoint that gives up the entries up to start.
func (l *Log) begin(start Link) error {
	l.saving.Lock()
	defer l.saving.Unlock()

	err := safepath.WriteFile(l.path+suffixKey, l.key.Seed(), 0o600)
	if err == nil {
		err = l.save(l.file, Checkpoint{Start: start, Head: l.head})
	}
	if err == nil {
		l.start, l.begun = start, true
	}

	return err
}

// save syncs the journal first, so that a checkpoint never covers an entry that a power loss could tear.
func (l *Log) save(file *os.File, c Checkpoint) error {
	if err := l.sync(file); err != nil {
		return err
	}
	c.Signer = l.signer()
	c.Signature = ed25519.Sign(l.key, c.message())
	text, _ := canonjson.Marshal(c)
	return safepath.WriteFile(l.path+suffixCheckpoint, append(text, '\n'), 0o640)
}

// checkpoint signs the new entries without making writers wait for the disk. The timer stays set until the save has ended,
// because a second call would wait for the first while it holds the writers' mutex.
func (l *Log) checkpoint() {
	l.mutex.Lock()
	file, c, due := l.file, Checkpoint{Start: l.start, Head: l.head}, l.timer != nil && l.corrupt == nil
	l.saving.Lock()
	l.mutex.Unlock()
	var err error
	if due {
		err = l.save(file, c)
	}

	l.saving.Unlock()

	l.mutex.Lock()
	defer l.mutex.Unlock()

	if err != nil && !l.unsigned {
		slog.Warn("cannot save an audit checkpoint, and will try again", "error", err)
	}
	l.unsigned = err != nil

	if l.head == c.Head && err == nil {
		l.timer = nil
	} else if l.timer != nil {
		l.timer.Reset(checkpointDelay)
	}
}

// Repair restores the journal if it was deleted, verifies it if another process changed it, and carries out a seal
// request. Call it about once a second.
func (l *Log) Repair() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	defer l.publish()

	if reason, _ := readFile(l.path + suffixSeal); len(reason) > 0 {
		l.err = l.seal(string(reason))
	} else if _, err := os.Lstat(l.path); os.IsNotExist(err) {
		l.err = l.restore()
	} else if l.changed() {
		if l.corrupt == nil {
			_ = l.begin(l.start) // on failure, the previous checkpoint applies
		}
		l.err = l.load()
	}
}

// restore copies a deleted journal back from its open descriptor.
func (l *Log) restore() error {
	text, _ := io.ReadAll(io.NewSectionReader(l.file, 0, l.size))
	if err := safepath.WriteFile(l.path, text, 0o640); err != nil {
		return err
	}
	if err := l.open(); err != nil || l.corrupt != nil {
		return err
	}

	l.note("audit", "the journal was deleted and has been restored")
	return l.begin(l.fileStart)
}

// seal moves the journal aside as evidence and starts a new one.
func (l *Log) seal(reason string) error {
	state := "intact"
	if _, err := Verify(l.path, nil); err != nil {
		state = err.Error()
	}

	archive := l.path + time.Now().UTC().Format(".sealed-20060102T150405.000")
	for _, suffix := range []string{suffixRotated, "", suffixCheckpoint} {
		if err := os.Rename(l.path+suffix, archive+suffix); err != nil && !os.IsNotExist(err) {
			return err
		}
	}

	if err := l.open(); err != nil {
		return err
	}

	l.start, l.fileStart, l.begun, l.corrupt, l.modified = l.head, l.head, false, nil, false
	l.note(fmt.Sprintf("seal %s (%s)", filepath.Base(archive), state), reason)
	return errors.Join(l.err, os.Remove(l.path+suffixSeal))
}

// RequestSeal asks the helper that owns the journal to seal it. done reports whether the helper has done so.
func RequestSeal(path, reason string) (done func() bool, err error) {
	return func() bool {
		_, err := os.Lstat(path + suffixSeal)
		return os.IsNotExist(err)
	}, safepath.WriteFile(path+suffixSeal, []byte(reason), 0o644)
}

// Close signs the remaining entries and closes the file.
func (l *Log) Close() {
	l.Flush()
	l.checkpoint()
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.timer = nil
	l.file.Close()
}
