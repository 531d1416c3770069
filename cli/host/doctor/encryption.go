package doctor

import (
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// What the check of encryption can observe about a device.
const (
	encrypted   = "encrypted"
	unencrypted = "not encrypted"
	inMemory    = "in memory"
	unknown     = "unknown" // there is no block device to look at, as with ZFS or in a container
)

// encryption says whether the places that have secrets lie on dm-crypt. It never warns, because that is the operator's choice.
func (h Host) encryption(report) string {
	// Each daemon's directory can have a disk of its own.
	state := h.encryptionOfFile(h.Directory)
	entries, _ := fs.ReadDir(h.Files, strings.TrimPrefix(h.Directory, "/")) // needs root
	for _, entry := range entries {
		state = append(state, h.encryptionOfFile(path.Join(h.Directory, entry.Name()))...)
	}

	var swap []string
	for line := range strings.Lines(h.text("proc/swaps")) {
		var name, kind string
		_, _ = fmt.Sscan(line, &name, &kind) // a short line matches no case
		switch kind {
		case "file":
			swap = append(swap, h.encryptionOfFile(name)...)
		case "partition":
			swap = append(swap, h.encryptionOfDevice("sys/class/block/"+path.Base(name))...)
		}
	}

	policy := h.encryptionOfFile(path.Dir(h.MountPolicy))
	return fmt.Sprintf("state: %s; policy: %s; swap: %s", weakest(state), weakest(policy), weakest(swap))
}

func weakest(observations []string) string {
	for _, candidate := range []string{unencrypted, unknown, encrypted, inMemory} {
		if slices.Contains(observations, candidate) {
			return candidate
		}
	}
	return "none"
}

// encryptionOfFile returns an observation for each device that stores a file.
func (h Host) encryptionOfFile(file string) []string {
	mount := h.Mounts.Of(withoutLinks(file))
	switch mount.Type {
	case "tmpfs":
		return []string{inMemory}
	case "btrfs": // it can span devices, and its own device number is that of none
		found, _ := fs.Glob(h.Files, "sys/fs/btrfs/*/devices/"+path.Base(withoutLinks(mount.Source)))
		if len(found) == 1 {
			return h.encryptionOfDevicesIn(path.Dir(found[0]))
		}
	}
	return h.encryptionOfDevice("sys/dev/block/" + mount.Device)
}

// encryptionOfDevice follows a device, given by its directory in sysfs, down through LVM and RAID.
func (h Host) encryptionOfDevice(device string) []string {
	// cryptsetup also sets up dm-verity and dm-integrity, which do not encrypt.
	id := h.text(device + "/dm/uuid")
	switch {
	case strings.HasPrefix(id, "CRYPT-LUKS") || strings.HasPrefix(id, "CRYPT-PLAIN"):
		return []string{encrypted}
	case strings.HasPrefix(path.Base(device), "zram"):
		return []string{inMemory}
	case h.text(device+"/dev") == "":
		return []string{unknown}
	}

	if below := h.encryptionOfDevicesIn(device + "/slaves"); len(below) > 0 {
		return below
	}
	return []string{unencrypted}
}

func (h Host) encryptionOfDevicesIn(directory string) (observations []string) {
	devices, _ := fs.ReadDir(h.Files, directory) // a partition has no such directory
	for _, device := range devices {
		observations = append(observations, h.encryptionOfDevice("sys/class/block/"+device.Name())...)
	}
	return observations
}

// withoutLinks resolves a path, if it exists.
func withoutLinks(file string) string {
	if resolved, err := filepath.EvalSymlinks(file); err == nil {
		return resolved
	}
	return file
}
