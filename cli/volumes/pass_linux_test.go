package volumes

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/cli/filetree"
	"colloid.net/ipc/volumepb"
)

// testOwner stands in for a volume's owner. It has the content of each cached file.
type testOwner map[volumepb.CacheKey]string

// receive runs a pass, and returns the files of its archive by name, and the bytes of content that were sent.
func (o testOwner) receive(t *testing.T, p *pass, write func(*pass, io.Writer, string) error) (map[string]string, uint64) {
	t.Helper()
	for _, key := range p.offer() {
		_, p.cached[key] = o[key]
	}

	var sent bytes.Buffer
	if err := write(p, &sent, "data"); err != nil {
		t.Fatal(err)
	}

	files := map[string]string{}
	archive := tar.NewReader(&sent)
	for h, err := archive.Next(); err == nil; h, err = archive.Next() {
		content, _ := io.ReadAll(archive)
		key, hasKey := volumepb.ParseCacheKey(h.PAXRecords[volumepb.RecordCacheKey])
		if h.PAXRecords[volumepb.RecordCachedSize] != "" {
			content = []byte(o[key])
		}
		if hasKey {
			o[key] = string(content)
		}
		if h.Typeflag == tar.TypeReg {
			files[filepath.Base(h.Name)] = string(content)
		}
	}
	return files, p.sent.Load()
}

// settledPass returns a pass for which all present files are old enough.
func settledPass(t *testing.T, directory string, files map[string]string) *pass {
	t.Helper()
	defer func(d time.Duration) { settleTime = d }(settleTime)
	settleTime = 20 * time.Millisecond // two of the longest ticks of the kernel's clock

	tree := mustScan(t, directory, files)
	time.Sleep(settleTime)
	return tree.newPass()
}

func versionedDirectory(t *testing.T) string {
	directory := t.TempDir()
	if len(settledPass(t, directory, map[string]string{"same": "unchanged"}).offer()) == 0 {
		t.Skip("needs a temporary directory on ext4, XFS, Btrfs or F2FS")
	}
	return directory
}

func TestLastPassSendsExactlyTheChangedFiles(t *testing.T) {
	directory, owner := versionedDirectory(t), testOwner{}
	path := func(name string) string { return filepath.Join(directory, name) }
	mustScan(t, directory, map[string]string{"backdated": "old", "mapped": "old", "replaced": "old", "deleted": "old"})

	// A store to a dirty page leaves the file's times alone.
	file, _ := os.OpenFile(path("mapped"), os.O_RDWR, 0)
	defer file.Close()
	page, err := unix.Mmap(int(file.Fd()), 0, 3, unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(page)
	copy(page, "old")

	owner.receive(t, settledPass(t, directory, nil), (*pass).writeEarly)

	copy(page, "new")
	before, _ := os.Stat(path("backdated"))
	err = errors.Join(os.WriteFile(path("backdated"), []byte("new"), 0), os.Chtimes(path("backdated"), time.Time{}, before.ModTime()),
		os.Remove(path("deleted")), os.Remove(path("replaced")), os.WriteFile(path("replaced"), []byte("new"), 0o600))
	if err != nil {
		t.Fatal(err)
	}

	files, sent := owner.receive(t, settledPass(t, directory, nil), (*pass).writeArchive)
	want := map[string]string{"same": "unchanged", "backdated": "new", "mapped": "new", "replaced": "new"}
	if !maps.Equal(files, want) || sent != 9 {
		t.Errorf("got %v, of which %d bytes were sent; want %v and 9", files, sent, want)
	}
}

// truncatingWriter empties a file once a part of it has been sent.
type truncatingWriter struct {
	io.Writer
	path string
}

func (w truncatingWriter) Write(p []byte) (int, error) {
	if len(p) == sendBufferSize {
		_ = os.Truncate(w.path, 0)
	}
	return w.Writer.Write(p)
}

func TestEarlyPassIgnoresChanges(t *testing.T) {
	directory, owner := versionedDirectory(t), testOwner{}
	p := settledPass(t, directory, map[string]string{"deleted": "old", "rewritten": "old", "log": strings.Repeat("x", 3*sendBufferSize)})
	if err := errors.Join(os.Remove(directory+"/deleted"), os.WriteFile(directory+"/rewritten", []byte("new"), 0)); err != nil {
		t.Fatal(err)
	}

	owner.receive(t, p, func(p *pass, to io.Writer, top string) error {
		return p.writeEarly(truncatingWriter{to, directory + "/log"}, top)
	})

	files, sent := owner.receive(t, settledPass(t, directory, nil), (*pass).writeArchive)
	if want := map[string]string{"same": "unchanged", "rewritten": "new", "log": ""}; !maps.Equal(files, want) || sent != 3 {
		t.Errorf("got %.20v, of which %d bytes were sent; want %v and 3", files, sent, want)
	}
}

func TestLastPassNoticesAChangeOfAReusedFile(t *testing.T) {
	directory := versionedDirectory(t)
	p := settledPass(t, directory, nil)
	p.cached[p.offer()[0]] = true

	path := directory + "/same"
	if err := errors.Join(os.WriteFile(path, []byte("different"), 0), os.Chtimes(path, time.Time{}, p.entries[1].Info.ModTime())); err != nil {
		t.Fatal(err)
	}
	if err := p.writeArchive(io.Discard, "data"); !errors.Is(err, filetree.ErrChanged) {
		t.Errorf("got %v", err)
	}
}

func TestNothingIsCachedIfItsTimesProveNothing(t *testing.T) {
	if keys := mustScan(t, t.TempDir(), map[string]string{"young": "text"}).newPass().offer(); len(keys) > 0 {
		t.Error("a file that has just changed is cached")
	}

	var stat unix.Statfs_t
	directory, err := os.MkdirTemp("/dev/shm", "colloid-")
	defer os.RemoveAll(directory)
	if err != nil || unix.Statfs(directory, &stat) != nil || stat.Type != unix.TMPFS_MAGIC {
		return
	}
	if keys := settledPass(t, directory, map[string]string{"old": "text"}).offer(); len(keys) > 0 {
		t.Error("a file on tmpfs is cached")
	}
}
