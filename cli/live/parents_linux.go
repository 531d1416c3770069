package live

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// restrictOriginals lets only one user enter each directory above an original, given by its path in the project. The directories
// that the original leaves may have kept other users out. So each counterpart belongs to the owner of the directory that it mirrors.
func restrictOriginals(project *os.Root, original string) error {
	parents := strings.Split(filepath.Dir(original), "/")
	for i := range parents {
		mirrored, err := project.Stat(cmp.Or(filepath.Join(parents[1:i+1]...), "."))
		if err != nil {
			return err
		}

		owner := mirrored.Sys().(*syscall.Stat_t)
		if err := restrict(project, filepath.Join(parents[:i+1]...), int(owner.Uid), int(owner.Gid)); err != nil {
			return fmt.Errorf("keep other users out of %s: %w", originals, err)
		}
	}
	return nil
}

// restrict gives a directory to one user alone. It follows no link, because the project's owner could point one at any directory.
func restrict(project *os.Root, name string, uid, gid int) error {
	directory, err := project.Open(name)
	if err != nil {
		return err
	}
	defer directory.Close()

	opened, openedErr := directory.Stat()
	named, namedErr := project.Lstat(name)
	if err := errors.Join(openedErr, namedErr); err != nil {
		return err
	}
	if !named.IsDir() || !os.SameFile(opened, named) {
		return &fs.PathError{Op: "open", Path: name, Err: syscall.ENOTDIR}
	}

	// A directory that is there may be anybody's, moved in to be given away. Only one of the project's owner changes hands.
	top, err := project.Stat(".")
	if err != nil {
		return err
	}
	if opened.Sys().(*syscall.Stat_t).Uid == top.Sys().(*syscall.Stat_t).Uid {
		if err := directory.Chown(uid, gid); err != nil {
			return err
		}
	}
	return directory.Chmod(0o700)
}
