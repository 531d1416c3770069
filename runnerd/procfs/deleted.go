package procfs

import (
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// deletedFilesMax bounds the memory of DeletedFiles.
const deletedFilesMax = 65536

// DeletedFiles returns the disk space, in bytes, of the files of an overlay that some processes keep open after their deletion.
func DeletedFiles(pids []int) (bytes uint64) {
	type identity struct{ device, inode uint64 }
	seen := map[identity]bool{}
	for _, pid := range pids {
		eachDescriptor(pid, func(path string) {
			if target, _ := os.Readlink(path); !strings.HasSuffix(target, " (deleted)") {
				return
			}

			var fileSystem unix.Statfs_t
			if unix.Statfs(path, &fileSystem) != nil || fileSystem.Type != unix.OVERLAYFS_SUPER_MAGIC {
				return
			}

			var stat unix.Stat_t
			if unix.Stat(path, &stat) != nil || stat.Nlink > 0 {
				return
			}

			if id := (identity{stat.Dev, stat.Ino}); !seen[id] && len(seen) < deletedFilesMax {
				seen[id] = true
				bytes += uint64(stat.Blocks) * 512
			}
		})
	}
	return bytes
}

func eachDescriptor(pid int, visit func(path string)) {
	directory, err := os.Open("/proc/" + strconv.Itoa(pid) + "/fd/")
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
