package volumes

import (
	"archive/tar"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
)

// hashedSizeMax is the size up to which a file's content is part of a fingerprint, so that a fresh checkout has the same
// one. For a larger file, the modification time stands in.
const hashedSizeMax = 1 << 20

// localTree is a listing of a local directory.
type localTree struct {
	root        string
	entries     []localEntry // the root first; none if the directory does not exist
	bytes       uint64
	fingerprint []byte
}

type localEntry struct {
	name string // relative to the root, with slashes
	info fs.FileInfo
	link string // the target of a symbolic link
}

// scanTree lists a directory, checks that every file can be read, and computes the fingerprint.
func scanTree(directory string) (*localTree, error) {
	if _, err := os.Lstat(directory); errors.Is(err, fs.ErrNotExist) {
		return &localTree{}, nil
	}

	root, err := filepath.EvalSymlinks(directory)
	if err != nil {
		return nil, err
	}

	t := &localTree{root: root}
	t.entries, err = t.list()
	if err != nil {
		return nil, err
	}
	if !t.entries[0].info.IsDir() {
		return nil, errors.New("it is not a directory")
	}

	hash := sha256.New()
	for _, e := range t.entries {
		fmt.Fprintf(hash, "%q %v %q\n", e.name, e.info.Mode().Type(), e.link)
		if !e.info.Mode().IsRegular() {
			continue
		}

		size := e.info.Size()
		t.bytes += uint64(size)
		fmt.Fprintln(hash, size)
		if size > hashedSizeMax {
			fmt.Fprintln(hash, e.info.ModTime().Unix())
			size = 0
		}
		if err := t.copyFile(hash, e, size); err != nil {
			return nil, err
		}
	}

	t.fingerprint = hash.Sum(nil)
	return t, nil
}

// list returns the entries in lexical order. Sockets are left out, because they mean nothing without their process.
func (t *localTree) list() (entries []localEntry, err error) {
	err = filepath.WalkDir(t.root, func(file string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Type() == fs.ModeSocket {
			return err
		}
		if entry.Type()&fs.ModeDevice != 0 {
			return fmt.Errorf("%s is a device node, which a volume cannot hold", file)
		}

		relative, _ := filepath.Rel(t.root, file) // the walk began at the root
		e := localEntry{name: filepath.ToSlash(relative)}
		e.info, err = entry.Info()
		if err == nil && entry.Type() == fs.ModeSymlink {
			e.link, err = os.Readlink(file)
		}

		entries = append(entries, e)
		return err
	})

	return entries, err
}

func (t *localTree) copyFile(to io.Writer, e localEntry, size int64) error {
	file, err := os.Open(filepath.Join(t.root, filepath.FromSlash(e.name)))
	if err != nil {
		return err
	}
	defer file.Close()

	_, err = io.CopyN(to, file, size)
	if errors.Is(err, io.EOF) {
		return errChanged
	}

	return err
}

// foreignOwner returns a file whose user or group does not exist in a container, as after rootless Docker, or "".
func (t *localTree) foreignOwner() string {
	for _, e := range t.entries {
		header, err := tar.FileInfoHeader(e.info, e.link)
		if err == nil && runtime.GOOS == "linux" && max(header.Uid, header.Gid) > math.MaxUint16 {
			return filepath.Join(t.root, e.name)
		}
	}
	return ""
}

var errChanged = errors.New("the directory changed while it was copied: stop the program that writes to it")

// writeArchive writes the tree as a tar archive with one top-level directory. The archive gets its end only if nothing has
// changed since the scan, because the files of a running database would not fit together.
func (t *localTree) writeArchive(to io.Writer, top string) error {
	archive := tar.NewWriter(to)
	for _, e := range t.entries {
		header, err := tar.FileInfoHeader(e.info, filepath.ToSlash(e.link))
		if err != nil {
			return err
		}

		header.Name = path.Join(top, e.name)
		header.Format = tar.FormatPAX // keeps fractions of a second

		// On Linux, Docker shows a container the files' own owners. Elsewhere it lets every user of the container use them.
		if runtime.GOOS != "linux" {
			header.Uid = 0
			header.Gid = 0
			header.Mode |= 0o666 | (header.Mode&0o100)>>3 | (header.Mode&0o100)>>6
		}

		if err := archive.WriteHeader(header); err != nil {
			return err
		}
		if header.Typeflag != tar.TypeReg {
			continue
		}
		if err := t.copyFile(archive, e, header.Size); err != nil {
			return err
		}
	}

	isSame := func(a, b localEntry) bool {
		isUnmodified := a.info.Size() == b.info.Size() && a.info.ModTime().Equal(b.info.ModTime())
		return a.name == b.name && a.link == b.link && isUnmodified
	}
	if now, err := t.list(); err != nil || !slices.EqualFunc(now, t.entries, isSame) {
		return errChanged
	}

	return archive.Close()
}
