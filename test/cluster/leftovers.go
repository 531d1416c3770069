package cluster

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// Leftovers lists any processes, mounts, namespaces, cgroups and files that remain of a closed cluster.
func Leftovers(directory string) []string {
	var left []string
	for _, id := range (membership{directory: directory}).find() {
		left = append(left, fmt.Sprintf("process %d", id))
	}

	if _, err := os.Lstat(directory); err == nil {
		left = append(left, directory)
	}

	for _, mount := range MountsBelow(directory) {
		left = append(left, "mount "+mount)
	}

	for _, group := range controlGroups(directory) {
		left = append(left, "cgroup "+group)
	}

	return left
}

// MountsBelow lists the mount points under a directory, in mount order.
func MountsBelow(directory string) (found []string) {
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return nil
	}

	for _, m := range mounts {
		if strings.HasPrefix(m.Mountpoint, directory+"/") {
			found = append(found, m.Mountpoint)
		}
	}

	return found
}

// unmountBelow removes a cell's mounts, as a reboot would.
func unmountBelow(directory string) error {
	LiftDirtyLimits(directory)

	var problems []error
	for _, path := range slices.Backward(MountsBelow(directory)) {
		if err := unix.Unmount(path, unix.MNT_DETACH); err != nil {
			problems = append(problems, fmt.Errorf("unmount %s: %w", path, err))
		}
	}
	return errors.Join(problems...)
}

func ownedByUs(path string) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	if owner := info.Sys().(*syscall.Stat_t).Uid; owner != uint32(os.Geteuid()) || !info.IsDir() {
		return fmt.Errorf("%s belongs to user %d", path, owner)
	}
	return nil
}
