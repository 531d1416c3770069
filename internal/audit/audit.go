// Package audit writes a helper's journal of decisions.
//
// Each line ends with its number and a hash that covers all earlier lines. A signed checkpoint, saved after the lines
// are durable, separates corruption (damage before it) from a torn tail (damage after it).
//
// Allowed actions are never dropped. To bound the rate, the caller slows their sender by Log.Delay. Refusals have no
// effect on the host, so those above the rate are only counted. The file is rotated once, at 16 MiB.
package audit

import (
	"crypto/ed25519"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"
)

// FileName is the name of the log in a helper's state directory.
const FileName = "audit.log"

// TimeLayout is the format of the time that begins each entry.
const TimeLayout = "2006-01-02T15:04:05.000Z"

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
	path   string
	key    ed25519.PrivateKey
	sync   func(*os.File) error // replaced by tests
	saving sync.Mutex           // orders checkpoints; taken after mutex

	mutex           sync.Mutex
	file            *os.File
	size            int64
	allowed, denied pace
	suppressed      int
	err, corrupt    error

	start, fileStart, head Link        // before the oldest entry, before the current file, and the newest entry
	info                   os.FileInfo // after our last write
	timer                  *time.Timer // set while entries are unsigned
	begun                  bool        // a checkpoint exists
	torn                   bool        // the file may have a partial line after size
	modified               bool        // by another process
}

// pace is the time at which all lines so far would have been written at the average rate.
type pace struct{ due time.Time }

func (p *pace) add(now time.Time) { p.due = now.Add(max(0, p.due.Sub(now)) + interval) }

func (p *pace) delay(now time.Time) time.Duration { return max(0, p.due.Sub(now.Add(burst*interval))) }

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
	l.err = l.append(time.Now().UTC().Format(TimeLayout) + " " + text)
	if l.err != nil {
		slog.Error("cannot write the audit log", "error", l.err, "entry", text)
	}
}
