package filetree

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/internal/safepath"
)

// OpenHostData admits an absolute path of this host for an import. The files are read as root for a project that may be
// untrusted, so the rules are those for mounting a path. A sensitive path needs isConfirmed.
//
// state is the cell's state directory, or "" for the default. The error is fs.ErrNotExist if the path is missing.
func OpenHostData(path, state string, isConfirmed bool) (*Data, error) {
	resolved, err := safepath.ResolveRootLinks(path)
	if err != nil {
		return nil, err
	}

	h, err := safepath.Pin(resolved)
	if errors.Is(err, syscall.ELOOP) {
		return nil, fmt.Errorf("%s leads through a symbolic link that a container may have made\n"+
			"  If the link is yours, mount the path that it points to.", path)
	}
	if err != nil {
		return nil, err
	}

	if err := admitHostPath(path, h, state, isConfirmed); err != nil {
		h.Close()
		return nil, err
	}
	return &Data{Root: h.Path, top: h}, nil
}

func admitHostPath(path string, h *safepath.Handle, state string, isConfirmed bool) error {
	name, err := os.Readlink(h.Pinned()) // as the mount table spells it
	if err != nil {
		return err
	}
	mounts, err := hostaccess.LocalMounts()
	if err != nil {
		return err
	}

	if near := livedir.Near(mounts, name); near != "" {
		return fmt.Errorf("cannot import %s, because %s is a live directory\n"+
			"  To copy a project, use --data-from. To share the directory between projects, run `colloid volumes detach`, and list the path\n"+
			"  under `host` instead of `replicate` in each of them.", path, near)
	}
	if err := mounts.RefuseOwn(name, state); err != nil {
		return fmt.Errorf("cannot import %s: %w", path, err)
	}
	for _, m := range append(mounts.Below(name), mounts.Of(name)) {
		if m.ExposesKernel() {
			return fmt.Errorf("cannot import %s: the kernel's file system %s at %s would expose the host; use a path without it",
				path, m.Type, m.Point)
		}
	}
	if danger := mounts.PathDanger(path, name); danger != "" && !isConfirmed {
		return fmt.Errorf("%s; if you trust the project with all of %s, name that path with --allow-path", danger, path)
	}
	return nil
}
