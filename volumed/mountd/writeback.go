package mountd

import (
	"fmt"
	"io"
	"os"
	"time"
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
		fmt.Fprintln(os.Stderr, "start the write-back:", err)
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
	input, err := command.StdinPipe()
	if err != nil {
		return err
	}
	if err := command.Start(); err != nil {
		return err
	}

	exited := make(chan struct{})
	go func() {
		_ = command.Wait() // set starts another, whatever the cause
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
			_ = stepSync(directory, "") // the workload meets an error of its volume by itself
		}
	}()

	_, err := io.Copy(io.Discard, os.Stdin)
	return err
}
