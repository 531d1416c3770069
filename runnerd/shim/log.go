package shim

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"time"

	"colloid.net/internal/ratelimit"
	"golang.org/x/sys/unix"
)

// LogFileMax is the maximum size of each log file, in bytes.
const LogFileMax = 10 << 20

const (
	drainBuffer = 16 << 10
	tailMax     = 64 << 10
	// pauseOverRate is how long to stop reading when output exceeds its rate. The full pipe throttles the writer, which
	// avoids spending CPU on discarded bytes.
	pauseOverRate = 10 * time.Millisecond
	// A burst, such as a stack trace or the output of a migration, may have this many bytes, or burstSeconds of a high rate.
	burstBytes   = 32 << 20
	burstSeconds = 4
)

// boundedLog is a rate-limited log that rotates between two files, and keeps earlier ones as LogParts.
type boundedLog struct {
	directory string
	fileMax   int64
	rate      int // bytes per second, 0 = unlimited
	burst     int // in bytes
	tokens    ratelimit.Bucket
	opened    time.Time
	file      *os.File
	size      int64
	times     timesFile
	journal   *journal // nil unless host policy asks for a copy
	tail      []byte   // the newest output that exceeded the rate; it is written once the rate allows
	dropped   int64    // total bytes dropped
	unmarked  int64    // dropped bytes not yet noted in the log
	saved     int64    // dropped bytes recorded in the file "dropped"
}

func openLog(directory string, rate int) (*boundedLog, error) {
	l := &boundedLog{directory: directory, fileMax: LogFileMax, rate: rate, burst: burstBytes, opened: time.Now()}
	if text, err := os.ReadFile(l.path(FileDropped)); err == nil {
		l.dropped, _ = strconv.ParseInt(string(text), 10, 64)
		l.saved = l.dropped
	}
	return l, l.open()
}

func (l *boundedLog) path(name string) string { return l.directory + "/" + name }

func (l *boundedLog) open() error {
	const flags = os.O_WRONLY | os.O_CREATE | os.O_APPEND | unix.O_NOFOLLOW
	file, err := os.OpenFile(l.path(FileLog), flags, 0o600)
	if err != nil {
		return err
	}

	l.file = file
	if info, err := file.Stat(); err == nil {
		l.size = info.Size()
	}

	l.times.open(l.path(FileTimes), file)
	return nil
}

// write logs as much of data as the rate allows and reports whether any was dropped.
func (l *boundedLog) write(now time.Time, data []byte) (over bool) {
	if l.rate > 0 {
		rate := ratelimit.PerSecond(l.rate, max(l.burst, l.rate*burstSeconds))
		if !l.tokens.Take(int64(now.Sub(l.opened)), rate, len(l.tail)+len(data)) {
			l.tail = append(l.tail, data...)
			excess := max(0, len(l.tail)-min(tailMax, l.rate))
			l.tail = slices.Delete(l.tail, 0, excess)
			l.dropped += int64(excess)
			l.unmarked += int64(excess)
			return true
		}
	}

	l.mark(now)
	l.append(now, data)
	return false
}

// mark logs how much output was dropped since the last mark, followed by the tail that was held back.
func (l *boundedLog) mark(now time.Time) {
	if l.unmarked > 0 {
		mark := fmt.Sprintf("\n[runnerd: %d bytes of output dropped, over %d bytes per second]\n",
			l.unmarked, int(l.rate))
		l.unmarked = 0
		l.append(now, []byte(mark))
	}
	l.append(now, l.tail)
	l.tail = nil
}

func (l *boundedLog) append(now time.Time, data []byte) {
	if len(data) == 0 {
		return
	}
	if l.journal != nil {
		defer l.journal.write(data)
	}
	if l.size+int64(len(data)) > l.fileMax || l.times.full() {
		l.rotate()
	}
	if l.file == nil {
		l.dropped += int64(len(data))
		return
	}

	l.times.stamp(now, l.size)
	n, err := l.file.Write(data)
	l.size += int64(n)
	if err != nil { // on a full disk, drop output rather than block the workload
		l.dropped += int64(len(data) - n)
	}
}

func (l *boundedLog) rotate() {
	if l.file != nil {
		l.file.Close()
		l.file = nil
	}

	l.setOldAside()
	if err := os.Rename(l.path(FileLog), l.path(FileLogOld)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		_ = os.Truncate(l.path(FileLog), 0) // enforce the size limit even if rotation fails
	}

	l.times.close()
	_ = os.Rename(l.path(FileTimes), l.path(FileTimesOld)) // readers ignore a mismatched timestamp file
	l.size = 0
	_ = l.open()
}

func (l *boundedLog) saveDropped() {
	if l.dropped == l.saved {
		return
	}
	l.saved = l.dropped
	_ = os.WriteFile(l.path(FileDropped), strconv.AppendInt(nil, l.dropped, 10), 0o600)
}

// drain copies the pipe to the log until all writers have closed it.
func (l *boundedLog) drain(pipe io.Reader) {
	buffer := make([]byte, drainBuffer)
	for saved := time.Now(); ; {
		if file, ok := pipe.(*os.File); ok {
			var deadline time.Time
			if len(l.tail) > 0 { // write the tail even if no more output follows
				deadline = time.Now().Add(time.Second / 4)
			}
			_ = file.SetReadDeadline(deadline)
		}

		n, err := pipe.Read(buffer)
		now := time.Now()
		if l.write(now, buffer[:n]) {
			time.Sleep(pauseOverRate)
		}
		if now.Sub(saved) > time.Second {
			saved = now
			l.saveDropped()
		}
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
	}

	l.mark(time.Now())
	l.saveDropped()
	if l.file != nil {
		l.file.Close()
	}

	l.times.close()
	if l.journal != nil {
		l.journal.close()
	}
}

// Drain copies pipe to a log in directory until EOF. rate is in bytes per second; 0 is unlimited.
func Drain(directory string, rate int, pipe io.Reader) error {
	log, err := openLog(directory, rate)
	if err != nil {
		return err
	}
	log.drain(pipe)
	return nil
}
