package main

import (
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

//go:embed debian.sh
var debianScript string

//go:embed arm64.sh
var arm64Script string

//go:embed old_kernel.sh
var oldKernelScript string

//go:embed sync.sh
var syncScript string

//go:embed node.sh
var nodeScript []byte

// shell runs a script on the host.
func shell(ctx context.Context, script string, arguments ...string) error {
	command := exec.CommandContext(ctx, "sh", append([]string{"-euc", script, "sh"}, arguments...)...)
	if output, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("%w\n%s", err, output)
	}
	return nil
}

// workVariable passes the work directory to the copy of this program that runs inside the network namespace.
const workVariable = "COLLOID_VM_WORK"

// faketime returns the path of the library that slows QEMU's clocks, or "".
func faketime() string {
	paths, _ := filepath.Glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
	return append(paths, "")[0]
}

// runInstall prepares disks and packages, and then runs the scenario in a new network namespace.
func runInstall(ctx context.Context, k kernel) error {
	if _, err := exec.LookPath("mmdebstrap"); err != nil || os.Geteuid() != 0 || faketime() == "" {
		return cannot{errors.New("-install needs root and the Debian packages mmdebstrap and libfaketime")}
	}
	if work := os.Getenv(workVariable); work != "" {
		return installScenario(ctx, work, k)
	}

	work, err := os.MkdirTemp("", "colloid-vm-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)

	if _, err := os.Stat(diskImage(work)); err != nil {
		if err := writeDebianDisk(ctx, work, k); err != nil {
			return fmt.Errorf("prepare the disk: %w", err)
		}
		if *disk != "" {
			return nil
		}
	}

	// Everything else is loaded on demand, as on a real host.
	k.modules = slices.DeleteFunc(k.modules, func(path string) bool {
		return !strings.Contains(path, "virtio") && !strings.Contains(path, "fs/quota")
	})
	if err := writeInitial(work+"/initial", k); err != nil {
		return err
	}

	child := exec.Command("/proc/self/exe", os.Args[1:]...)
	child.Env, child.Stdout, child.Stderr = append(os.Environ(), workVariable+"="+work), os.Stdout, os.Stderr
	child.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	if err := child.Start(); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = child.Process.Signal(syscall.SIGTERM) })()

	return child.Wait()
}

// writeDebianDisk builds the disk image that the selected scenario needs.
func writeDebianDisk(ctx context.Context, work string, k kernel) error {
	format := "deb"
	extraPackages := ""
	if *rpm {
		format = "rpm"
		extraPackages = ",rpm,firewalld,netbase"
	}

	unpacked := filepath.Dir(filepath.Dir(k.image))
	return shell(ctx, debianScript, work, unpacked, diskImage(work), k.platform.arch, format, extraPackages)
}

// diskImage returns the path of the image from which all machines start. They do not change it.
func diskImage(work string) string { return cmp.Or(*disk, work+"/disk") }

// platform is a kind of machine that QEMU emulates.
type platform struct {
	arch          string // as Go and Debian name it
	qemu          string
	board, cpu    string
	kernelOptions string
}

var (
	platformAMD64 = platform{arch: "amd64", qemu: "qemu-system-x86_64", board: "q35", cpu: "Nehalem",
		kernelOptions: "console=ttyS0 tsc=reliable no_timer_check"}
	// Neoverse N1 is the core of Graviton2 and Ampere Altra. It has no pointer authentication, which is slow to emulate.
	platformARM64 = platform{arch: "arm64", qemu: "qemu-system-aarch64", board: "virt", cpu: "neoverse-n1",
		kernelOptions: "console=ttyAMA0"}
)

// machine is a Debian VM, numbered from 1. It has a root shell on TCP port 23, reachable only in the namespace.
type machine int

func (m machine) address() string { return fmt.Sprint("192.168.77.", int(m)) }

func (m machine) start(ctx context.Context, work string, k kernel) (*exec.Cmd, error) {
	n := strconv.Itoa(int(m))
	if err := shell(ctx, "ip tuntap add tap$1 mode tap; ip link set tap$1 master lan up", n); err != nil {
		return nil, err
	}

	p := k.platform
	qemu := exec.CommandContext(ctx, p.qemu, "-M", p.board, "-accel", "tcg", "-cpu", p.cpu, "-m", "1024",
		"-nodefaults", "-no-user-config", "-display", "none", "-serial", "file:"+work+"/console"+n,
		"-monitor", "tcp:127.0.0.1:230"+n+",server=on,wait=off",
		"-kernel", k.image, "-initrd", work+"/initial",
		"-append", p.kernelOptions+" quiet mitigations=off nokaslr cryptomgr.notests net.ifnames=0 systemd.hostname=node"+n,
		"-drive", "file="+diskImage(work)+",format=raw,if=virtio,snapshot=on",
		"-netdev", "tap,id=lan,script=no,downscript=no,ifname=tap"+n,
		"-device", "virtio-net-pci,netdev=lan,romfile=,mac=52:54:00:00:00:0"+n)

	qemu.Env = append(os.Environ(), "LD_PRELOAD="+faketime(), fmt.Sprintf("FAKETIME=+0 x%g", 1/float64(*slowdown)))
	qemu.Stderr = os.Stderr
	qemu.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // the scheduler shares CPUs by session
	return qemu, qemu.Start()
}

// run runs a script as root and returns its output. The script stops at the first command that fails.
func (m machine) run(ctx context.Context, script string) (string, error) {
	conn, err := (&net.Dialer{Timeout: 10 * time.Second}).DialContext(ctx, "tcp", m.address()+":23")
	if err != nil {
		return "", err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	fmt.Fprintf(conn, "(set -e\n%s\n) </dev/null 2>&1; echo exit $?; exit\n", script)
	raw, _ := io.ReadAll(conn)
	output, ok := strings.CutSuffix(string(raw), "exit 0\n")
	if !ok && ctx.Err() != nil {
		return output, fmt.Errorf("node%d: %w during: %s\n%s", m, context.Cause(ctx), script, output)
	}
	if !ok {
		return output, fmt.Errorf("node%d: %s\n%s", m, script, output)
	}

	return strings.TrimSpace(output), nil
}
