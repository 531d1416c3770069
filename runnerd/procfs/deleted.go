package procfs

import (
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// deletedFilesMax bounds the memory of DeletedFiles.
const deletedFilesMax = 65536

// DeletedFiles returns the disk space, in bytes, of the files that some processes keep open or mapped after their deletion: that of the
// files in overlays, and that of those on the file system with a directory. directory may be empty.
func DeletedFiles(pids []int, directory string) (inOverlay, beside uint64) {
	var disk unix.Stat_t
	hasDisk := unix.Stat(directory, &disk) == nil

	type identity struct{ device, inode uint64 }
	seen := map[identity]bool{}
	for _, pid := range pids {
		eachFile(pid, func(path string) {
			if target, _ := os.Readlink(path); !strings.HasSuffix(target, " (deleted)") {
				return
			}

			var fileSystem unix.Statfs_t
			var stat unix.Stat_t
			if unix.Statfs(path, &fileSystem) != nil || unix.Stat(path, &stat) != nil || stat.Nlink > 0 {
				return
			}

			id := identity{stat.Dev, stat.Ino}
			if seen[id] || len(seen) >= deletedFilesMax {
				return
			}

			seen[id] = true
			if fileSystem.Type == unix.OVERLAYFS_SUPER_MAGIC {
				inOverlay += uint64(stat.Blocks) * 512
			} else if hasDisk && stat.Dev == disk.Dev {
				beside += uint64(stat.Blocks) * 512
			}
		})
	}
	return inOverlay, beside
}

// eachFile visits a link to each file that a process has opened or mapped.
func eachFile(pid int, visit func(path string)) {
	eachEntry("/proc/"+strconv.Itoa(pid)+"/fd/", visit)
	eachEntry("/proc/"+strconv.Itoa(pid)+"/map_files/", visit)
}

func eachEntry(path string, visit func(path string)) {
	directory, err := os.Open(path)
	if err != nil { // it has exited
		return
	}
	defer directory.Close()

	for {
		names, err := directory.Readdirnames(256)
		if err != nil {
			return
		}
		for _, name := range names {
			visit(directory.Name() + name)
		}
	}
}
