package holder

import (
	"io/fs"
	"os"
	"strings"
)

// Directories in the root of a volume while its content is being replaced. Each has one subdirectory for each volume.
const (
	// DraftDirectory is unfinished or old content, which may be deleted.
	DraftDirectory = ".import"
	// ReadyDirectory is complete, durable content. Renaming the draft to it commits the replacement.
	ReadyDirectory = ".ready"
	// OldDirectory is inside the ready one, and receives the old content. It exists before the commit, so that finishing
	// needs no free space.
	OldDirectory = ".old"
	// movingDirectory is what is left of the ready content once the old content is out of the way.
	movingDirectory = ".moving"
)

// FinishReplacement completes a committed replacement below path, and discards any other. No workload may be using the
// volume. It can be repeated after a crash at any point, because ext4 keeps renames in order.
func FinishReplacement(path string) error {
	root, err := os.OpenRoot(path)
	if err != nil {
		return err
	}
	defer root.Close()

	if _, err := root.Lstat(ReadyDirectory); err == nil {
		if err := moveVolumes(root, ".", ReadyDirectory+"/"+OldDirectory); err != nil {
			return err
		}
		if err := root.Rename(ReadyDirectory, movingDirectory); err != nil {
			return err
		}
	}

	if _, err := root.Lstat(movingDirectory); err == nil {
		if err := moveVolumes(root, movingDirectory, "."); err != nil {
			return err
		}
		if err := root.Rename(movingDirectory, DraftDirectory); err != nil {
			return err
		}
	}

	_ = root.RemoveAll(DraftDirectory) // it only takes space, and the next replacement tries again
	return nil
}

func moveVolumes(root *os.Root, from, to string) error {
	entries, err := fs.ReadDir(root.FS(), from)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		name := entry.Name()
		if strings.HasPrefix(name, ".") || name == "lost+found" {
			continue
		}
		if err := root.Rename(from+"/"+name, to+"/"+name); err != nil {
			return err
		}
	}

	return nil
}
