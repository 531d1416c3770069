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

	"colloid.net/cli/filetree"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
)

// hashedSizeMax is the size up to which a file's content is part of a fingerprint, so that a fresh checkout has the same
// one. For a larger file, the modification time stands in.
const hashedSizeMax = 1 << 20

// localTree is a listing of a local directory.
type localTree struct {
	data        *filetree.Data
	entries     []filetree.Entry // the root first; none if the directory does not exist
	bytes       uint64
	fingerprint []byte
}

// scanTree lists a directory, checks that every file can be read, and computes the fingerprint.
func scanTree(project *filetree.Project, directory string) (*localTree, error) {
	if _, err := os.Lstat(directory); errors.Is(err, fs.ErrNotExist) {
		return &localTree{}, nil
	}

	data, err := project.OpenData(directory)
	if err != nil {
		return nil, err
	}
	return scanData(data)
}

func scanData(data *filetree.Data) (t *localTree, err error) {
	t = &localTree{data: data}
	t.entries, err = t.data.List()
	if err != nil {
		return nil, err
	}
	if len(t.entries) == 0 || t.entries[0].Info.Mode().Type()&^fs.ModeDir != 0 {
		return nil, errors.New("it is neither a directory nor a regular file")
	}

	hash := sha256.New()
	for _, e := range t.entries {
		fmt.Fprintf(hash, "%q %v %q\n", e.Name, e.Info.Mode().Type(), e.Link)
		if !e.Info.Mode().IsRegular() {
			continue
		}

		size := e.Info.Size()
		if e.SameAs == "" {
			t.bytes += uint64(size)
		}

		fmt.Fprintln(hash, size)
		if size > hashedSizeMax {
			fmt.Fprintln(hash, e.Info.ModTime().Unix())
			size = 0
		}
		if err := t.copyFile(hash, e, size); err != nil {
			return nil, err
		}
	}

	t.fingerprint = hash.Sum(nil)
	return t, nil
}

func (t *localTree) isSingleFile() bool { return len(t.entries) == 1 && !t.entries[0].Info.IsDir() }

// files returns the number of entries, not counting a directory at the top.
func (t *localTree) files() int {
	if t.isSingleFile() {
		return 1
	}
	return max(len(t.entries)-1, 0)
}

func (t *localTree) copyFile(to io.Writer, e filetree.Entry, size int64) error {
	file, err := t.data.Open(e)
	if err != nil {
		return err
	}
	defer file.Close()

	_, err = io.CopyN(to, file, size)
	if errors.Is(err, io.EOF) {
		return filetree.ErrChanged
	}

	return err
}

// foreignOwner returns a file whose user or group does not exist in a container, as after rootless Docker, or "".
func (t *localTree) foreignOwner() string {
	for _, e := range t.entries {
		header, err := tar.FileInfoHeader(e.Info, e.Link)
		if err == nil && runtime.GOOS == "linux" && max(header.Uid, header.Gid) > math.MaxUint16 {
			return filepath.Join(t.data.Root, e.Name)
		}
	}
	return ""
}

// writeArchive writes the tree as a tar archive with one top-level directory. The archive gets its end only if nothing has
// changed since the scan, because the files of a running database would not fit together.
func (t *localTree) writeArchive(to io.Writer, top string) error {
	archive := tar.NewWriter(to)
	if t.isSingleFile() {
		if err := archive.WriteHeader(&tar.Header{Name: top, Typeflag: tar.TypeDir, Mode: 0o755}); err != nil {
			return err
		}
		top = path.Join(top, workload.SingleFile)
	}

	for _, e := range t.entries {
		header, err := t.headerOf(e, top)
		if err != nil {
			return fmt.Errorf("archive %q: %w", e.Name, err)
		}

		if err := archive.WriteHeader(header); err != nil {
			return fmt.Errorf("send %q: %w", e.Name, err)
		}
		if header.Typeflag != tar.TypeReg {
			continue
		}
		if err := t.copyFile(archive, e, header.Size); err != nil {
			return err
		}
	}

	isSame := func(a, b filetree.Entry) bool {
		isUnmodified := a.Info.Size() == b.Info.Size() && a.Info.ModTime().Equal(b.Info.ModTime())
		return a.Name == b.Name && a.Link == b.Link && isUnmodified
	}
	if now, err := t.data.List(); err != nil || !slices.EqualFunc(now, t.entries, isSame) {
		return filetree.ErrChanged
	}

	return archive.Close()
}

// headerOf describes an entry in the archive's directory top. volumed reports the attributes that a volume cannot have.
func (t *localTree) headerOf(e filetree.Entry, top string) (*tar.Header, error) {
	header, err := tar.FileInfoHeader(e.Info, filepath.ToSlash(e.Link))
	if err != nil {
		return nil, err
	}

	header.Name = path.Join(top, e.Name)
	header.Format = tar.FormatPAX // keeps fractions of a second

	// On Linux, Docker shows a container the files' own owners. Elsewhere it lets every user of the container use them.
	if runtime.GOOS != "linux" {
		header.Uid = 0
		header.Gid = 0
		header.Mode |= 0o666 | (header.Mode&0o100)>>3 | (header.Mode&0o100)>>6
	}

	if e.SameAs != "" {
		header.Typeflag = tar.TypeLink
		header.Linkname = path.Join(top, e.SameAs)
		header.Size = 0
		return header, nil
	}

	attributes, err := t.data.Attributes(e)
	if err != nil {
		return nil, err
	}

	header.PAXRecords = map[string]string{}
	for name, value := range attributes {
		header.PAXRecords[volumepb.XattrKey(name)] = value
	}
	return header, nil
}
