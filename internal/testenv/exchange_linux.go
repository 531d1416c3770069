package testenv

import (
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// exchangeTimeout is how long work may take before it counts as hanging.
	exchangeTimeout = 2 * time.Minute
	// sparseSize is the size of the sparse decoy. Work that allocates as much has not bounded its reads.
	sparseSize = 256 << 20
	// strangerID owns the decoys.
	strangerID = 65534
)

// Decoys fills a directory with the files that an ordinary account can put in the place of a file or a directory, and returns the paths. The
// links lead to some targets. It needs [OtherUsers].
func Decoys(t testing.TB, directory string, targets ...string) (paths []string) {
	path := func(name string) string {
		paths = append(paths, filepath.Join(directory, name))
		return paths[len(paths)-1]
	}

	sparse := path("sparse")
	err := errors.Join(os.MkdirAll(path("directory"), 0o755), os.WriteFile(path("file"), []byte("decoy"), 0o644),
		unix.Mkfifo(path("pipe"), 0o644), os.WriteFile(sparse, nil, 0o644), os.Truncate(sparse, sparseSize))
	for _, target := range targets {
		err = errors.Join(err, os.Symlink(target, path("link-to-"+filepath.Base(target))))
	}
	for _, name := range paths {
		err = errors.Join(err, os.Lchown(name, strangerID, strangerID))
	}

	if err != nil {
		t.Fatal(err)
	}
	return paths
}

// Exchange calls work, and may exchange two paths before each system call with which work's goroutine looks at a path. It then puts
// them back. The test fails if work hangs, or allocates the size of the sparse decoy.
func Exchange(t testing.TB, random *rand.Rand, a, b string, work func()) {
	t.Helper()
	isExchanged := false
	exchange := func() {
		if err := unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE); err != nil {
			t.Fatalf("exchange %s and %s: %v", a, b, err)
		}
		isExchanged = !isExchanged
	}

	// Frequent exchanges fail most checks. Rare ones let a check pass, and then mislead a later call.
	odds := 2 << random.IntN(5)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := beforePathCalls(work, func() {
		if random.IntN(odds) == 0 {
			exchange()
		}
	})
	runtime.ReadMemStats(&after)

	if err != nil {
		t.Fatalf("while %s and %s are exchanged: %v", a, b, err)
	}
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated >= sparseSize {
		t.Errorf("exchanging %s and %s has cost %d MiB of memory", a, b, allocated>>20)
	}
	if isExchanged {
		exchange()
	}
}

// pathCalls are the system calls with which Go programs look at files.
var pathCalls = []uint32{
	unix.SYS_OPENAT, unix.SYS_OPENAT2, unix.SYS_NEWFSTATAT, unix.SYS_FSTAT, unix.SYS_STATX, unix.SYS_READLINKAT, unix.SYS_GETDENTS64,
	unix.SYS_LINKAT, unix.SYS_LLISTXATTR,
}

// beforePathCalls runs work on a thread that the kernel stops before each of pathCalls, until hook has returned. Unlike a hook in the
// product, that also sees the calls that bypass package safepath. See seccomp_unotify(2).
func beforePathCalls(work, hook func()) error {
	var listener, thread int
	started, done := make(chan error), make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // the thread and its filter end with the goroutine

		var err error
		thread = unix.Gettid()
		listener, err = trapPathCalls()
		started <- err
		if err == nil {
			work()
		}
	}()
	if err := <-started; err != nil {
		return err
	}
	defer unix.Close(listener)

	for began := time.Now(); time.Since(began) < exchangeTimeout; {
		select {
		case <-done:
			return nil
		default:
		}

		waiting := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
		_, _ = unix.Poll(waiting, 1) // a signal only shortens the wait
		if waiting[0].Revents&unix.POLLIN != 0 {
			serveTrap(listener, thread, hook)
		}
	}
	return errors.New("the work hangs")
}

func trapPathCalls() (listener int, err error) {
	program := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}} // the number of the call
	for i, number := range pathCalls {
		program = append(program, unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: number, Jt: uint8(len(pathCalls) - i)})
	}
	program = append(program,
		unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW}, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF})

	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, os.NewSyscallError("prctl", err)
	}

	filter := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_NEW_LISTENER, uintptr(unsafe.Pointer(&filter)))
	if errno != 0 {
		return 0, os.NewSyscallError("seccomp", errno)
	}
	return int(fd), nil
}

// serveTrap lets one call go on. Programs that the thread has started inherit its filter, and get no hook.
func serveTrap(listener, thread int, hook func()) {
	var call struct {
		id            uint64
		thread, flags uint32
		arguments     [8]uint64
	}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(listener), unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&call))); errno != 0 {
		return // a signal has interrupted the call, which then comes again
	}
	if int(call.thread) == thread {
		hook()
	}

	answer := struct {
		id, result   uint64
		errno, flags uint32
	}{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
	_, _, _ = unix.Syscall(unix.SYS_IOCTL, uintptr(listener), unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&answer)))
}
