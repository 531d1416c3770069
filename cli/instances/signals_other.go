//go:build !linux

package instances

import (
	"os"
	"os/signal"
	"syscall"
	"time"
)

// signalResize reports that the terminal's size has changed. It is SIGWINCH on Linux.
const signalResize = syscall.Signal(28)

// resizeInterval is how often the terminal's size is checked. Windows has no signal for a change.
const resizeInterval = 250 * time.Millisecond

// notifyForwarded subscribes received to the signals that exec forwards: those whose numbers are the same on Linux.
// Until stop is closed, it also sends signalResize when the terminal, which may be nil, changes its size.
func notifyForwarded(received chan<- os.Signal, local *localTerminal, stop <-chan struct{}) {
	signal.Notify(received, syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM)
	if local != nil {
		go watchSize(received, local, stop)
	}
}

func watchSize(received chan<- os.Signal, local *localTerminal, stop <-chan struct{}) {
	lastColumns, lastRows, _ := local.size()
	for {
		select {
		case <-stop:
			return
		case <-time.After(resizeInterval): //nolint:forbidigo // it watches the local terminal
		}

		columns, rows, err := local.size()
		isUnchanged := columns == lastColumns && rows == lastRows
		if err != nil || isUnchanged {
			continue
		}

		lastColumns, lastRows = columns, rows
		select {
		case received <- signalResize:
		case <-stop:
			return
		}
	}
}
