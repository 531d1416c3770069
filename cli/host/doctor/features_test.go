package doctor

import (
	"os"
	"runtime"
	"strings"
	"testing"
	"testing/fstest"
	"unsafe"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

// refuse makes a system call fail on the calling thread, which ends with the test.
func refuse(t *testing.T, call uint32, errno unix.Errno) {
	runtime.LockOSThread()
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: call, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(errno)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}

	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		t.Fatal(err)
	}

	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		t.Fatal(errno)
	}
}

func TestMissingFeaturesAreNamedWhateverTheVersion(t *testing.T) {
	refuse(t, unix.SYS_MOUNT_SETATTR, unix.ENOSYS)
	refuse(t, unix.SYS_IO_URING_SETUP, unix.EPERM)
	refuse(t, unix.SYS_LANDLOCK_CREATE_RULESET, unix.EOPNOTSUPP)
	refuse(t, unix.SYS_SETSOCKOPT, unix.ENOPROTOOPT)

	var findings string
	host := Host{Files: fstest.MapFS{"proc/sys/kernel/osrelease": {Data: []byte("9.0.0")}}, Directory: t.TempDir()}
	host.kernel(func(level, text, _ string) { findings += level + " " + text + "\n" })
	for _, want := range []string{"fail the kernel does not offer mount_setattr", "io_uring (operation not", "Landlock", "SO_RCVMARK"} {
		if !strings.Contains(findings, want) {
			t.Errorf("no finding has %q:\n%s", want, findings)
		}
	}
}

func TestOldVersionIsNoFinding(t *testing.T) {
	findings := func(release string) (all string) {
		host := Host{Files: fstest.MapFS{"proc/sys/kernel/osrelease": {Data: []byte(release)}}, Directory: t.TempDir()}
		host.kernel(func(level, text, _ string) { all += level + " " + text + "\n" })
		return all
	}

	old, recent := findings("4.18.0"), findings("9.0.0")
	if old != recent {
		t.Errorf("with the same features, Linux 4.18 gets\n%s\nbut Linux 9.0 gets\n%s", old, recent)
	}
}

// The probes meet a kernel that really lacks the features only in the VM.
func TestFeaturesOfLinux510AreMissing(t *testing.T) {
	if release, _ := os.ReadFile("/proc/sys/kernel/osrelease"); !strings.HasPrefix(string(release), "5.10.") {
		testenv.SkipToVM(t, "Linux 5.10")
	}

	for _, f := range features {
		if f.probe(Host{Directory: t.TempDir()}) == nil {
			t.Errorf("doctor takes %s to be present", f.name)
		}
	}
}
