package sandbox

import (
	"fmt"
	"io"
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// A reaper is the parent of a process that Exec starts. It adopts that process's orphans, which would otherwise go to the
// container's PID 1. Many servers do not expect them: PostgreSQL takes an unknown child that a signal has killed for a
// crashed backend, and drops all its clients. The monitor cannot adopt them, because it is in another PID namespace.
//
// A reaper has no more privileges than its child. The monitor relays the messages between it and the client.

// ArgumentReaper is the first argument with which this binary runs ReaperMain.
const ArgumentReaper = "reaper"

// descriptorMonitor is a reaper's connection to the monitor.
const descriptorMonitor = 3

// reaperEnvironment describes a program to a reaper. On its command line, the arguments would satisfy a health check that uses
// pgrep. Under their own names, the variables would configure its Go runtime.
func reaperEnvironment(path string, program Program, x *Exec) []string {
	list := []string{
		"GOMAXPROCS=1", "GOGC=off", "GOTRACEBACK=none", "PROGRAM=" + path,
		"TERMINAL=" + strconv.FormatBool(x.Terminal), "KEEPS_CHILDREN=" + strconv.FormatBool(x.KeepsChildren),
	}
	for i, argument := range program.Arguments {
		list = append(list, fmt.Sprintf("ARGUMENT%d=%s", i, argument))
	}
	for i, variable := range program.Environment {
		list = append(list, fmt.Sprintf("VARIABLE%d=%s", i, variable))
	}
	return list
}

// numberedVariables returns the values of prefix0, prefix1 and so on.
func numberedVariables(prefix string) (values []string) {
	for {
		value, found := os.LookupEnv(prefix + strconv.Itoa(len(values)))
		if !found {
			return values
		}
		values = append(values, value)
	}
}

// ReaperMain starts the program of an Exec, reports its exit, and stays until all its descendants have exited. It uses a
// single goroutine, because the program may leave no room for another thread below the container's limit of processes.
func ReaperMain() int {
	unix.CloseOnExec(descriptorMonitor)
	monitor := os.NewFile(descriptorMonitor, "monitor")

	pid, pidfd, err := startBelowReaper()
	if err != nil {
		fmt.Fprintf(monitor, "error %.900s", err)
		return 1
	}

	fmt.Fprint(monitor, "ok")
	for fd := range 3 { // the client waits for the end of the output
		unix.Close(fd)
	}

	status := attend(pid, pidfd)
	if status.Signaled() || os.Getenv("KEEPS_CHILDREN") != "true" {
		_ = syscall.Kill(-pid, syscall.SIGKILL)
	}
	fmt.Fprintf(monitor, "exit %d", exitCode(status))

	// Closing a socket with an unread signal would reset it, and lose the exit code. So the monitor hangs up first.
	_, _ = io.Copy(io.Discard, monitor)

	for {
		if _, err := syscall.Wait4(-1, nil, 0, nil); err == syscall.ECHILD {
			return 0
		}
	}
}

func startBelowReaper() (pid, pidfd int, err error) {
	if err := Conceal(); err != nil {
		return 0, 0, err
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return 0, 0, fmt.Errorf("become a subreaper: %w", err)
	}

	path := os.Getenv("PROGRAM")
	pid, err = syscall.ForkExec(path, numberedVariables("ARGUMENT"), &syscall.ProcAttr{
		Env:   numberedVariables("VARIABLE"),
		Files: []uintptr{0, 1, 2},
		Sys:   &syscall.SysProcAttr{Setsid: true, Setctty: os.Getenv("TERMINAL") == "true", PidFD: &pidfd},
	})
	if err != nil {
		directory, _ := unix.Getwd()
		return 0, 0, execError(path, directory, err)
	}

	return pid, pidfd, nil
}

// reapMilliseconds is the longest time for which an orphan stays a zombie while the program runs.
const reapMilliseconds = 200

// attend waits for a program's exit. It forwards the client's signals, and kills the program when the client has gone.
func attend(pid, pidfd int) (status syscall.WaitStatus) {
	events := []unix.PollFd{{Fd: descriptorMonitor, Events: unix.POLLIN}, {Fd: int32(pidfd), Events: unix.POLLIN}}
	client, message := &events[0], make([]byte, 64)

	for {
		exited, _ := syscall.Wait4(-1, &status, syscall.WNOHANG, nil)
		if exited == pid {
			return status
		}
		if exited > 0 {
			continue // an orphan
		}

		if _, err := unix.Poll(events, reapMilliseconds); err != nil || client.Revents == 0 {
			continue
		}

		n, _ := unix.Read(descriptorMonitor, message)
		if n <= 0 {
			_ = syscall.Kill(-pid, syscall.SIGKILL)
			client.Fd = -1
		} else if signal := parseSignal(string(message[:n])); signal != 0 {
			_ = syscall.Kill(pid, signal)
		}
	}
}
