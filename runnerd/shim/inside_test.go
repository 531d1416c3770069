package shim

import (
	"debug/elf"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/sandbox"
)

// Covers: F139.
func TestSandboxOwnersInsideAndOutside(t *testing.T) {
	t.Parallel()
	b := newBox(t)
	b.config.Sandbox.User = "app"
	b.config.Sandbox.WorkingDirectory = "/home/app"
	b.config.Sandbox.Files = []sandbox.File{
		{Path: "/etc/secret", Mode: 0o400, Content: []byte("hidden"), Owned: true, ReadOnly: true},
		{Path: "/etc/hosts", Mode: 0o644, Content: []byte("127.0.0.1 localhost\n")},
	}

	output := b.run("sh", "-c", `id; pwd; stat -c '%n %u %g' / /bin/busybox /home/app /etc/secret; cat /etc/secret; echo;
		touch made; echo home $HOME; cat /etc/hosts; echo x > /etc/secret; echo again > /dev/stdout`)
	for _, want := range []string{
		"uid=1000(app) gid=1000(app) groups=2000(extra)", "/home/app\n", "/ 0 0\n", "/bin/busybox 0 0\n",
		"/home/app 1000 1000\n", "/etc/secret 1000 1000\nhidden\n", "home /home/app\n", "127.0.0.1 localhost\n",
		"can't create /etc/secret: Read-only file system", "again\n",
	} {
		if !strings.Contains(output, want) {
			t.Errorf("lacks %q: %s", want, output)
		}
	}

	info, err := os.Stat(filepath.Join(b.config.Sandbox.Rootfs, "home/app/made"))
	if err != nil {
		t.Fatal(err)
	}
	if owner := info.Sys().(*syscall.Stat_t).Uid; owner != b.config.Sandbox.UIDBase+1000 {
		t.Errorf("on the host, the file belongs to %d", owner)
	}
	if content, err := os.ReadFile(filepath.Join(b.config.Sandbox.Rootfs, "etc/secret")); err != nil || len(content) != 0 {
		t.Errorf("the secret reached the disk: %q, %v", content, err)
	}
}

// Covers: F139.
func TestSandboxUsersAreThoseOfTheImage(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for user, want := range map[string]string{
		"app:root": "uid=1000(app) gid=0(root)", "1000": "uid=1000(app) gid=1000(app)", "77": "uid=77 gid=0",
		"77:88": "uid=77 gid=88", "app:extra": "gid=2000(extra)", "": "uid=0(root) gid=0(root)",
	} {
		b := newBox(t)
		b.config.Sandbox.User = user
		if output := b.run("id"); !strings.Contains(output, want) {
			t.Errorf("%q: %s", user, output)
		}
	}

	for user, want := range map[string]string{
		"nobody": `the image has no user "nobody"`, "app:none": `the image has no group "none"`, "70000": "65536 mapped IDs",
		"4000000000":           "user 4000000000 is outside the container's 65536 mapped IDs: choose one from 0 to 65535",
		"99999999999999999999": "65536 mapped IDs", "77:4000000000": "group 4000000000 is outside the container's 65536",
	} {
		b := newBox(t)
		b.config.Sandbox.User = user
		b.config.Arguments = []string{"true"}
		if err := b.start(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", user, err)
		}
	}
}

// needStaticBinary skips a test unless this program can run, as the init or a reaper, inside an image without a dynamic linker.
func needStaticBinary(t testing.TB) {
	t.Helper()
	self, err := elf.Open("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	defer self.Close()

	if self.Section(".interp") != nil {
		t.Skip("needs a static test binary, which -race rules out")
	}
}

// Covers: F138.
func TestSandboxZombiesAreReaped(t *testing.T) {
	t.Parallel()
	b := newBox(t)

	b.config.Sandbox.Init = true
	output := b.run("/escape", "zombies")
	if !strings.Contains(output, " 0 zombies") {
		t.Error(output)
	}
}

// Covers: F138.
func TestSandboxTheInitKeepsStatusAndSignals(t *testing.T) {
	t.Parallel()
	b := newBox(t)
	b.config.Arguments = []string{"sh", "-c", "exit 42"}
	if err := b.start(); err != nil {
		t.Fatal(err)
	}
	if code, reason, _ := b.wait(); code != 42 || reason != "exited with code 42" {
		t.Errorf("%d %s", code, reason)
	}

	b.config.Arguments = []string{"sleep", "1000"}
	if err := b.start(); err != nil {
		t.Fatal(err)
	}

	_ = unix.Kill(b.child(), unix.SIGKILL)
	if code, reason, _ := b.wait(); code != 137 || reason != "killed by signal 9 (killed)" {
		t.Errorf("%d %s", code, reason)
	}

	for stop, want := range map[int]int{0: int(unix.SIGTERM), int(unix.SIGQUIT): int(unix.SIGQUIT)} {
		b := newBox(t)
		b.config.Sandbox.StopSignal = stop
		b.config.Arguments = []string{"/escape", "signals"}
		if err := b.start(); err != nil {
			t.Fatal(err)
		}

		testenv.Eventually(t, "the program", func() bool { return strings.Contains(b.output(), "waiting") })
		_ = b.started.Workload.Signal(unix.SIGTERM)
		if code, _, output := b.wait(); code != want {
			t.Errorf("stop signal %d: code %d, %s", stop, code, output)
		}
	}
}

func TestAProgramThatDoesNotExist(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]string{
		"nothing": `the image has no program "nothing"`, "/bin/none": "execute /bin/none in /: no such file",
		"/etc/passwd": "permission denied",
	} {
		b := newBox(t)
		b.config.Arguments = []string{name}
		if err := b.start(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", name, err)
		}
	}

	b := newBox(t)
	b.config.Sandbox.WorkingDirectory = "/made/for/it"
	if output := b.run("pwd"); output != "/made/for/it\n" {
		t.Errorf("%q", output)
	}
}

// Covers: F158.
func TestAProbeRunsInside(t *testing.T) {
	t.Parallel()
	b := newBox(t)
	if err := b.start(); err != nil {
		t.Fatal(err)
	}

	probe := func(timeout time.Duration, arguments ...string) (int, error) {
		config := *b.config
		config.Arguments = arguments
		code, _, err := Run(&config, nil, timeout)
		return code, err
	}

	for _, c := range []struct {
		arguments []string
		code      int
	}{
		{[]string{"true"}, 0}, {[]string{"false"}, 1}, {[]string{"sh", "-c", "test $(hostname) = box"}, 0},
		{[]string{"sh", "-c", "kill -9 $$"}, 137}, {[]string{"sh", "-c", "grep -q 'Seccomp:.2' /proc/self/status"}, 0},
		{[]string{"sh", "-c", "grep -q 'CapBnd:.00000000a80405fb' /proc/self/status && test $(ls /proc/self/fd | wc -l) = 4"}, 0},
	} {
		if code, err := probe(5*time.Second, c.arguments...); err != nil || code != c.code {
			t.Errorf("%v: %d, %v", c.arguments, code, err)
		}
	}

	if _, err := probe(time.Second, "nothing"); err == nil || !strings.Contains(err.Error(), "no program") {
		t.Error(err)
	}
	if _, err := probe(100*time.Millisecond, "sh", "-c", "sleep 300 & sleep 300"); err == nil ||
		!strings.Contains(err.Error(), "took longer") {
		t.Error(err)
	}

	testenv.Eventually(t, "the probe's processes to exit", func() bool {
		code, err := probe(5*time.Second, "sh", "-c", "! pidof -o $(pidof -s sleep) sleep | grep -q .")
		_ = err
		return code == 0 || onlyTheProgram(b)
	})

	// Probes go to the init, so they work without a shim.
	shim := b.started.Shim
	_ = shim.Signal(unix.SIGKILL)
	shim.Wait(5*time.Second, nil)
	if code, err := probe(5*time.Second, "true"); err != nil || code != 0 {
		t.Errorf("without the shim: %d, %v", code, err)
	}

	_ = b.started.Workload.Signal(unix.SIGKILL)
	testenv.Eventually(t, "the container to exit", func() bool { return !b.started.Workload.Alive() })
	if _, err := probe(time.Second, "true"); err == nil {
		t.Error("a probe succeeded in a container that has exited")
	}
}

// onlyTheProgram reports whether the init has one child.
func onlyTheProgram(b *box) bool {
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", b.started.Workload.PID))
	count := 0
	for _, list := range lists {
		text, _ := os.ReadFile(list)
		count += len(strings.Fields(string(text)))
	}
	return count == 1
}

// Mounting a file over a directory, or the reverse, fails with an error that includes the path.
func TestMountTypeMismatchIsReported(t *testing.T) {
	t.Parallel()
	directory := t.TempDir()
	source := filepath.Join(directory, "file")
	if err := os.WriteFile(source, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}

	for name, c := range map[string]struct {
		change func(*sandbox.Config)
		want   string
	}{
		"a file over a directory": {func(c *sandbox.Config) { c.Files = []sandbox.File{{Path: "/bin", Mode: 0o400, Content: []byte("x")}} },
			"/bin is a directory in the image, but must be a file"},
		"a mounted file over a directory": {func(c *sandbox.Config) { c.Mounts = []sandbox.Mount{{Source: source, Target: "/home/app"}} },
			"/home/app is a directory in the image, but must be a file"},
		"a file below a file": {func(c *sandbox.Config) { c.Files = []sandbox.File{{Path: "/etc/passwd/x", Mode: 0o400}} },
			"/etc/passwd is a file in the image, but must be a directory"},
		"a directory over a file": {func(c *sandbox.Config) { c.Mounts = []sandbox.Mount{{Source: directory, Target: "/etc/group"}} },
			"/etc/group is a file in the image, but must be a directory"},
		"a working directory that is a file": {func(c *sandbox.Config) { c.WorkingDirectory = "/etc/group" },
			"/etc/group is a file in the image, but must be a directory"},
	} {
		b := newBox(t)
		c.change(b.config.Sandbox)
		if err := b.start(); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}

func TestAPreparedNetworkNamespaceIsJoined(t *testing.T) {
	t.Parallel()
	b := newBox(t)
	other := newBox(t)
	if err := other.start(); err != nil {
		t.Fatal(err)
	}

	path := fmt.Sprintf("/proc/%d/ns/net", other.started.Workload.PID)
	want, err := os.Readlink(path)
	if err != nil {
		t.Fatal(err)
	}

	own, _ := os.Readlink("/proc/self/ns/net")
	b.config.Sandbox.NetworkNamespace = path
	if err := b.start(); err != nil {
		t.Fatal(err)
	}

	for _, of := range []*box{b, other} { // /sys must look the same in both sandboxes
		entries, err := os.ReadDir(fmt.Sprintf("/proc/%d/root/sys", of.started.Workload.PID))
		if err != nil || len(entries) != 3 {
			t.Errorf("/sys holds %v, %v", entries, err)
		}
	}

	if got, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", b.started.Workload.PID)); got != want {
		t.Errorf("is in %s, expected %s", got, want)
	}
	if got, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", b.started.Shim.PID)); got != own {
		t.Errorf("the shim stayed in %s, expected %s", got, own)
	}

	b.config.Sandbox.NetworkNamespace = "/nowhere"
	failing := newBox(t)
	failing.config.Sandbox.NetworkNamespace = "/nowhere"
	if err := failing.start(); err == nil || !strings.Contains(err.Error(), "open network namespace /nowhere") {
		t.Error(err)
	}
}

// Wasm workers run this way: a verified binary in an empty root.
func TestASandboxWithoutAnImage(t *testing.T) {
	t.Parallel()
	b := newBox(t)
	program, err := os.Open(filepath.Join(b.config.Sandbox.Rootfs, "bin/busybox"))
	if err != nil {
		t.Fatal(err)
	}
	defer program.Close()

	b.config.Sandbox.Rootfs, b.config.Sandbox.Monitor = "", false
	b.config.Sandbox.UID, b.config.Sandbox.GID = 5, 6
	b.config.Arguments = []string{"sh", "-c", "echo pid $$; cd /; echo *; read line < /proc/self/uid_map; echo $line; : > /x"}
	b.started, err = Launch(b.config, program)
	if err != nil {
		t.Fatal(err)
	}

	code, _, output := b.wait()
	if code != 1 || !strings.Contains(output, "pid 1\ndev proc sys\n") || !strings.Contains(output, "Read-only file system") {
		t.Errorf("%d: %s", code, output)
	}
}

// TestOutputOfAContainerIsBounded has a container that writes as fast as it can.
// Covers: F147.
func TestOutputOfAContainerIsBounded(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := newBox(t)
	b.config.LogRate = 256 << 10
	b.config.Arguments = []string{"yes"}

	b.config.Sandbox.StopSignal = int(unix.SIGKILL)
	if err := b.start(); err != nil {
		t.Fatal(err)
	}

	testenv.Eventually(t, "the end of the burst", func() bool {
		_, err := os.Stat(filepath.Join(b.config.Directory, FileDropped))
		return err == nil
	})
	_ = b.started.Workload.Signal(unix.SIGTERM)
	if code, reason, _ := b.wait(); code != 128+int(unix.SIGKILL) {
		t.Errorf("%d, %s", code, reason)
	}

	// The burst has filled three files, and 2 MiB of this one.
	info, err := os.Stat(filepath.Join(b.config.Directory, FileLog))
	dropped, _ := os.ReadFile(filepath.Join(b.config.Directory, FileDropped))
	if err != nil || info.Size() > 5<<20 || len(dropped) < 2 {
		t.Errorf("%v, %v, dropped %s", err, info, dropped)
	}
}
