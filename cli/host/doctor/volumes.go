package doctor

import (
	"fmt"
	"io/fs"
	"regexp"
	"strconv"
	"strings"

	"colloid.net/cli/host/requirements"
)

var (
	allowsSyncVolumes = regexp.MustCompile(`(?m)^\s*sync_volumes\s+true\b`)
	limitsDirtyData   = regexp.MustCompile(`(?m)^\s*dirty_limit\s+0*[1-9]`)
)

// alwaysCopies names the file systems whose copy-on-write blockd cannot turn off, by their magic number.
var alwaysCopies = map[uint32]string{0x2fc12fc1: "ZFS", 0xca451a4e: "bcachefs", 0x3434: "NILFS"}

// syncVolumes checks what mountd needs, on a host whose policy allows synchronous volumes.
func (h Host) syncVolumes(add report) string {
	policy := h.text(strings.TrimPrefix(h.MountPolicy, "/"))
	if !allowsSyncVolumes.MatchString(policy) {
		return "snapshots only; mountd.policy does not allow synchronous volumes"
	}

	add.all(requirements.Local(h.Files).SyncVolumes())

	exists := func(path string) bool {
		_, err := fs.Stat(h.Files, path)
		return err == nil
	}
	if !exists("usr/sbin/mkfs.ext4") && !exists("sbin/mkfs.ext4") {
		add(Fail, "mkfs.ext4 is missing, so synchronous volumes cannot be created", "install the package e2fsprogs")
	}

	if _, stat := fileSystemOf(h.Directory + "/blockd"); alwaysCopies[uint32(stat.Type)] != "" {
		add(Warn, alwaysCopies[uint32(stat.Type)]+" never overwrites in place, so synchronous volumes stop when it is full, even for deletions",
			"mount an ext4, XFS or Btrfs file system at "+h.Directory+"/blockd")
	}

	if h.sharesLegacyMemoryLimit() && h.lacksResourceCapability() {
		add(Warn, "this container has a memory limit in cgroup v1 and no CAP_SYS_RESOURCE, so a synchronous volume can hang "+
			"when memory is short", "grant the capability, use cgroup v2, or remove the limit")
	}

	if limitsDirtyData.MatchString(policy) && !h.hasDirtyLimits() {
		add(Warn, "mountd.policy sets dirty_limit, but this kernel has no such limit, so an upload can still stall a database",
			"upgrade to Linux 6.2 or later")
	}

	return "FUSE, loop devices and e2fsprogs are present"
}

func (h Host) hasDirtyLimits() bool {
	settings, _ := fs.Glob(h.Files, "sys/class/bdi/*/strict_limit") // the pattern is valid
	return len(settings) > 0
}

// sharesLegacyMemoryLimit reports whether one limit of cgroup v1 covers blockd and the workloads. Only there does reclaim make
// any process wait for the writeback of any page. blockd would wait for itself, unless it could set PR_SET_IO_FLUSHER.
func (h Host) sharesLegacyMemoryLimit() bool {
	const unlimited = 1 << 62
	limit, err := strconv.ParseUint(strings.TrimSpace(h.text("sys/fs/cgroup/memory/memory.limit_in_bytes")), 10, 64)
	return err == nil && limit < unlimited
}

func (h Host) lacksResourceCapability() bool {
	const sysResource = 1 << 24
	var bounding uint64
	_, rest, _ := strings.Cut(h.text("proc/self/status"), "CapBnd:")
	_, err := fmt.Sscanf(rest, "%x", &bounding)
	return err == nil && bounding&sysResource == 0
}
