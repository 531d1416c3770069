package update

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"colloid.net/internal/workload"
)

// emptyHostPaths replaces each writable path of the host by an empty directory.
func (p *copyPlan) emptyHostPaths(spec *workload.Spec) {
	mounts := spec.HostMounts
	spec.HostMounts = nil
	for _, m := range mounts {
		if m.ReadOnly {
			m.NoCreate = true
			spec.HostMounts = append(spec.HostMounts, m)
			continue
		}

		p.emptied = append(p.emptied, m.Path)
		spec.Container.Tmpfs = append(slices.Clip(spec.Container.Tmpfs), workload.Tmpfs{Path: m.Target})
	}
}

// checkHostPaths refuses a read-only path of the host that has a socket or a pipe. A read-only mount does not stop writes to those,
// so the copy could migrate the database that production uses.
func checkHostPaths(spec *workload.Spec) error {
	for _, m := range spec.HostMounts {
		if !m.ReadOnly {
			continue
		}

		root, err := filepath.EvalSymlinks(m.Path)
		if err == nil {
			err = filepath.WalkDir(root, refuseChannel)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // a missing path keeps the copy from starting
			return err
		}
	}
	return nil
}

func refuseChannel(path string, entry fs.DirEntry, err error) error {
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil // it was removed during the walk
	case err != nil:
		return err
	case entry.Type()&(os.ModeSocket|os.ModeNamedPipe) != 0:
		return fmt.Errorf("through the socket or pipe %q, the copy could change what production uses", path)
	}
	return nil
}
