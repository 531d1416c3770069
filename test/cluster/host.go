package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Host is a Debian machine with systemd as PID 1, sshd and an ext4 disk of its own. It runs in namespaces of this
// machine's kernel. Different hosts may be used concurrently.
type Host struct {
	Name      string // "host1"
	Address   netip.Addr
	Directory string // contains the disk, and the log of the boots

	set   *Hosts
	index int
	port  hostPort
}

// hostTimeout limits the wait for a boot, a shutdown or the end of a host's processes.
const hostTimeout = 3 * time.Minute

func (h *Host) path(name string) string { return filepath.Join(h.Directory, name) }

// Run runs a script as root over SSH, and returns its output and errors without surrounding space. The script stops at
// the first command that fails, which is an error.
func (h *Host) Run(ctx context.Context, script string) (string, error) {
	const login = `exec ssh -o ConnectTimeout=10 -o ServerAliveInterval=5 "$1" "$2" 2>&1`
	result, err := h.set.Shell(ctx, login, "root@"+h.Name, "set -e\n"+script)
	output := strings.TrimSpace(result.Output)
	if err == nil && result.Exit != 0 {
		err = fmt.Errorf("exit status %d", result.Exit)
	}
	if err != nil {
		return output, fmt.Errorf("%s: %s: %w\n%s", h.Name, script, err, output)
	}

	return output, nil
}

// keeper returns the PID of the host's keeper, or 0 if the host is off.
func (h *Host) keeper() int {
	text, _ := os.ReadFile(h.path("keeper"))
	id, err := strconv.Atoi(string(text))
	if err != nil || !keeperOf(id, h.Directory) {
		return 0
	}

	return id
}

// State returns "running", "paused" or "off".
func (h *Host) State() string {
	if h.keeper() == 0 {
		return "off"
	}

	frozen, _ := os.ReadFile(filepath.Join(h.groups()[0], "cgroup.freeze"))
	if string(frozen) == "1\n" {
		return "paused"
	}

	return "running"
}

// PowerOn boots a host that is off, and waits until it accepts logins.
func (h *Host) PowerOn(ctx context.Context) error {
	if h.keeper() != 0 {
		return fmt.Errorf("%s is already on", h.Name)
	}

	log, err := os.OpenFile(h.path("log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()

	keeper := exec.Command("/proc/self/exe", h.Directory)
	keeper.Env = append(os.Environ(), hostKeeperVariable+"="+strconv.Itoa(h.index))
	keeper.Stdout = log
	keeper.Stderr = log
	keeper.SysProcAttr = &syscall.SysProcAttr{Setsid: true}

	// The keeper learns of our exit when this pipe closes.
	if _, err := keeper.StdinPipe(); err != nil {
		return err
	}
	if err := keeper.Start(); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	go func() {
		_ = keeper.Wait() // it logs its error
		cancel()
	}()

	if err := os.WriteFile(h.path("keeper"), []byte(strconv.Itoa(keeper.Process.Pid)), 0o644); err != nil {
		return err
	}

	return h.awaitBoot(ctx)
}

// rebootMark is a file that exists from the request of a reboot until the next boot.
const rebootMark = "/run/rebooting"

func (h *Host) awaitBoot(ctx context.Context) error {
	err := WaitFor(ctx, hostTimeout, h.Name+" to boot", func(ctx context.Context) error {
		_, err := h.Run(ctx, "test ! -e "+rebootMark+"; systemctl is-system-running --wait | grep -E 'running|degraded'")
		return err
	})
	if err != nil {
		log, _ := os.ReadFile(h.path("log"))
		return fmt.Errorf("%w\n%s", err, log)
	}

	return nil
}

// Reboot lets systemd shut the host down, and waits until it accepts logins again.
func (h *Host) Reboot(ctx context.Context) error {
	// The delay lets the login end first.
	const reboot = "systemd-run --on-active=500ms --timer-property=AccuracySec=10ms systemctl reboot"
	if _, err := h.Run(ctx, "touch "+rebootMark+"; "+reboot); err != nil {
		return err
	}

	return h.awaitBoot(ctx)
}

// PowerOff cuts the power, unless the host is off. It falls silent, and loses the writes that had not reached its disk.
func (h *Host) PowerOff() error {
	keeper := h.keeper()
	if keeper == 0 {
		return nil
	}
	if err := unix.Kill(keeper, unix.SIGTERM); err != nil {
		return err
	}

	defer liftLimitsOfFreeDevices() // its volumes were mounted in its own namespace
	return WaitFor(context.Background(), hostTimeout, h.Name+" to lose power", func(context.Context) error {
		if h.keeper() != 0 || h.diskInUse() {
			return errors.New("its disk is still in use")
		}
		return nil
	})
}

// Replace discards the host with its disk, and boots a fresh machine with the same name, address and SSH host key.
func (h *Host) Replace(ctx context.Context) error {
	image, err := HostImageOf(ctx, h.set.record.Options.Release, h.set.record.Options.Packages...)
	if err != nil {
		return err
	}
	if err := h.PowerOff(); err != nil {
		return err
	}
	if err := os.MkdirAll(h.path("root"), 0o700); err != nil {
		return err
	}

	clone := exec.CommandContext(ctx, "cp", "--remove-destination", image, h.path("disk")) // cp keeps the holes
	if err := runQuietly("copy the disk image", clone); err != nil {
		return err
	}

	return h.PowerOn(ctx)
}

// Pause suspends the host, as a hypervisor does. It answers no packet, and its clock runs on.
func (h *Host) Pause() error {
	if err := h.Disconnect(); err != nil {
		return err
	}

	return h.freeze("1")
}

// Resume undoes Pause and Disconnect.
func (h *Host) Resume() error {
	if err := h.onSwitch("set", port(h.index), "master", h.port.bridge); err != nil {
		return err
	}

	return h.freeze("0")
}

// Disconnect drops all packets to and from the host until Resume or its next boot. Its link keeps the carrier.
func (h *Host) Disconnect() error { return h.onSwitch("set", port(h.index), "nomaster") }

func (h *Host) freeze(value string) error {
	return os.WriteFile(filepath.Join(h.groups()[0], "cgroup.freeze"), []byte(value), 0)
}

// onSwitch runs "ip link" in the namespace of the LAN's switch.
func (h *Host) onSwitch(arguments ...string) error {
	command := exec.Command("ip", append([]string{"link"}, arguments...)...)
	return h.set.AtOperator(func() error { return runQuietly("change the link of "+h.Name, command) })
}

// groups returns the host's cgroup in each hierarchy. The first is in cgroup v2.
func (h *Host) groups() (groups []string) {
	for _, parent := range h.set.record.Groups {
		groups = append(groups, filepath.Join(parent, h.Name))
	}

	return groups
}

// ShutDown lets systemd power the host off, and waits until it is off.
func (h *Host) ShutDown(ctx context.Context) error {
	// The delay lets the login end first.
	if _, err := h.Run(ctx, "systemd-run --on-active=500ms --timer-property=AccuracySec=10ms systemctl poweroff"); err != nil {
		return err
	}

	return WaitFor(ctx, hostTimeout, h.Name+" to shut down", func(context.Context) error {
		if h.keeper() != 0 || h.diskInUse() {
			return errors.New("it is still running")
		}
		return nil
	})
}

// CopyDisk gives the host a copy of another's disk, with a machine ID and a name of its own. Both hosts must be off, and the
// original must have been shut down.
func (h *Host) CopyDisk(ctx context.Context, original *Host) error {
	const script = `cp --remove-destination "$1" "$2"; PATH=$PATH:/usr/sbin; debugfs -w -R 'rm /etc/machine-id' "$2"`
	return runQuietly("copy the disk of "+original.Name, exec.CommandContext(ctx, "sh", "-ec", script, "sh", original.path("disk"), h.path("disk")))
}
