package archive

import (
	"archive/tar"
	"bytes"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
)

// sentFile is a file in the archive of a fill. Its key is its version, repeated.
type sentFile struct {
	name, content string
	version       byte
	isReused      bool
}

func keyOf(version byte) volumepb.CacheKey {
	return volumepb.CacheKey(bytes.Repeat([]byte{version}, len(volumepb.CacheKey{})))
}

func archiveOf(files ...sentFile) []byte {
	var text bytes.Buffer
	archive := tar.NewWriter(&text)
	for _, f := range files {
		h := &tar.Header{Name: "data/" + f.name, Mode: 0o440, PAXRecords: map[string]string{volumepb.RecordCacheKey: keyOf(f.version).String()}}
		if f.isReused {
			h.PAXRecords[volumepb.RecordCachedSize] = strconv.Itoa(len(f.content))
			f.content = ""
		}

		h.Size = int64(len(f.content))
		_ = archive.WriteHeader(h)
		_, _ = archive.Write([]byte(f.content))
	}

	_ = archive.Close()
	return text.Bytes()
}

const (
	earlyPass = true
	lastPass  = false
)

// fill offers some versions, sends an archive, and returns the versions that were cached. The files arrive in root/tree.
func fill(t testing.TB, root string, isEarly bool, offer []byte, archive []byte) (cached []byte, err error) {
	t.Helper()
	if err := os.RemoveAll(root + "/tree"); err != nil {
		t.Fatal(err)
	}

	ours, theirs := net.Pipe()
	done := make(chan error)
	go func() {
		_, err := ReceiveFill(volumepb.NewConn(theirs), &volumepb.Request{Volume: "data", Early: isEarly}, root, root+"/tree", 0)
		theirs.Close()
		done <- err
	}()

	var keys []volumepb.CacheKey
	for _, version := range offer {
		keys = append(keys, keyOf(version))
	}

	// ReceiveFill's result explains any failure here.
	conn := volumepb.NewConn(ours)
	_ = conn.SendKeys(keys)
	for r := new(volumepb.Reply); !r.KeysDone && conn.Receive(r) == nil; {
		_ = r.EachKey(func(key volumepb.CacheKey) { cached = append(cached, key[0]) })
	}
	_, _ = conn.Write(archive)
	_ = conn.Send(&volumepb.Reply{Done: true})
	return cached, <-done
}

func TestInterruptedFillKeepsItsWholeFiles(t *testing.T) {
	root := t.TempDir()
	first, second := sentFile{"first", "one", 1, false}, sentFile{"second", strings.Repeat("two", 1000), 2, false}
	whole := archiveOf(first, second)
	if _, err := fill(t, root, lastPass, []byte{1, 2}, whole[:len(whole)-2000]); err == nil {
		t.Fatal("a truncated archive is accepted")
	}
	if reply, _ := ListVolumes(root); reply.Cached["data"] == 0 {
		t.Error("the cache has no size")
	}

	first.isReused = true
	cached, err := fill(t, root, lastPass, []byte{1, 2}, archiveOf(first, second))
	if err != nil || !slices.Equal(cached, []byte{1}) {
		t.Fatalf("the versions %v were cached, want only the first: %v", cached, err)
	}

	for _, f := range []sentFile{first, second} {
		path := filepath.Join(root, "tree/data", f.name)
		content, _ := os.ReadFile(path)
		if info, err := os.Stat(path); err != nil || string(content) != f.content || info.Mode() != 0o440 {
			t.Errorf("%s has %.20q, and is %v: %v", f.name, content, info, err)
		}
	}

	// The volume's workloads may change the files from now on.
	if cached, _ := fill(t, root, earlyPass, []byte{1, 2}, archiveOf()); len(cached) > 0 {
		t.Errorf("the versions %v are still cached", cached)
	}
}

func TestPassDeletesTheVersionsThatItsSourceNoLongerHas(t *testing.T) {
	root := t.TempDir()
	if _, err := fill(t, root, earlyPass, nil, archiveOf(sentFile{"a", "old", 1, false}, sentFile{"b", "same", 2, false})); err != nil {
		t.Fatal(err)
	}

	for _, offer := range [][]byte{{2, 2, 3}, {1, 2}} {
		if cached, err := fill(t, root, earlyPass, offer, archiveOf()); err != nil || !slices.Equal(cached, []byte{2}) {
			t.Errorf("of the versions %v, %v are cached: %v", offer, cached, err)
		}
	}
}

func TestFillReusesOnlyCachedFiles(t *testing.T) {
	root, outside := t.TempDir(), t.TempDir()
	cache := filepath.Join(root, cachePrefix+"data")
	_ = os.WriteFile(filepath.Join(outside, keyOf(1).String()), []byte("secret"), 0o600)
	reuse := func(problem string) {
		t.Helper()
		if _, err := fill(t, root, lastPass, []byte{1}, archiveOf(sentFile{"file", "secret", 1, true})); err == nil {
			t.Errorf("a fill succeeds although %s", problem)
		}
		_ = os.RemoveAll(cache)
	}

	reuse("the file is not cached")

	_, _ = fill(t, root, earlyPass, nil, archiveOf(sentFile{"file", "short", 1, false}))
	reuse("the cached file has another size")

	_ = os.Symlink(outside, cache)
	reuse("the cache is a symbolic link")

	_ = os.Mkdir(cache, 0o700)
	_ = os.Symlink(filepath.Join(outside, keyOf(1).String()), filepath.Join(cache, keyOf(1).String()))
	reuse("the cached file is a symbolic link")
}

// Whatever the sender does, the cache has only regular files under the names of keys.
func FuzzReceiveFill(f *testing.F) {
	f.Add(archiveOf(sentFile{"a", "one", 1, false}, sentFile{"b", "two", 2, true}))
	f.Fuzz(func(t *testing.T, archive []byte) {
		root := t.TempDir()
		defer disk.RemoveTemporary(root + "/tree")

		_, _ = fill(t, root, earlyPass, nil, archiveOf(sentFile{"b", "two", 2, false}))
		_, _ = fill(t, root, earlyPass, []byte{2}, archive)
		entries, _ := os.ReadDir(filepath.Join(root, cachePrefix+"data"))
		for _, e := range entries {
			if _, isKey := volumepb.ParseCacheKey(e.Name()); !isKey || !e.Type().IsRegular() {
				t.Errorf("the cache has %v", e)
			}
		}
	})
}
