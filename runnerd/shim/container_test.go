//go:debug containermaxprocs=0

package shim

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/sandbox"
)

func TestMain(m *testing.M) {
	if exit, is := Children(); is {
		os.Exit(exit)
	}
	code := m.Run()
	if built != "" {
		os.RemoveAll(built)
	}
	os.Exit(code)
}

// built is the directory with the program that tries to escape.
var built string

// escape builds the escape program once, statically because the test image has no libc. make vm provides it prebuilt.
var escape = sync.OnceValues(func() (string, error) {
	if directory := os.Getenv("COLLOID_TEST_PROGRAMS"); directory != "" {
		return filepath.Join(directory, "escape"), nil
	}

	var err error
	if built, err = os.MkdirTemp("", "colloid-escape-"); err != nil {
		return "", err
	}

	return filepath.Join(built, "escape"), testenv.Build(built, "./runnerd/sandbox/escape")
})

// bases assigns each test container its own ID range.
var bases atomic.Uint32

// box is one container of a test.
type box struct {
	t       testing.TB
	config  *Config
	started Started
}

// newBox prepares a container with a root made of busybox and of the program /escape.
func newBox(t testing.TB) *box {
	t.Helper()
	testenv.Needs(t, testenv.Containers)
	needStaticBinary(t)

	busybox, err := exec.LookPath("busybox")
	if err != nil {
		t.Skip("needs busybox (the Debian package busybox-static)")
	}

	directory, err := os.MkdirTemp("", "colloid-box-")
	if err != nil {
		t.Fatal(err)
	}

	b := &box{t: t}
	t.Cleanup(func() { b.kill(); os.RemoveAll(directory) })
	base := 0x7f000000 + bases.Add(1)<<16
	rootfs := filepath.Join(directory, "root")
	makeRootfs(t, rootfs, busybox, int(base))

	b.config = &Config{
		Directory: directory, Arguments: []string{"sleep", "1000"}, Environment: []string{"PATH=/bin"},
		Sandbox: &sandbox.Config{Rootfs: rootfs, UIDBase: base, GIDBase: base, Count: sandbox.IDCount,
			Hostname: "box", Monitor: true},
	}

	return b
}

// makeRootfs makes the root file system of a small image, owned by ids from base on.
func makeRootfs(t testing.TB, rootfs, busybox string, base int) {
	t.Helper()
	for _, name := range []string{"bin", "etc", "tmp", "home/app"} {
		if err := os.MkdirAll(filepath.Join(rootfs, name), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	os.Chmod(filepath.Join(rootfs, "tmp"), 0o1777)
	program, err := escape()
	if err != nil {
		t.Fatal(err)
	}

	for from, to := range map[string]string{busybox: "bin/busybox", program: "escape"} {
		content, err := os.ReadFile(from)
		if err == nil {
			// A child that a parallel test forks now would hold the file open for writing, causing ETXTBSY.
			syscall.ForkLock.RLock()
			err = os.WriteFile(filepath.Join(rootfs, to), content, 0o755)
			syscall.ForkLock.RUnlock()
		}

		if err != nil {
			t.Fatal(err)
		}
	}

	applets, err := exec.Command(busybox, "--list").Output()
	if err != nil {
		t.Fatal(err)
	}

	for name := range strings.FieldsSeq(string(applets)) {
		_ = os.Symlink("busybox", filepath.Join(rootfs, "bin", name))
	}

	files := map[string]string{
		"etc/passwd": "root:x:0:0:root:/root:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\n",
		"etc/group":  "root:x:0:\napp:x:1000:\nextra:x:2000:app\n",
	}

	for name, text := range files {
		if err := os.WriteFile(filepath.Join(rootfs, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	own := func(path string, id int) { _ = os.Lchown(path, base+id, base+id) }
	_ = filepath.Walk(rootfs, func(path string, _ os.FileInfo, _ error) error { own(path, 0); return nil })
	own(filepath.Join(rootfs, "home/app"), 1000)
}

// start launches the container and returns any launch error.
func (b *box) start() error {
	var err error
	b.started, err = Launch(b.config, nil)
	return err
}

// kill kills the container and reaps the shim.
func (b *box) kill() {
	if b.started.Workload.PID > 0 {
		_ = b.started.Workload.Signal(unix.SIGKILL)
	}
	if b.started.Shim.PID > 0 {
		b.started.Shim.Wait(5*time.Second, nil)
		_, _ = unix.Wait4(b.started.Shim.PID, nil, 0, nil)
	}
	b.started = Started{}
}

// wait returns the container's exit code, exit reason and output.
func (b *box) wait() (code int, reason, output string) {
	b.t.Helper()
	if !b.started.Shim.Wait(time.Minute, nil) {
		b.t.Fatalf("the container is still running; output: %s", b.output())
	}

	_, _ = unix.Wait4(b.started.Shim.PID, nil, 0, nil)
	b.started = Started{}
	r, err := record.Load(filepath.Join(b.config.Directory, FileExit))
	if err != nil {
		b.t.Fatal(err)
	}

	return int(r.Int("code")), r.Get("reason"), b.output()
}

func (b *box) output() string {
	text, _ := os.ReadFile(filepath.Join(b.config.Directory, FileLog))
	return string(text)
}

// run runs a command and expects it to succeed.
func (b *box) run(arguments ...string) string {
	b.t.Helper()
	b.config.Arguments = arguments
	if err := b.start(); err != nil {
		b.t.Fatal(err)
	}

	code, reason, output := b.wait()
	if code != 0 {
		b.t.Fatalf("%s: %s", reason, output)
	}

	return output
}
