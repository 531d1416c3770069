// Command vm runs test suites in QEMU, without acceleration, on Debian's 6.1 kernel, or that of -kernel,
// with a full cgroup v2 hierarchy. Some suites run again on Debian's 5.10. Run it with make vm.
//
// The guest has only the kernel, busybox, mke2fs and the test binaries, on ext4 with project quotas. It forbids
// unprivileged user namespaces. The kernel packages are cached in the user's cache directory. The exit code is that of the
// suites, 1 after an unexpected skip, or 77 if this machine cannot run the VM.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// exitCannot is automake's exit code for a skipped test.
const exitCannot = 77

var (
	only    = flag.String("only", "", "comma-separated list of suites to run, or of steps with -install")
	pattern = flag.String("run", "", "run the tests that match this pattern instead of each suite's default")
	memory  = flag.Int("memory", 1536, "guest memory in MiB")
	timeout = flag.Duration("timeout", 20*time.Minute, "time limit for the guest")
	counted = flag.Bool("counted", false, "run all suites, not only benchmarks, "+
		"with a clock that advances a nanosecond per instruction")
	figures = flag.Bool("figures", false, "print lines that begin with BENCH, and all others only if something failed")
	install = flag.Bool("install", false, "test the Debian package on three VMs with systemd, instead of the suites")
	keep    = flag.Bool("keep", false, "with -install, keep the VMs after a failure until interrupted")
	arm64   = flag.Bool("arm64", false, "with -install, run workloads from the arm64 .deb on one VM instead")
	rpm     = flag.Bool("rpm", false, "with -install, install, upgrade and remove the .rpm on one VM instead")
	manual  = flag.Bool("manual", false, "with -install, only boot the VMs and keep them until interrupted")
	skip    = flag.String("skip", "", "with -install, leave out these steps, with commas between them")
	disk    = flag.String("disk", "", "with -install, use this disk image; if it does not exist, only create it; "+
		"-arm64 and -rpm each need their own")
	slowdown = flag.Int("slowdown", 4, "with -install, run the VMs' clocks this many times slower, "+
		"so that emulated CPUs keep up with heartbeats")
	kernelRoot = flag.String("kernel", "", "boot the kernel in this directory, a package that dpkg-deb -x has unpacked")
	verbose    = flag.Bool("v", false, "show the guest's kernel messages")
)

func main() {
	flag.Parse()
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()

	code, err := run(ctx)
	if _, ok := errors.AsType[cannot](err); ok {
		fmt.Fprintf(os.Stderr, "vm: not run: %v\n", err)
		os.Exit(exitCannot)
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "vm: %v\n", err)
		os.Exit(1)
	}

	os.Exit(code)
}

// cannot is an error for a missing prerequisite.
type cannot struct{ error }

func missing(tool string) error {
	return cannot{fmt.Errorf("%s is not installed (apt-get install qemu-system-x86 busybox-static e2fsprogs)", tool)}
}

func run(ctx context.Context) (int, error) {
	for _, tool := range []string{"qemu-system-x86_64", "dpkg-deb", "apt-get", "apt-cache"} {
		if _, err := exec.LookPath(tool); err != nil {
			return 0, missing(tool)
		}
	}

	if singleHost() && !*install {
		return 0, errors.New("-arm64 and -rpm need -install")
	}

	kernel, err := findKernel(ctx)
	if err != nil {
		return 0, err
	}
	if *install {
		return 0, runInstall(ctx, kernel)
	}

	chosen, err := choose()
	if err != nil {
		return 0, err
	}

	work, err := os.MkdirTemp("", "colloid-vm-")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(work)

	if err := os.Mkdir(filepath.Join(work, rootName), 0o755); err != nil {
		return 0, err
	}
	if err := compile(ctx, filepath.Join(work, rootName), chosen); err != nil {
		return 0, err
	}

	code := 0
	for _, group := range byGuest(chosen) {
		kernel := kernel
		if group[0].old {
			kernel, err = findOldKernel(ctx, kernel.busybox)
			if err != nil {
				return 0, err
			}
		}

		one, err := runGuest(ctx, work, kernel, group)
		if err != nil {
			return 0, err
		}

		code = max(code, one)
	}

	return code, nil
}

// rootName is the directory that becomes the guest's disk.
const rootName = "root"

// runGuest runs suites of one kind in a guest of their own and returns the exit code.
func runGuest(ctx context.Context, work string, kernel kernel, chosen []suite) (int, error) {
	g := guest{kernel: kernel.image, initial: filepath.Join(work, "initial"), disk: filepath.Join(work, "disk"),
		result: filepath.Join(work, "result"), counted: chosen[0].counted, log: &log{}}
	if err := writeInitial(g.initial, kernel); err != nil {
		return 0, err
	}
	if err := writeDisk(ctx, g.disk, filepath.Join(work, rootName), chosen); err != nil {
		return 0, err
	}

	begin := time.Now()
	code, err := g.boot(ctx, chosen)

	// An emulated guest can hang before it starts any test, which says nothing about the tests.
	if errors.Is(err, errNoBoot) {
		g.log.printf("vm: %v; booting it once more", err)
		if err := writeDisk(ctx, g.disk, filepath.Join(work, rootName), chosen); err != nil {
			return 0, err
		}
		code, err = g.boot(ctx, chosen)
	}

	if err == nil {
		g.log.printf("vm: kernel %s, %d suites, exit %d, %.1f s",
			kernel.release, len(chosen), code, time.Since(begin).Seconds())
	}
	if err != nil || code != 0 {
		g.log.flush()
	}

	return code, err
}

// log prints the guest's output, or buffers it in case of a failure.
type log struct {
	kept []string
}

func (l *log) printf(format string, arguments ...any) {
	line := fmt.Sprintf(format, arguments...)
	if !*figures || strings.HasPrefix(line, "BENCH ") {
		fmt.Println(line)
		return
	}
	l.kept = append(l.kept, line)
}

// flush prints the buffered output on standard error.
func (l *log) flush() {
	for _, line := range l.kept {
		fmt.Fprintln(os.Stderr, line)
	}
	l.kept = nil
}
