package doctor

import (
	"io/fs"
	"regexp"
	"strings"
)

var allowsSyncVolumes = regexp.MustCompile(`(?m)^\s*sync_volumes\s+true\b`)

// syncVolumes checks what mountd needs, on a host whose policy allows synchronous volumes.
func (h Host) syncVolumes(add report) string {
	if !allowsSyncVolumes.MatchString(h.text(strings.TrimPrefix(h.MountPolicy, "/"))) {
		return "snapshots only; mountd.policy does not allow synchronous volumes"
	}

	exists := func(path string) bool {
		_, err := fs.Stat(h.Files, path)
		return err == nil
	}
	if !exists("dev/fuse") {
		add(Fail, "/dev/fuse is missing, so synchronous volumes cannot be mounted", "modprobe fuse")
	}
	if !exists("dev/loop-control") {
		add(Fail, "/dev/loop-control is missing, so synchronous volumes cannot be mounted", "modprobe loop")
	}

	if !exists("usr/sbin/mkfs.ext4") && !exists("sbin/mkfs.ext4") {
		add(Fail, "mkfs.ext4 is missing, so synchronous volumes cannot be created", "install the package e2fsprogs")
	}

	return "FUSE, loop devices and e2fsprogs are present"
}
