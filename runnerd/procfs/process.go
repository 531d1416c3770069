// Package procfs identifies and kills processes safely despite PID reuse. A process is identified by its PID and start
// time (field 22 of /proc/PID/stat), which are unique within a boot. Signals use a pidfd opened before the start time
// is checked, so they never reach another process.
package procfs

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Process identifies a process within the current boot. The zero value matches none.
type Process struct {
	PID        int
	StartTicks uint64
}

// stat holds selected fields of /proc/PID/stat.
type stat struct {
	Process
	state   byte
	parent  int
	session int
	flags   uint64
	threads int
}

var errStat = errors.New("procfs: malformed stat file")

// readStat reads one process. The name in parentheses may hold anything, so fields count from the
// last parenthesis.
func readStat(pid int) (stat, error) {
	text, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return stat{}, err
	}
	return parseStat(pid, text)
}

func parseStat(pid int, text []byte) (stat, error) {
	_, afterName, found := strings.CutLast(string(text), ")")
	if !found {
		return stat{}, errStat
	}

	fields := strings.Fields(afterName) // field 3 (state) is index 0
	if len(fields) < 20 || len(fields[0]) != 1 {
		return stat{}, errStat
	}

	s := stat{PID: pid, state: fields[0][0]}
	var err1, err2, err3, err4, err5 error
	s.parent, err1 = strconv.Atoi(fields[1])
	s.session, err2 = strconv.Atoi(fields[3])
	s.flags, err3 = strconv.ParseUint(fields[6], 10, 64)
	s.threads, err4 = strconv.Atoi(fields[17])

	s.StartTicks, err5 = strconv.ParseUint(fields[19], 10, 64)
	if errors.Join(err1, err2, err3, err4, err5) != nil {
		return stat{}, errStat
	}

	return s, nil
}

// Find returns the process that currently has the PID, even if it is a zombie.
func Find(pid int) (Process, error) {
	s, err := readStat(pid)
	return s.Process, err
}

// Alive reports whether the process still runs. A zombie does not.
func (p Process) Alive() bool {
	if p.PID <= 0 {
		return false
	}
	s, err := readStat(p.PID)
	return err == nil && s.Process == p && !s.exited()
}

// HasEnded reports whether the process is known to have left its program. It can stay Alive for long afterwards, while the
// kernel removes its namespaces.
func (p Process) HasEnded() bool {
	s, err := readStat(p.PID)
	if err != nil {
		return errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH)
	}

	// The flag is that of the main thread, which may end before the others.
	const exiting = 0x4 // PF_EXITING
	return s.Process != p || (s.flags&exiting != 0 && s.threads <= 1)
}

// exited reports whether the process is a zombie or is being reaped.
func (s *stat) exited() bool { return s.state == 'Z' || s.state == 'X' }

// errGone means that the process has exited.
var errGone = errors.New("procfs: process has exited")

// Open returns a pidfd, which becomes readable when the process exits.
func (p Process) Open() (int, error) {
	if p.PID <= 0 {
		return -1, errGone
	}

	fd, err := unix.PidfdOpen(p.PID, unix.PIDFD_NONBLOCK)
	if err != nil {
		return -1, errGone
	}
	if now, err := Find(p.PID); err != nil || now != p {
		unix.Close(fd)
		return -1, errGone
	}

	return fd, nil
}

// Signal sends a signal to the process. It returns nil if the process has exited.
func (p Process) Signal(signal unix.Signal) error {
	fd, err := p.Open()
	if err != nil {
		return nil
	}
	defer unix.Close(fd)

	if err := unix.PidfdSendSignal(fd, signal, nil, 0); err != nil && err != unix.ESRCH {
		return fmt.Errorf("procfs: signal %d to process %d: %w", signal, p.PID, err)
	}

	return nil
}

// Wait blocks until the process exits, the timeout expires or cancel is closed, and reports whether it exited. It does
// not occupy a thread.
func (p Process) Wait(timeout time.Duration, cancel <-chan struct{}) bool {
	fd, err := p.Open()
	if err != nil {
		return true
	}

	file := os.NewFile(uintptr(fd), "pidfd")
	defer file.Close()

	ended := make(chan struct{})
	raw, err := file.SyscallConn()
	if err != nil {
		return !p.Alive()
	}

	go func() {
		defer close(ended)
		_ = raw.Read(func(fd uintptr) bool {
			poll := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
			n, err := unix.Poll(poll, 0)
			failed := err != nil && err != unix.EINTR
			return n > 0 || failed
		})
	}()

	var over <-chan time.Time
	if timeout >= 0 {
		timer := time.NewTimer(timeout)
		defer timer.Stop()
		over = timer.C
	}

	select {
	case <-ended:
	case <-over:
	case <-cancel:
	}

	return !p.Alive()
}

// BootID returns the kernel's boot ID. Start times are comparable only within one boot.
func BootID() string {
	text, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(text))
}

// ticksPerSecond is USER_HZ, which is 100 on every architecture Go runs Linux on.
const ticksPerSecond = 100

// Age returns how long ago the process started.
func (p Process) Age() time.Duration {
	return max(0, BootTime()-time.Duration(p.StartTicks)*(time.Second/ticksPerSecond))
}

// BootTime returns the time since boot, including suspension.
func BootTime() time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		panic(fmt.Sprintf("procfs: clock: %v", err))
	}
	return time.Duration(now.Nano())
}

// TasksMax returns the number of processes and threads that the host can have.
func TasksMax() uint32 {
	lowest := uint64(1 << 22) // the highest possible pid_max
	for _, name := range []string{"pid_max", "threads-max"} {
		text, _ := os.ReadFile("/proc/sys/kernel/" + name)
		if n, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 32); err == nil {
			lowest = min(lowest, n)
		}
	}
	return uint32(lowest)
}

// MemoryMiB returns the host's total memory.
func MemoryMiB() uint32 {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return 0
	}
	return uint32(uint64(info.Totalram) * uint64(info.Unit) >> 20)
}

// StartTime returns when the process started, by the present setting of the wall clock.
func (p Process) StartTime() time.Time {
	const tick = 10 * time.Millisecond // USER_HZ is 100
	return time.Now().Add(time.Duration(p.StartTicks)*tick - BootTime())
}
