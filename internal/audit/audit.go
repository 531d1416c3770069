// Package audit writes a helper's journal of decisions.
//
// Each line ends with its number and a hash that covers all earlier lines. A signed checkpoint, saved after the lines
// are durable, separates corruption (damage before it) from a torn tail (damage after it).
//
// Allowed actions are never dropped. To bound the rate, the caller slows their sender by Log.Delay. Refusals have no
// effect on the host, so those above the rate, or beyond a full queue, are only counted.
// The file is rotated once, at 16 MiB.
package audit

import (
	"crypto/ed25519"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"colloid.net/internal/background"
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
//
// Entries are written in the background. Only Flush, Repair and Close wait for the disk.
type Log struct {
	path   string
	key    ed25519.PrivateKey
	sync   func(*os.File) error // replaced by tests
	saving sync.Mutex           // orders checkpoints; taken after mutex

	writer *background.Writer

	// front is the part that event loops use. Its mutex is never held during I/O, and is taken after the other.
	front struct {
		sync.Mutex
		allowed, denied pace
		suppressed      int
		err, corrupt    error // copies; see publish
	}

	mutex        sync.Mutex // held during I/O
	file         *os.File
	size         int64
	err, corrupt error

	start, fileStart, head Link        // before the oldest entry, before the current file, and the newest entry
	info                   os.FileInfo // after our last write
	timer                  *time.Timer // set while entries are unsigned
	unsigned               bool        // the last checkpoint could not be saved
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
	l.front.Lock()
	defer l.front.Unlock()
	l.front.allowed.add(time.Now())
	l.queue(who, action, outcome)
}

// Denied logs a refused action.
func (l *Log) Denied(who Source, action, reason string) {
	if l == nil {
		return
	}

	l.front.Lock()
	defer l.front.Unlock()

	if l.front.denied.delay(time.Now()) > 0 || l.writer.Admit() != nil {
		l.front.suppressed++
		return
	}

	l.front.denied.add(time.Now())
	l.queue(who, action, "denied: "+reason)
}

// Delay returns how long to wait before reading the next request.
func (l *Log) Delay() time.Duration {
	if l == nil {
		return 0
	}
	l.front.Lock()
	defer l.front.Unlock()
	return l.front.allowed.delay(time.Now())
}

// Err returns the error of the most recent write.
func (l *Log) Err() error {
	if l == nil {
		return nil
	}
	l.front.Lock()
	defer l.front.Unlock()
	return l.front.err
}

// Flush waits until the entries so far are written. It does not sync them.
func (l *Log) Flush() {
	if l != nil {
		<-l.writer.Flushed()
	}
}

// queue hands an entry to the writer. The caller holds the mutex of front, which keeps the entries in order.
func (l *Log) queue(who Source, action, outcome string) {
	now, text, suppressed := time.Now(), describe(who, action, outcome), l.front.suppressed
	l.front.suppressed = 0

	l.writer.Add(func() {
		l.mutex.Lock()
		defer l.mutex.Unlock()

		if suppressed > 0 {
			l.line(now, fmt.Sprintf("%d refusals exceeded the rate limit and were not logged", suppressed))
		}
		l.line(now, text)
		l.publish()
	})
}

// publish updates the results of Err and Corrupt. The caller holds mutex.
func (l *Log) publish() {
	l.front.Lock()
	defer l.front.Unlock()
	l.front.err, l.front.corrupt = l.err, l.corrupt
}

// note writes an entry about the journal itself. The caller holds mutex.
func (l *Log) note(action, outcome string) { l.line(time.Now(), describe(Source{}, action, outcome)) }

func describe(who Source, action, outcome string) string {
	source := "self"
	if who != (Source{}) {
		source = fmt.Sprintf("uid=%d pid=%d sequence=%d", who.UID, who.PID, who.Sequence)
	}

	return fmt.Sprintf("%s %.*s: %.*s", source, lineMax/2, action, lineMax/2, outcome)
}

func (l *Log) line(when time.Time, text string) {
	text = strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return '?'
		}
		return r
	}, text)
	l.err = l.append(when.UTC().Format(TimeLayout) + " " + text)
	if l.err != nil {
		slog.Error("cannot write the audit log", "error", l.err, "entry", text)
	}
}
