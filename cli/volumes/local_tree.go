package volumes

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"colloid.net/cli/filetree"
)

var errNoTree = errors.New("it is neither a directory nor a regular file")

// localTree is the result of one walk of a local directory.
type localTree struct {
	data        *filetree.Data // nil if the directory does not exist
	size        treeSize
	content     uint64 // the bytes in its files
	fingerprint []byte

	// The first file of which a copy would change something, or "". Rootless Docker leaves large IDs.
	withLargeID, withSetID string
}

// scanTree is like scanData for a directory of a project, which need not exist.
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

// scanData is like measureData, but also checks that every file can be read, and computes the fingerprint.
func scanData(data *filetree.Data) (*localTree, error) {
	f := newFingerprinter(data, 0)
	f.opensAll = true
	t, err := walkData(data, f.add)
	if err != nil {
		return nil, err
	}

	t.fingerprint = f.sum()
	return t, nil
}

// measureData walks a directory that may be in use.
func measureData(data *filetree.Data) (*localTree, error) {
	return walkData(data, func(filetree.Entry) error { return nil })
}

func walkData(data *filetree.Data, visit func(filetree.Entry) error) (*localTree, error) {
	if data.Info().Mode().Type()&^fs.ModeDir != 0 {
		return nil, errNoTree
	}

	t := &localTree{data: data}
	err := data.WalkLive(func(e filetree.Entry) error {
		if err := data.RefuseKey(e); err != nil {
			return err
		}

		t.add(e)
		return visit(e)
	})

	if !data.HasVersions() {
		t.size.changing = t.size.bytes
	}
	return t, err
}

func (t *localTree) add(e filetree.Entry) {
	var bytes uint64
	if e.Info.IsDir() {
		bytes = blockSize
	} else if e.HasContent() {
		bytes = uint64(filetree.DataSize(e.Info)+blockSize-1) / blockSize * blockSize
		t.content += uint64(e.Info.Size())
	}

	t.size.bytes += bytes
	if time.Since(filetree.ChangeTime(e.Info)) < changingAge {
		t.size.changing += bytes
	}
	if e.Name != "." || !e.Info.IsDir() {
		t.size.files++
	}

	if t.withLargeID == "" && runtime.GOOS == "linux" && filetree.Owner(e.Info) == "" {
		t.withLargeID = filepath.Join(t.data.Root, e.Name)
	}
	if t.withSetID == "" && e.Info.Mode().IsRegular() && e.Info.Mode()&(fs.ModeSetuid|fs.ModeSetgid) != 0 {
		t.withSetID = filepath.Join(t.data.Root, e.Name)
	}
}

// review warns of the changes that a copy of the tree would make, and returns its size.
func (t *localTree) review(say func(format string, arguments ...any)) treeSize {
	if t.withLargeID != "" {
		say("warning: containers have only the user and group IDs 0 to 65535, so larger IDs, such as those of %s, are reduced modulo 65536",
			t.withLargeID)
	}
	if t.withSetID != "" {
		say("warning: the copy drops the setuid and setgid bits of programs, such as %s", t.withSetID)
	}
	return t.size
}

const (
	// hashedSizeMax is the size up to which a file's content is part of a fingerprint, so that a fresh checkout has the same
	// one. For a larger file, the modification time stands in.
	hashedSizeMax = 1 << 20
	// hashedTotalMax limits the content in a fingerprint. A tree with more in such files is no checkout, and none of its content counts.
	hashedTotalMax = 64 << 20
)

// fingerprinter computes the fingerprint of a walk. Volumes store fingerprints, so the result must never change.
//
// Only the end of a walk shows whether content counts, so it computes both results for as long as it may.
type fingerprinter struct {
	data             *filetree.Data
	opensAll         bool
	hashable         int64
	byContent, byAge hash.Hash
	buffer           []byte
}

// newFingerprinter takes the hashable bytes of an earlier walk, or 0.
func newFingerprinter(data *filetree.Data, hashable int64) *fingerprinter {
	f := &fingerprinter{data: data, byContent: sha256.New(), byAge: sha256.New(), buffer: make([]byte, 64<<10)}
	if hashable > hashedTotalMax {
		f.hashable = hashable
	}
	return f
}

// hashableBytes returns an entry's share of hashedTotalMax.
func hashableBytes(e filetree.Entry) int64 {
	if !e.HasContent() || e.Info.Size() > hashedSizeMax {
		return 0
	}
	return e.Info.Size()
}

func (f *fingerprinter) add(e filetree.Entry) error {
	f.hashable += hashableBytes(e)
	header := fmt.Appendf(nil, "%q %v %q\n", e.Name, e.Info.Mode().Type(), e.Link)
	if !e.Info.Mode().IsRegular() {
		f.byContent.Write(header)
		f.byAge.Write(header)
		return nil
	}

	size := e.Info.Size()
	header = fmt.Appendln(header, size)
	withTime := fmt.Appendln(slices.Clip(header), e.Info.ModTime().Unix())
	f.byAge.Write(withTime)
	if size > hashedSizeMax || f.hashable > hashedTotalMax {
		header, size = withTime, 0
	}

	f.byContent.Write(header)
	if size == 0 && !f.opensAll {
		return nil
	}

	file, err := f.data.Open(e)
	if err != nil {
		return err
	}
	defer file.Close()

	_, err = io.CopyBuffer(f.byContent, io.LimitReader(file, size), f.buffer)
	return err
}

func (f *fingerprinter) sum() []byte {
	if f.hashable > hashedTotalMax {
		return f.byAge.Sum(nil)
	}
	return f.byContent.Sum(nil)
}
