package mountd

import (
	"io"
	"os"
	"time"

	"colloid.net/internal/ratelog"
)

// writeBackInterval is the time from the end of one flush of a volume's file system to the start of the next. The kernel
// by itself keeps unsynced data for 30 s or more, which on a single host only a power cut loses, but here any failover.
const writeBackInterval = 5 * time.Second

// writeBack controls the child that flushes a mounted volume.
type writeBack struct {
	input   io.Closer     // closing it ends the child; nil if none was started
	exited  chan struct{} // closed when the child has exited
	started time.Time
}

// set starts or stops the child. It replaces one that has exited.
func (w *writeBack) set(directory string, wanted bool) {
	if w.input != nil && (!wanted || w.hasExited()) {
		w.input.Close()
		w.input = nil
	}
	if !wanted || w.input != nil || time.Since(w.started) < writeBackInterval {
		return
	}

	if err := w.start(directory); err != nil {
		ratelog.Warn("cannot start the write-back", "error", err)
	}
}

func (w *writeBack) hasExited() bool {
	select {
	case <-w.exited:
		return true
	default:
		return false
	}
}

func (w *writeBack) start(directory string) error {
	w.started = time.Now()
	command := self("write-back", directory, "")
	command.Stderr = os.Stderr
	input, err := command.StdinPipe()
	if err != nil {
		return err
	}
	if err := command.Start(); err != nil {
		return err
	}

	exited := make(chan struct{})
	go func() {
		if err := command.Wait(); err != nil {
			ratelog.Warn("the write-back has failed, and starts again", "error", err)
		}
		close(exited)
	}()

	w.input = input
	w.exited = exited
	return nil
}

// runWriteBack flushes the volume periodically until its input closes.
func runWriteBack(directory, _ string) error {
	go func() {
		for {
			time.Sleep(writeBackInterval)
			if err := stepSync(directory, ""); err != nil {
				ratelog.Warn("cannot write back the volume's cached data", "error", err)
			}
		}
	}()

	_, err := io.Copy(io.Discard, os.Stdin)
	return err
}
