package storage

import (
	"errors"
	"fmt"
)

// logReadMax exceeds the size of a full log plus a torn batch.
const logReadMax = LogMax + 2*appendBytesMax

// logReserve is the space that stays allocated beyond the end of the log. The commands that free a full disk are writes
// too, and blocks that the log already owns cannot be taken by the program that has filled it.
const logReserve = 1 << 20

// logHeader starts every log.
var logHeader = appendEnvelope(nil, kindLog)

// appendAll appends entries with a single sync. On error the log is rolled back or marked for rebuilding, since new
// entries must not follow bytes that may not be on disk.
func (w *writer) appendAll(jobs []appendJob) error {
	if w.log == nil {
		if err := w.rebuildLog(); err != nil {
			return err
		}
	}

	w.written[nameLog] = struct{}{}
	var data []byte
	for _, job := range jobs {
		data = append(data, job.entry...)
	}

	if w.logSize+int64(len(data)) > LogMax {
		return ErrLogFull
	}

	if _, err := w.log.Write(data); err != nil {
		if w.log.Truncate(w.logSize) != nil {
			w.abandonLog()
		} else {
			w.log.Reserve(w.logSize, logReserve) // truncating has released it
		}
		return fmt.Errorf("storage: %s: %w", nameLog, err)
	}

	if err := w.log.Sync(); err != nil {
		// After a failed sync the kernel may mark the lost pages clean, so retrying would prove nothing.
		w.abandonLog()
		return fmt.Errorf("storage: %s: %w", nameLog, err)
	}

	w.logSize += int64(len(data))
	w.log.Reserve(w.logSize, logReserve)
	w.logLast = jobs[len(jobs)-1].sequence
	return nil
}

func (w *writer) abandonLog() {
	_ = w.log.Close()
	w.log = nil
}

// rebuildLog copies the part of the log that is known to be good into a new file.
func (w *writer) rebuildLog() error {
	data, err := w.disk.Read(nameLog, logReadMax)
	if err != nil && !missing(err) {
		return fmt.Errorf("storage: %s: %w", nameLog, err)
	}
	if int64(len(data)) < w.logSize {
		return fmt.Errorf("storage: %s: %w: the file has %d bytes, but %d were written", nameLog, ErrDamaged, len(data), w.logSize)
	}
	data = data[:w.logSize]
	if len(data) == 0 {
		data = logHeader
	}

	return w.installLog(data)
}

// installLog replaces the log with data and keeps the file open for appending.
func (w *writer) installLog(data []byte) error {
	const temporary = nameLog + suffixTemporary
	w.written[nameLog] = struct{}{}
	f, err := w.disk.Create(temporary)
	if err != nil {
		return fmt.Errorf("storage: %s: %w", nameLog, err)
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if err == nil {
		err = w.disk.Rename(temporary, nameLog)
	}

	if err != nil {
		_ = f.Close()
		_ = w.disk.Remove(temporary) // a leftover is overwritten next time
		return fmt.Errorf("storage: %s: %w", nameLog, err)
	}

	w.logNamed = true
	if w.log != nil {
		w.abandonLog()
	}
	if err := w.disk.Sync(); err != nil {
		_ = f.Close()
		return fmt.Errorf("storage: sync directory after writing %s: %w", nameLog, err)
	}

	w.log, w.logSize = f, int64(len(data))
	w.log.Reserve(w.logSize, logReserve)
	return nil
}

// reuseLog is like rebuildLog but truncates in place, for a full disk.
func (w *writer) reuseLog() error {
	if err := w.openLog(); err != nil {
		return err
	}

	// Truncating releases the reserve, even if the size stays the same.
	size, err := w.disk.Size(nameLog)
	if err == nil && size != w.logSize {
		err = w.log.Truncate(w.logSize)
		w.log.Reserve(w.logSize, logReserve)
	}
	if err == nil {
		err = w.log.Sync()
	}
	if err != nil {
		w.abandonLog()
		return fmt.Errorf("storage: %s: %w", nameLog, err)
	}

	return nil
}

func (w *writer) openLog() (err error) {
	w.log, err = w.disk.Append(nameLog)
	if err != nil {
		w.log = nil
		return fmt.Errorf("storage: %s: %w", nameLog, err)
	}
	return nil
}

// rotateLog copies the log to the previous generation and replaces it with an empty one. writes.log always exists, so
// its absence proves deletion. On failure the old log stays in use, which sequence numbers make safe.
func (w *writer) rotateLog() {
	data, err := w.disk.Read(nameLog, logReadMax)
	if missing(err) && w.log != nil { // just deleted, and may hold writes newer than the snapshot
		_ = w.salvageLog()
		return
	}
	if err != nil || int64(len(data)) < w.logSize || w.logSize == 0 {
		return
	}
	if w.install(nameLogPrevious, data[:w.logSize]) != nil {
		return
	}

	w.previousLogLast = w.logLast
	if w.installLog(logHeader) != nil && w.log != nil {
		return
	}

	w.logLast = 0
	if w.log == nil { // unknown whether the rename happened; the next append installs the empty log
		w.logSize = 0
	}
}

// newer reports whether err is a NewerError.
func newer(err error) bool {
	var e *NewerError
	return errors.As(err, &e)
}
