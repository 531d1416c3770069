package shim

import (
	"cmp"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"
)

// ArgumentHold selects the program that holds a command's input open.
const ArgumentHold = "hold"

// Descriptors of the holder.
const (
	descriptorRelease = 0 // delivers one byte if the input is complete
	descriptorHeld    = 1 // the write end of the command's input
)

// An InputHolder is a process that keeps a command's input pipe open until the input is complete. Without it, a crash
// of runnerd would close the pipe, and the command could take half of a database dump for the whole.
type InputHolder struct{ release *os.File }

// HoldInput starts a holder for the write end of a pipe. The caller keeps its own descriptor.
func HoldInput(pipe *os.File) (*InputHolder, error) {
	raw, err := pipe.SyscallConn() // Fd would make the caller's writes blocking
	if err != nil {
		return nil, err
	}

	theirs, ours, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()

	var pid int
	controlErr := raw.Control(func(held uintptr) {
		pid, err = forkSelf(ArgumentHold, []uintptr{theirs.Fd(), held}, &syscall.SysProcAttr{Setsid: true})
	})
	err = cmp.Or(controlErr, err)
	if err != nil {
		ours.Close()
		return nil, fmt.Errorf("start the process that holds the input open: %w", err)
	}

	go func() {
		if process, err := os.FindProcess(pid); err == nil {
			_, _ = process.Wait() // reaps it
		}
	}()

	return &InputHolder{release: ours}, nil
}

// Complete lets the command see the end of its input, once the caller has closed its own descriptor too.
func (h *InputHolder) Complete() {
	_, _ = h.release.Write([]byte{1}) // the holder may have been killed
}

// Close releases the caller's resources. Without Complete, the input stays open until the command has exited.
func (h *InputHolder) Close() { h.release.Close() }

// holdMain is the holder's main function.
func holdMain() int {
	signal.Ignore(unix.SIGINT, unix.SIGTERM, unix.SIGHUP)
	if n, _ := os.NewFile(descriptorRelease, "release").Read(make([]byte, 1)); n == 1 {
		return 0
	}

	// The write end of a pipe reports an error once the last reader has closed it.
	for {
		if _, err := unix.Poll([]unix.PollFd{{Fd: descriptorHeld}}, -1); err != unix.EINTR {
			return 0
		}
	}
}
