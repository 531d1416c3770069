package volumes

import (
	"archive/tar"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"

	"colloid.net/cli/filetree"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
)

// hashedSizeMax is the size up to which a file's content is part of a fingerprint, so that a fresh checkout has the same
// one. For a larger file, the modification time stands in.
const hashedSizeMax = 1 << 20

// hashedTotalMax limits the content in a fingerprint. A tree with more in such files is no checkout, and none of its content counts.
const hashedTotalMax = 64 << 20

// localTree is a listing of a local directory.
type localTree struct {
	data        *filetree.Data
	entries     []filetree.Entry // the root first; none if the directory does not exist
	bytes       uint64
	fingerprint []byte
	buffer      []byte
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

// listData is like scanData, but opens no file and computes no fingerprint.
func listData(data *filetree.Data) (t *localTree, err error) {
	t = &localTree{data: data}
	t.entries, err = t.data.ListLive()
	if err != nil {
		return nil, err
	}
	if len(t.entries) == 0 || t.entries[0].Info.Mode().Type()&^fs.ModeDir != 0 {
		return nil, errors.New("it is neither a directory nor a regular file")
	}

	for _, e := range t.entries {
		if e.HasContent() {
			t.bytes += uint64(e.Info.Size())
		}
	}
	return t, nil
}

// scanData accepts a directory that is in use. writeArchive notices the changes.
func scanData(data *filetree.Data) (*localTree, error) {
	t, err := listData(data)
	if err != nil {
		return nil, err
	}

	var hashable int64
	for _, e := range t.entries {
		if e.HasContent() && e.Info.Size() <= hashedSizeMax {
			hashable += e.Info.Size()
		}
	}

	hash := sha256.New()
	for _, e := range t.entries {
		fmt.Fprintf(hash, "%q %v %q\n", e.Name, e.Info.Mode().Type(), e.Link)
		if !e.Info.Mode().IsRegular() {
			continue
		}

		size := e.Info.Size()
		fmt.Fprintln(hash, size)
		if size > hashedSizeMax || hashable > hashedTotalMax {
			fmt.Fprintln(hash, e.Info.ModTime().Unix())
			size = 0
		}
		if err := t.copyFile(hash, e, size); err != nil && !filetree.IsGone(err) {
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

	_, err = t.copyN(to, file, size)
	return err
}

// copyN is like io.CopyN, but allocates no buffer for each file, and returns filetree.ErrChanged for one that is too short.
func (t *localTree) copyN(to io.Writer, from io.Reader, size int64) (int64, error) {
	if t.buffer == nil {
		t.buffer = make([]byte, sendBufferSize)
	}

	copied, err := io.CopyBuffer(to, io.LimitReader(from, size), t.buffer)
	if err == nil && copied < size {
		return copied, filetree.ErrChanged
	}
	return copied, err
}

// sparseWarningSize is the size of a file's holes from which reading them takes seconds.
const sparseWarningSize = 1 << 30

// warnings returns what a copy of the tree would change, or what would delay it. Each names the first such file.
func (t *localTree) warnings() (lines []string) {
	warn := func(format string, matches func(filetree.Entry) bool) {
		if at := slices.IndexFunc(t.entries, matches); at >= 0 {
			lines = append(lines, fmt.Sprintf("warning: "+format, filepath.Join(t.data.Root, t.entries[at].Name)))
		}
	}

	// Rootless Docker leaves such owners.
	warn("containers have only the user and group IDs 0 to 65535, so larger IDs, such as those of %s, are reduced modulo 65536",
		func(e filetree.Entry) bool { return runtime.GOOS == "linux" && filetree.Owner(e.Info) == "" })
	warn("the copy drops the setuid and setgid bits of programs, such as %s", func(e filetree.Entry) bool {
		return e.Info.Mode().IsRegular() && e.Info.Mode()&(fs.ModeSetuid|fs.ModeSetgid) != 0
	})
	warn("sparse files, such as %s, take as long to copy as full ones", func(e filetree.Entry) bool {
		return e.HasContent() && e.Info.Size()-filetree.DataSize(e.Info) > sparseWarningSize
	})
	return lines
}

// writeArchive writes the tree as a tar archive with one top-level directory. The archive gets its end only if nothing has
// changed since the scan, because the files of a running database would not fit together.
func (p *pass) writeArchive(to io.Writer, top string) error {
	p.total.Store(p.bytes - p.reused())

	archive := tar.NewWriter(to)
	if p.isSingleFile() {
		if err := archive.WriteHeader(&tar.Header{Name: top, Typeflag: tar.TypeDir, Mode: 0o755}); err != nil {
			return err
		}
		top = path.Join(top, workload.SingleFile)
	}

	for i := range p.entries {
		err := p.writeEntry(archive, top, i)
		if filetree.IsGone(err) {
			return filetree.ErrChanged
		}
		if err != nil {
			return err
		}
	}

	// A program can set the modification time back, but not the change time.
	isSame := func(a, b filetree.Entry) bool {
		isUnmodified := a.Info.Size() == b.Info.Size() && a.Info.ModTime().Equal(b.Info.ModTime())
		isUnchanged := !a.HasContent() || filetree.ChangeTime(a.Info).Equal(filetree.ChangeTime(b.Info))
		isSameEntry := a.Name == b.Name && a.Link == b.Link
		return isSameEntry && isUnmodified && isUnchanged
	}
	if now, err := p.data.List(); err != nil || !slices.EqualFunc(now, p.entries, isSame) {
		return filetree.ErrChanged
	}

	return archive.Close()
}

func (p *pass) writeEntry(archive *tar.Writer, top string, entry int) error {
	e := p.entries[entry]
	header, err := p.headerOf(e, top)
	if err != nil {
		return fmt.Errorf("archive %q: %w", e.Name, err)
	}

	if key, ok := p.keyOf(entry); ok {
		header.PAXRecords[volumepb.RecordCacheKey] = key.String()
		if p.cached[key] {
			header.PAXRecords[volumepb.RecordCachedSize] = strconv.FormatInt(header.Size, 10)
			header.Size = 0
		}
	}

	if err := archive.WriteHeader(header); err != nil {
		return fmt.Errorf("send %q: %w", e.Name, err)
	}
	if header.Typeflag != tar.TypeReg || header.Size == 0 {
		return nil
	}
	return p.copyFile(io.MultiWriter(archive, &p.sent), e, header.Size)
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
