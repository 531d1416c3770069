package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/shim"
)

// linkVolumes makes a process's volumes available. A process has no mount namespace, so volume "data" at /var/db
// becomes the symlink var/db in its working directory, and the variable COLLOID_VOLUME_DATA.
func linkVolumes(j *backend.Job) error {
	if len(j.Spec.Volumes) == 0 {
		return nil
	}

	if j.Config.Identity { // the process may enter the root of its volumes but not change it
		if err := os.Chown(j.PinnedRoot, -1, int(j.Config.GID)); err != nil {
			return err
		}
		if err := os.Chmod(j.PinnedRoot, 0o710); err != nil {
			return err
		}
	}

	scratch, err := os.OpenRoot(filepath.Join(j.Config.Directory, shim.DirScratch))
	if err != nil {
		return err
	}
	defer scratch.Close()

	for _, v := range j.Spec.Volumes {
		path, err := j.MakeVolume(v.Name, backend.Owners{UID: j.Config.UID, GID: j.Config.GID, Count: 1})
		if err != nil {
			return err
		}

		link := strings.TrimPrefix(v.MountPath, "/")
		_ = scratch.Remove(link) // left by the previous run
		if err := scratch.MkdirAll(filepath.Dir(link), 0o755); err != nil {
			return fmt.Errorf("link volume %s: %w", v.Name, err)
		}
		if err := scratch.Symlink(path, link); err != nil {
			return fmt.Errorf("link volume %s: %w", v.Name, err)
		}

		name := strings.ToUpper(strings.ReplaceAll(v.Name, "-", "_"))
		j.Config.Environment = append(j.Config.Environment, "COLLOID_VOLUME_"+name+"="+path)
	}

	return nil
}
