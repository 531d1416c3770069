// Package wgworker runs wireguard-go on hosts whose kernel has no WireGuard.
//
// The worker parses packets from the network, so it is a separate process with no capabilities and a seccomp filter
// that leaves it only its three descriptors. It outlives bpfd, and exits when its TUN device is deleted.
package wgworker

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"

	seccomp "github.com/elastic/go-seccomp-bpf"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"

	"colloid.net/internal/idle"
	"colloid.net/internal/resident"
	"colloid.net/ipc/unixsock"
)

// Argument is the first argument of a worker process.
const Argument = "wireguard"

// Descriptors of the worker.
const (
	tunFD = 3 + iota
	udpFD
	controlFD
)

const (
	memoryLimit = 112 << 20
	nobody      = 65534
)

// Start runs the current executable as a worker on a TUN device, a UDP socket and a listening Unix socket, which serves
// WireGuard's cross-platform configuration protocol. The caller keeps its copies of the files.
func Start(tun, udp, control *os.File) error {
	command := exec.Command("/proc/self/exe", Argument)
	command.Args[0], command.Dir, command.Env = os.Args[0], "/", []string{resident.Variable()}
	command.ExtraFiles = []*os.File{tun, udp, control}
	command.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if os.Geteuid() == 0 {
		command.SysProcAttr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
	}

	// bpfd's own standard error may be a pipe whose reader waits for all writers to exit.
	var output strings.Builder
	command.Stderr = &headWriter{&output}
	started := make(chan error)

	go func() {
		runtime.LockOSThread() // never unlocked, so the changed thread is not reused
		err := unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0)
		if err == nil {
			idle.WithNormalTimers(func() { err = command.Start() }) // packets wait for the worker
		}
		started <- err
		if err == nil && command.Wait() != nil {
			slog.Warn("the WireGuard worker failed", "status", command.ProcessState, "output", output.String())
		}
	}()

	return <-started
}

// headWriter keeps the beginning of a stream.
type headWriter struct{ text *strings.Builder }

func (w *headWriter) Write(p []byte) (int, error) {
	w.text.Write(p[:min(len(p), 2048-w.text.Len())])
	return len(p), nil
}

// RunIfWorker runs the worker and exits if Start created this process. Otherwise it returns.
func RunIfWorker() {
	if len(os.Args) != 2 || os.Args[1] != Argument {
		return
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

func run() error {
	debug.SetMemoryLimit(memoryLimit)
	_ = os.WriteFile("/proc/self/comm", []byte("bpfd-wireguard"), 0) // ps would show "exe"
	link, _, tunErr := tun.CreateUnmonitoredTUNFromFD(tunFD)
	udp, udpErr := net.FilePacketConn(os.NewFile(udpFD, "udp"))

	control, controlErr := net.FileListener(os.NewFile(controlFD, "control"))
	if err := errors.Join(tunErr, udpErr, controlErr); err != nil {
		return err
	}

	wg := device.NewDevice(link, newBind(udp), device.NewLogger(device.LogLevelSilent, ""))

	// meshd chooses the path. Roaming would let a late packet on the old path undo that choice.
	wg.DisableSomeRoamingForBrokenMobileSemantics()
	if err := confine(); err != nil {
		return err
	}
	if err := wg.Up(); err != nil {
		return err
	}

	failed := make(chan error)
	go func() {
		for {
			conn, err := control.Accept()
			if err != nil {
				failed <- err
				return
			}

			if unixsock.FromRootOrSelf(conn.(*net.UnixConn)) {
				go wg.IpcHandle(conn)
			} else {
				conn.Close()
			}
		}
	}()

	select {
	case <-wg.Wait():
		return nil
	case err := <-failed:
		return err
	}
}

// systemCalls are those of the Go runtime and of I/O on open descriptors.
const systemCalls = `accept4 geteuid getsockopt brk clock_gettime clock_nanosleep clone clone3 close epoll_ctl epoll_pwait exit exit_group
	fcntl futex getpid getrandom getsockname gettid gettimeofday madvise mmap mprotect munmap nanosleep pread64 read
	recvmmsg recvmsg restart_syscall rseq rt_sigaction rt_sigprocmask rt_sigreturn sched_getaffinity sched_yield
	sendmmsg sendmsg set_robust_list sigaltstack tgkill write writev`

func confine() error {
	// no_new_privs belongs to a thread, so the same thread must load the filter.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	return seccomp.LoadFilter(seccomp.Filter{NoNewPrivs: true, Flag: seccomp.FilterFlagTSync, Policy: seccomp.Policy{
		DefaultAction: seccomp.ActionErrno,
		Syscalls:      []seccomp.SyscallGroup{{Action: seccomp.ActionAllow, Names: strings.Fields(systemCalls)}},
	}})
}
