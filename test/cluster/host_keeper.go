package cluster

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/launch"
)

// A host's keeper plays its hardware. It boots the host, boots it again after a reboot, and cuts the power on SIGTERM.

// hostKeeperVariable is the environment variable that makes this binary the keeper of the host with that index.
const hostKeeperVariable = "COLLOID_E2E_HOST_KEEPER"

//go:embed host_boot.sh
var hostBootScript string

// keepHost runs the host with the given directory until it is off.
func keepHost(directory string) error {
	powered, cutPower := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cutPower()

	index, err := strconv.Atoi(os.Getenv(hostKeeperVariable))
	if err != nil {
		return err
	}

	s, err := OpenHosts(filepath.Dir(directory))
	if err != nil {
		return err
	}

	if !s.record.Options.Detached {
		go func() {
			_, _ = io.Copy(io.Discard, os.Stdin)
			cutPower()
		}()
	}

	for powered.Err() == nil {
		rebooted, err := s.All[index].runOnce(powered)
		if err != nil || !rebooted {
			return err
		}
	}

	return nil
}

// runOnce boots the host and waits until it has shut down or lost power. Only its disk remains.
func (h *Host) runOnce(powered context.Context) (rebooted bool, err error) {
	for _, group := range h.groups() {
		if err := os.MkdirAll(filepath.Join(group, hostRootGroup), 0o755); err != nil {
			return false, err
		}
	}
	_ = os.WriteFile(filepath.Join(h.groups()[0], "cgroup.subtree_control"), []byte("+cpu +memory +pids"), 0) // or in v1

	boot := h.bootCommand(powered)
	boot.Cancel = func() error {
		h.cutPower(boot.Process.Pid)
		return boot.Process.Kill()
	}

	if h.HasFaultyDisk() {
		release, err := h.attachFaultyDisk(boot)
		if err != nil {
			return false, fmt.Errorf("attach a faulty disk: %w", err)
		}
		defer release()
	}

	err = boot.Run()
	if boot.ProcessState == nil {
		return false, err
	}
	fmt.Printf("%s: PID 1 ended with %v\n", time.Now().Format(time.TimeOnly), boot.ProcessState)

	// In a PID namespace, reboot(2) ends PID 1 with SIGHUP.
	rebooted = boot.ProcessState.Sys().(syscall.WaitStatus).Signal() == syscall.SIGHUP
	return rebooted, h.release()
}

// hostRootGroup is the cgroup that a host sees as its root. It lies below the one that Pause freezes.
const hostRootGroup = "root"

func (h *Host) bootCommand(powered context.Context) *exec.Cmd {
	// A cgroup namespace takes its root from the process that creates it.
	const enter = `for group; do echo 0 >"$group/` + hostRootGroup + `/cgroup.procs"; done
		exec unshare --cgroup sh -euc "$BOOT"`
	boot := exec.CommandContext(powered, "sh", append([]string{"-euc", enter, "sh"}, h.groups()...)...)
	boot.Stdout = os.Stdout
	boot.Stderr = os.Stderr
	boot.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNS | unix.CLONE_NEWNET | unix.CLONE_NEWUTS | unix.CLONE_NEWIPC,
	}

	boot.Env = []string{
		"PATH=/usr/sbin:/usr/bin:/sbin:/bin",
		"BOOT=" + hostBootScript,
		"NAME=" + h.Name,
		"DIRECTORY=" + h.Directory,
		"KEY=" + filepath.Join(h.set.Home(), "id.pub"),
		"CONTROLLERS=" + strings.Join(hostControllers, "|"),
		"SWITCH=" + h.set.network.names()[0],
		"BRIDGE=" + h.port.bridge,
		"PORT=" + port(h.index),
		fmt.Sprintf("MAC=02:00:00:00:01:%02x", h.index+1),
		fmt.Sprintf("ADDRESS=%s", h.port.address),
		fmt.Sprintf("GATEWAY=%s", h.port.gateway),
		"SERVICE_VARIABLE=" + launch.GossipDelayVariable + "=" + os.Getenv(launch.GossipDelayVariable),
	}
	return boot
}

// cutPower does what must precede the death of PID 1, so that nothing more reaches the network or the disk. A step fails
// if the boot has not come that far.
func (h *Host) cutPower(pid int) {
	if err := h.Pause(); err != nil {
		fmt.Println("pause:", err)
	}
	if err := h.stopDisk(pid); err != nil {
		fmt.Println("stop the disk:", err)
	}

	// A process that waits for a synchronous volume cannot die until the volume's FUSE connection is aborted. Its holder
	// keeps the control file open, which tells the host's connections from those of others.
	for id := range groupProcesses(h.groups()[0]) {
		descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", id))
		for _, descriptor := range descriptors {
			if filepath.Base(readLink(descriptor)) == "abort" {
				_ = os.WriteFile(descriptor, []byte("1"), 0) // the connection may have ended
			}
		}
	}
}

// EXT4_IOC_SHUTDOWN and EXT4_GOING_FLAGS_NOLOGFLUSH, from linux/ext4.h.
const (
	ext4Shutdown   = 0x8004587d
	ext4NoLogFlush = 2
)

// stopDisk makes the root file system of the host's PID 1 discard its unwritten data and journal.
func (h *Host) stopDisk(pid int) error {
	root, err := os.Open(fmt.Sprintf("/proc/%d/root", pid))
	if err != nil {
		return err
	}
	defer root.Close()

	var stat unix.Stat_t
	if err := unix.Fstat(int(root.Fd()), &stat); err != nil {
		return err
	}

	// Early in the boot, the root is still this machine's own, which must never be shut down.
	device := fmt.Sprintf("/dev/loop%d", unix.Minor(stat.Dev))
	if unix.Major(stat.Dev) != loopMajor || !h.isDisk(device) {
		return errors.New("the host has not mounted it")
	}

	return unix.IoctlSetPointerInt(int(root.Fd()), ext4Shutdown, ext4NoLogFlush)
}

// loopMajor is the major number of loop devices.
const loopMajor = 7

// isDisk reports whether the loop device with this name in /dev or /sys/block is backed by the host's disk. It does not
// open the device, because that would delay the release of another test's.
func (h *Host) isDisk(device string) bool {
	backing, _ := os.ReadFile(filepath.Join("/sys/block", filepath.Base(device), "loop/backing_file"))

	// The host has detached the mount through which the file was opened, so the path may lack its beginning.
	ending := "/" + filepath.Join(filepath.Base(h.set.Directory), h.Name, "disk") + "\n"
	return strings.HasSuffix(string(backing), ending)
}

func (h *Host) diskInUse() bool {
	devices, _ := filepath.Glob("/sys/block/loop*")
	return slices.ContainsFunc(devices, h.isDisk)
}

// release removes what outlives the host's processes, and waits until its disk can be mounted again.
func (h *Host) release() error {
	_ = h.onSwitch("delete", port(h.index)) // the kernel may have been faster
	for _, group := range h.groups() {
		if err := removeGroups(groupTree(group)); err != nil {
			return err
		}
	}

	return WaitFor(context.Background(), hostTimeout, "the disk to be released", func(context.Context) error {
		if h.diskInUse() {
			return errors.New("a loop device uses it")
		}
		return nil
	})
}
