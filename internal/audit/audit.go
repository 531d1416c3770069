// Package audit writes a helper's append-only log of decisions.
//
// Allowed actions are never dropped. To bound the rate, the caller slows their sender by Log.Delay. Refusals have no
// effect on the host, so those above the rate are only counted. The file is rotated once, at 16 MiB.
package audit

import (
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// FileName is the name of the log in a helper's state directory.
const FileName = "audit.log"

const (
	fileMax  = 16 << 20
	lineMax  = 1024
	interval = 20 * time.Millisecond // average interval between lines
	burst    = 500
)

// Source identifies who asked for an action. The zero value is the helper itself.
type Source struct {
	UID      uint32
	PID      int
	Sequence uint64 // the command's sequence number
}

// Log is an open audit log. It is safe for concurrent use. A nil Log discards everything.
type Log struct {
	path string

	mutex           sync.Mutex
	file            *os.File
	size            int64
	allowed, denied pace
	suppressed      int
	err             error
}

// pace is the time at which all lines so far would have been written at the average rate.
type pace struct{ due time.Time }

func (p *pace) add(now time.Time) { p.due = now.Add(max(0, p.due.Sub(now)) + interval) }

func (p *pace) delay(now time.Time) time.Duration { return max(0, p.due.Sub(now.Add(burst*interval))) }

// Open opens or creates the log at path.
func Open(path string) (*Log, error) {
	l := &Log{path: path}
	if err := l.open(); err != nil {
		return nil, fmt.Errorf("open audit log: %w", err)
	}
	return l, nil
}

func (l *Log) open() error {
	file, err := os.OpenFile(l.path, os.O_WRONLY|os.O_CREATE|os.O_APPEND|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0o640)
	if err != nil {
		return err
	}
	l.file.Close()
	l.file, l.size = file, 0
	if info, err := file.Stat(); err == nil {
		l.size = info.Size()
	}
	return nil
}

// Record logs an action that took place, and its outcome. If the file cannot be written, the line goes to the
// process log instead.
func (l *Log) Record(who Source, action, outcome string) {
	if l == nil {
		return
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.allowed.add(time.Now())
	l.write(who, action, outcome)
}

// Denied logs a refused action.
func (l *Log) Denied(who Source, action, reason string) {
	if l == nil {
		return
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.denied.delay(time.Now()) > 0 {
		l.suppressed++
		return
	}
	l.denied.add(time.Now())
	l.write(who, action, "denied: "+reason)
}

// Delay returns how long to wait before reading the next request.
func (l *Log) Delay() time.Duration {
	if l == nil {
		return 0
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.allowed.delay(time.Now())
}

// Err returns the error of the most recent write.
func (l *Log) Err() error {
	if l == nil {
		return nil
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.err
}

func (l *Log) write(who Source, action, outcome string) {
	if l.suppressed > 0 {
		l.line(fmt.Sprintf("%d refusals exceeded the rate limit and were not logged", l.suppressed))
		l.suppressed = 0
	}
	source := "self"
	if who != (Source{}) {
		source = fmt.Sprintf("uid=%d pid=%d sequence=%d", who.UID, who.PID, who.Sequence)
	}
	l.line(fmt.Sprintf("%s %.*s: %.*s", source, lineMax/2, action, lineMax/2, outcome))
}

func (l *Log) line(text string) {
	text = strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return '?'
		}
		return r
	}, text)
	var n int
	if l.err = l.rotate(); l.err == nil {
		n, l.err = l.file.WriteString(time.Now().UTC().Format("2006-01-02T15:04:05.000Z ") + text + "\n")
	}
	l.size += int64(n)
	if l.err != nil {
		slog.Error("cannot write the audit log", "error", l.err, "entry", text)
	}
}

func (l *Log) rotate() error {
	if l.size <= fileMax {
		return nil
	}
	if err := os.Rename(l.path, l.path+".1"); err != nil && !os.IsNotExist(err) {
		return err
	}
	return l.open()
}

// Repair creates the file again if it was deleted.
func (l *Log) Repair() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if _, err := os.Lstat(l.path); os.IsNotExist(err) {
		l.err = l.open()
	}
}

// Close closes the file.
func (l *Log) Close() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.file.Close()
}
