package launch

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"strconv"

	"golang.org/x/sys/unix"
)

// Each child inherits a fixed-size memory file that receives its panic or fatal error, so that `colloid status` can
// show why it exited. The launcher cannot use standard error for this, because it does not read it.

// crashOutputVariable passes the descriptor number to the child.
const crashOutputVariable = "COLLOID_LAST_WORDS_FD"

// crashOutputSize is enough for the start of a panic, which has the cause.
const crashOutputSize = 16 << 10

// NewCrashOutput creates the memory file, and the environment entry for a child that inherits it as descriptor.
func NewCrashOutput(descriptor int) (file *os.File, variable string, err error) {
	fd, err := unix.MemfdCreate("last-words", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, "", fmt.Errorf("launch: create crash output file: %w", err)
	}

	file = os.NewFile(uintptr(fd), "last-words")
	err = file.Truncate(crashOutputSize)
	if err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_GROW|unix.F_SEAL_SHRINK|unix.F_SEAL_SEAL)
	}
	if err != nil {
		file.Close()
		return nil, "", fmt.Errorf("launch: create crash output file: %w", err)
	}

	return file, crashOutputVariable + "=" + strconv.Itoa(descriptor), nil
}

// ReadCrashOutput returns the sanitized first line of a child's crash output, or "".
func ReadCrashOutput(file io.ReaderAt) string {
	text := make([]byte, crashOutputSize)
	n, _ := file.ReadAt(text, 0)
	for line := range bytes.Lines(text[:n]) {
		line = bytes.TrimSpace(bytes.TrimRight(line, "\x00\n"))
		if len(line) > 0 {
			return Printable(string(line))
		}
	}

	return ""
}

// CaptureCrashOutput directs this process's panics to the launcher and returns a function that records a fatal error.
// Without a launcher it does nothing.
func CaptureCrashOutput() (say func(error)) {
	text, given := os.LookupEnv(crashOutputVariable)
	_ = os.Unsetenv(crashOutputVariable)
	descriptor, err := strconv.Atoi(text)
	if !given || err != nil || descriptor < 3 {
		return func(error) {}
	}

	unix.CloseOnExec(descriptor)
	file := os.NewFile(uintptr(descriptor), "last-words")
	if file == nil || debug.SetCrashOutput(file, debug.CrashOptions{}) != nil {
		return func(error) {}
	}

	captured = descriptor
	return func(err error) { _, _ = fmt.Fprintln(file, err) }
}

// captured is the descriptor that CaptureCrashOutput has taken, or 0.
var captured int

// KeepCrashOutput lets the program that replaces this one in the same process capture its crash output too. It returns
// the variables to add to the environment.
func KeepCrashOutput() []string {
	if captured == 0 {
		return nil
	}
	if _, err := unix.FcntlInt(uintptr(captured), unix.F_SETFD, 0); err != nil {
		return nil
	}
	return []string{crashOutputVariable + "=" + strconv.Itoa(captured)}
}
