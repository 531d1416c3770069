package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// BlockDevice is the directory of a block device in sysfs.
type BlockDevice string

// BlockDeviceOf returns the device that stores a file.
func BlockDeviceOf(path string) (BlockDevice, error) {
	var stat unix.Stat_t
	if err := unix.Stat(path, &stat); err != nil {
		return "", fmt.Errorf("stat %s: %w", path, err)
	}
	return BlockDevice(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(stat.Dev), unix.Minor(stat.Dev))), nil
}

// Written returns the bytes of all writes that the device has completed.
func (d BlockDevice) Written() (int64, error) {
	text, err := os.ReadFile(filepath.Join(string(d), "stat"))
	if err != nil {
		return 0, err
	}

	// See Documentation/block/stat.rst in Linux.
	var skipped, sectors int64
	_, err = fmt.Sscan(string(text), &skipped, &skipped, &skipped, &skipped, &skipped, &skipped, &sectors)
	return sectors * 512, err
}

// LiftDirtyLimits removes the limits on unwritten data from the loop devices that are mounted at or below a directory. A holder
// that was killed with its host leaves its limit to the device's next user.
func LiftDirtyLimits(directory string) {
	const loopMajor = 7
	mounts, _ := mountinfo.GetMounts(mountinfo.PrefixFilter(directory)) // a limit only costs speed
	for _, m := range mounts {
		if m.Major == loopMajor {
			liftDirtyLimit(fmt.Sprintf("/sys/class/bdi/%d:%d", m.Major, m.Minor))
		}
	}
}

// liftLimitsOfFreeDevices is like LiftDirtyLimits for the loop devices that are not in use.
func liftLimitsOfFreeDevices() {
	devices, _ := filepath.Glob("/sys/block/loop*") // the pattern is valid
	for _, device := range devices {
		if _, err := os.Stat(device + "/loop"); errors.Is(err, os.ErrNotExist) {
			liftDirtyLimit(device + "/bdi")
		}
	}
}

func liftDirtyLimit(settings string) {
	_ = os.WriteFile(settings+"/max_ratio", []byte("100"), 0)
	_ = os.WriteFile(settings+"/strict_limit", []byte("0"), 0) // missing before Linux 6.2
}
