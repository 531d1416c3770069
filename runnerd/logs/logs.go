// Package logs reads and follows the log files that an instance's shim writes.
//
// It depends only on the files, so it tolerates a killed shim, a restarted instance and multiple rotations between
// polls. A reader uses 64 KiB and six descriptors.
package logs

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/attach"
	"colloid.net/runnerd/shim"
)

const (
	// Interval is how often a followed log is polled.
	Interval = 100 * time.Millisecond
	// partialAfter is how long to wait for a newline before delivering a partial line.
	partialAfter = 300 * time.Millisecond
	// Never is a time in the far future, in Unix milliseconds. As a start time it skips all stored output.
	Never     = 1 << 48
	blockSize = 64 << 10
	allLines  = -1
)

// Options selects the lines to read.
type Options struct {
	TailLines             uint32 // number of recent lines; 0 = all
	SinceUnixMilliseconds int64  // not before this time, 0 = all
	Follow                bool
	// Earlier has the directories of retained logs that precede this one, oldest first.
	Earlier []string
}

// Sink receives log lines. If a method returns an error, Copy stops and returns it.
type Sink interface {
	Line(line attach.Line) error
	// Present is called after the last stored line.
	Present() error
	// Idle is called after each poll that finds nothing new.
	Idle() error
}

// ErrGone means that the instance was removed. Its remaining output has been delivered.
var ErrGone = errors.New("the instance no longer exists")

// Copy sends the log in an instance's directory to a sink. Unless Follow is set, it returns after the stored lines.
func Copy(ctx context.Context, directory string, options Options, to Sink) error {
	r := &reader{directory: directory, earlier: options.Earlier, to: to, since: options.SinceUnixMilliseconds}
	defer r.closeAll()

	if r.since < Never {
		r.linesLeft = cmp.Or(int(options.TailLines), allLines)
	}

	if err := r.openKept(); err != nil {
		return err
	}

	if err := r.readParts(); err != nil {
		return err
	}

	for _, f := range r.kept {
		if err := r.readAll(f); err != nil {
			return err
		}
	}

	if !options.Follow {
		if len(r.line) == 0 {
			return nil
		}
		return r.flush(completeLine)
	}

	if err := to.Present(); err != nil {
		return err
	}

	return r.follow(ctx)
}

// logFile is the current or rotated log file, with a read position.
type logFile struct {
	file     *os.File
	times    *shim.Times // nil if not found yet
	looked   time.Time
	position int64
	end      int64 // size at opening
	// The timestamp of the bytes from position up to offset until.
	milliseconds, until int64
}

func (f *logFile) close() {
	f.file.Close()
	f.times.Close()
}

func (f *logFile) inode() uint64 {
	info, err := f.file.Stat()
	if err != nil {
		return 0
	}
	return inodeOf(info)
}

func inodeOf(info os.FileInfo) uint64 {
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		return stat.Ino
	}
	return 0
}

type reader struct {
	directory string
	earlier   []string // see Options
	to        Sink
	since     int64      // see Options
	linesLeft int        // how many more lines seek may select, or allLines
	kept      []*logFile // older first
	file      *logFile   // the one being read
	buffer    [blockSize]byte
	line      []byte // undelivered start of a line
	lineTime  int64
	begun     bool      // part of the line was delivered; the rest shares its timestamp
	lineSince time.Time // when its last bytes came
}

func (r *reader) closeAll() {
	for _, f := range r.kept {
		f.close()
	}
}

func (r *reader) open(name string) (*logFile, error) { return openFile(r.directory, name) }

func openFile(directory, name string) (*logFile, error) {
	path := filepath.Join(directory, name)
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}

	f := &logFile{file: file, times: shim.OpenTimes(directory, file)}
	if info, err := file.Stat(); err == nil {
		f.end = info.Size()
	}

	return f, nil
}

// openKept opens the rotated and current log files and finds the starting position.
func (r *reader) openKept() error {
	current, err := r.open(shim.FileLog)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // nothing was written yet
	}
	if err != nil {
		return err
	}

	r.kept = []*logFile{current}
	// During a concurrent rotation, this may be the file that is already open.
	if old, err := r.open(shim.FileLogOld); err == nil {
		if old.inode() == current.inode() {
			old.close()
		} else {
			r.kept = []*logFile{old, current}
		}
	}

	for _, f := range slices.Backward(r.kept) {
		if err := r.seek(f); err != nil {
			return err
		}
	}

	return nil
}

// seek moves a file's position to its first selected line. It must be called for the newest file first.
func (r *reader) seek(f *logFile) error {
	if r.linesLeft == 0 {
		f.position = f.end
		return nil
	}

	if r.since > 0 {
		f.position = f.lineStart(f.times.Since(r.since, f.end))
	}
	if r.linesLeft == allLines {
		return nil
	}

	position, missing, err := f.back(r.linesLeft, r.buffer[:])
	f.position = max(f.position, position)
	r.linesLeft = missing
	return err
}

// lineStart returns the offset of the first line that starts at or after position.
func (f *logFile) lineStart(position int64) int64 {
	if position == 0 || position >= f.end {
		return position
	}

	var block [4096]byte
	for position--; position < f.end; {
		n, err := f.file.ReadAt(block[:], position)
		if i := bytes.IndexByte(block[:n], '\n'); i >= 0 {
			return position + int64(i) + 1
		}
		position += int64(n)
		if err != nil {
			break
		}
	}

	return min(position, f.end)
}

// back returns the offset of a file's last count lines, and the shortfall if it has fewer. A trailing newline belongs
// to the last line.
func (f *logFile) back(count int, block []byte) (position int64, missing int, err error) {
	for end := f.end; end > f.position; {
		start := max(f.position, end-int64(len(block)))
		n, err := f.file.ReadAt(block[:end-start], start)
		failed := err != nil && err != io.EOF
		if failed || n == 0 {
			return 0, 0, err
		}

		for i := n - 1; i >= 0; i-- {
			at := start + int64(i)
			if block[i] != '\n' || at == f.end-1 {
				continue
			}
			count--
			if count == 0 {
				return at + 1, 0, nil
			}
		}

		end = start
	}

	if f.end > f.position {
		count-- // the first line has no newline before it
	}

	return f.position, max(0, count), nil
}

// readAll delivers a file from its position to its end.
func (r *reader) readAll(f *logFile) error {
	r.file = f
	for {
		n, err := r.read()
		if n == 0 || err != nil {
			return err
		}
	}
}

// read delivers one block of the file and returns its size.
func (r *reader) read() (int, error) {
	f := r.file
	n, err := f.file.ReadAt(r.buffer[:], f.position)
	if err != nil && err != io.EOF {
		return 0, err
	}

	rest := r.buffer[:n]
	for len(rest) > 0 {
		if len(r.line) == 0 && !r.begun {
			r.lineTime = r.timeOf(f.position)
		}

		i := bytes.IndexByte(rest, '\n')
		piece := rest[:min(len(rest), attach.LineMax-len(r.line))]
		if i >= 0 && i <= len(piece) {
			piece = rest[:i]
		} else {
			i = -1
		}

		r.line = append(r.line, piece...)
		taken := len(piece)
		switch {
		case i >= 0:
			taken++
			err = r.flush(completeLine)
		case len(r.line) == attach.LineMax:
			err = r.flush(partialLine)
		default:
			err = nil
		}

		if err != nil {
			return n, err
		}

		rest = rest[taken:]
		f.position += int64(taken)
		r.lineSince = time.Now()
	}

	return n, nil
}

func (r *reader) timeOf(position int64) int64 {
	f := r.file
	if f.times == nil && time.Since(f.looked) >= Interval {
		// The shim creates and renames the timestamp file after the log, so it may exist by now.
		f.looked, f.times = time.Now(), shim.OpenTimes(r.directory, f.file)
	}

	if position >= f.until || f.milliseconds == 0 {
		f.milliseconds, f.until = f.times.At(position)
		if f.until == 1<<63-1 { // past the newest timestamp, so look it up again
			f.until = position + 1
		}
	}

	return f.milliseconds
}

// Values for the partial argument of flush.
const (
	completeLine = false
	partialLine  = true
)

// flush delivers the buffered line. It skips an empty partial line.
func (r *reader) flush(partial bool) error {
	if len(r.line) == 0 && partial {
		return nil
	}
	r.begun = partial
	err := r.to.Line(attach.Line{UnixMilliseconds: r.lineTime, Partial: partial, Text: r.line})
	r.line = r.line[:0]
	return err
}

// follow delivers new output across rotations.
func (r *reader) follow(ctx context.Context) error {
	tick := time.NewTicker(Interval)
	defer tick.Stop()

	for {
		n, err := r.advance()
		if err != nil {
			return err
		}
		if n > 0 {
			continue
		}

		if len(r.line) > 0 && time.Since(r.lineSince) >= partialAfter {
			if err := r.flush(partialLine); err != nil {
				return err
			}
		}

		if err := r.to.Idle(); err != nil {
			return err
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
	}
}

// advance reads more output, switching to the new file after a rotation.
func (r *reader) advance() (int, error) {
	if r.file != nil {
		if info, err := r.file.file.Stat(); err == nil && info.Size() < r.file.position {
			r.file.position = 0 // truncated because the rename failed
		}
		if n, err := r.read(); n > 0 || err != nil {
			return n, err
		}
	}

	info, err := os.Lstat(filepath.Join(r.directory, shim.FileLog))
	if err != nil {
		if _, err := os.Lstat(r.directory); errors.Is(err, fs.ErrNotExist) {
			return 0, errors.Join(r.flush(partialLine), ErrGone)
		}
		return 0, nil // mid-rotation, or not created yet
	}

	if r.file != nil && inodeOf(info) == r.file.inode() {
		return 0, nil
	}

	if r.file != nil { // finish the rotated file
		if n, err := r.read(); n > 0 || err != nil {
			return n, err
		}
	}

	next, err := r.open(shim.FileLog)
	if err != nil {
		return 0, nil
	}

	if old, err := r.open(shim.FileLogOld); err == nil { // after two rotations, this file is still unread
		if r.file == nil || r.skipped(old, next) {
			next.close()
			next = old
		} else {
			old.close()
		}
	}

	if r.file != nil {
		r.file.close()
	}

	r.kept, r.file = []*logFile{next}, next
	return 1, nil
}

// skipped reports whether the rotated file is neither the one being read nor the next one.
func (r *reader) skipped(old, next *logFile) bool {
	return old.inode() != r.file.inode() && old.inode() != next.inode()
}
