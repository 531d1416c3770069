package filesnapshot

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protodelim"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
)

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func random(seed byte, size int) []byte {
	data := make([]byte, size)
	rand.NewChaCha8([32]byte{seed}).Read(data)
	return data
}

type fixture struct {
	*Scanner
	t      testing.TB
	dir    string
	writer sync.Mutex // held by the simulated workload for each system call
	read   int
	method string
}

func newFixture(t testing.TB, dir string) *fixture {
	store, err := cas.Open(dir + "/chunks")
	must(t, err, MakeRoot(dir+"/live"), os.Mkdir(dir+"/live/data", 0o755))
	t.Cleanup(func() { disk.RemoveAll(dir) })
	f := &fixture{Scanner: NewScanner(store, dir+"/live", dir+"/scratch"), t: t, dir: dir}
	f.Progress = func(n int) { f.read += n }
	return f
}

func (f *fixture) file(name string) string { return f.root + "/data/" + name }

func (f *fixture) freeze(ctx context.Context) (context.Context, func() error, error) {
	f.writer.Lock()
	return ctx, func() error { f.writer.Unlock(); return nil }, nil
}

func (f *fixture) snapshot() *Snapshot {
	f.t.Helper()
	f.read = 0
	c, err := f.Take(f.t.Context(), f.freeze)
	must(f.t, err)
	f.method = c.Method
	return &Snapshot{Header: &volumepb.Header{Manifest: c.Manifest}}
}

func (f *fixture) unpack(s *Snapshot, old *Unpacked) *Unpacked {
	f.t.Helper()
	f.read = 0
	u, err := s.Unpack(f.t.Context(), f.store, fmt.Sprint(f.dir, "/", rand.Uint64()), old, f.Progress)
	must(f.t, err)
	return u
}

func (f *fixture) contents(s *Snapshot) map[string]string {
	files := map[string]string{}
	must(f.t, s.Walk(f.store, func(e *volumepb.Entry) error {
		data, err := io.ReadAll(&extentReader{store: f.store, extents: e.Extents})
		files[strings.TrimPrefix(string(e.Path), "data/")] = string(data)
		return err
	}))
	return files
}

// workload calls step until the test ends.
func (f *fixture) workload(step func(n int)) {
	var done sync.WaitGroup
	done.Go(func() {
		for n := 0; f.t.Context().Err() == nil; n++ {
			f.writer.Lock()
			step(n)
			f.writer.Unlock()
			time.Sleep(20 * time.Microsecond)
		}
	})
	f.t.Cleanup(done.Wait)
}

func settle() { time.Sleep(1200 * time.Millisecond) }

// listing describes everything about a tree that a restore must keep.
func listing(t testing.TB, root string) string {
	var text strings.Builder
	must(t, filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
		if err != nil || path == root {
			return err
		}

		stat := info.Sys().(*syscall.Stat_t)
		link, _ := os.Readlink(path)
		xattr := make([]byte, 8)
		unix.Lgetxattr(path, "user.note", xattr)
		uid, gid := fence.InnerID(stat.Uid), fence.InnerID(stat.Gid)
		fmt.Fprintf(&text, "\n%q %v %d:%d %v %q %q", path[len(root):], info.Mode(), uid, gid, stat.Mtim, link, xattr)
		if info.Mode().IsRegular() {
			data, _ := os.ReadFile(path)
			fmt.Fprint(&text, cas.Sum(data), stat.Nlink, " sparse=", stat.Blocks*512 < stat.Size/2-1<<20)
		}

		return nil
	}))

	return text.String()
}

func sameTree(t testing.TB, got, want string) {
	t.Helper()
	if got, want := listing(t, got), listing(t, want); got != want {
		t.Fatalf("got %s\nwant %s", got, want)
	}
}

// Covers: F96.
func testRoundTrip(t *testing.T, f *fixture) {
	big, err := os.Create(f.file("big"))
	must(t, err)
	defer big.Close()

	_, err = big.WriteAt(random(1, 3<<20), 4<<20)
	must(t, err, big.Truncate(16<<20), os.MkdirAll(f.file("a/b"), 0o750), os.WriteFile(f.file("a/b/\xff\n"), []byte("x"), 0o640),
		os.WriteFile(f.file("empty"), nil, 0o400), os.Link(f.file("a/b/\xff\n"), f.file("hard")),
		os.Symlink("/etc/passwd", f.file("link")), unix.Mkfifo(f.file("fifo"), 0o620),
		unix.Chmod(f.file("a"), 0o3775), os.Chmod(f.file("a/b"), 0o500))
	if err := unix.Setxattr(f.file("hard"), "user.note", []byte("kept"), 0); err != unix.ENOTSUP {
		must(t, err)
	}
	if testenv.Has(testenv.OtherUsers) {
		must(t, os.Lchown(f.file("link"), 7, 8), os.Chown(f.file("a"), 999, 998))
	}

	s := f.snapshot()
	first := f.unpack(s, nil)
	sameTree(t, first.Path, f.root)

	var archive bytes.Buffer
	must(t, s.Export(f.store, &archive))
	if Import(bytes.NewReader(archive.Bytes()[:archive.Len()-1024]), f.dir+"/cut", 0, func(string) {}) == nil {
		t.Error("imported an archive without its end")
	}

	must(t, Import(&archive, f.dir+"/imported", 0, func(string) {}))
	sameTree(t, f.dir+"/imported", f.root)

	_, err = big.WriteAt([]byte("changed"), 5<<20)
	must(t, err, big.Truncate(12<<20), os.Remove(f.file("hard")), os.Mkdir(f.file("hard"), 0o700),
		unix.Fallocate(fd(big), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 6<<20, 64<<10))
	sameTree(t, f.unpack(f.snapshot(), first).Path, f.root)
	if f.read > 1<<20 {
		t.Errorf("the incremental restore wrote %d bytes", f.read)
	}
}

// Covers: F89.
func testMmap(t *testing.T, f *fixture) {
	file, err := os.Create(f.file("mapped"))
	must(t, err, file.Truncate(4096))
	defer file.Close()

	page, err := unix.Mmap(fd(file), 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, err)
	defer unix.Munmap(page)

	for _, value := range []byte("abc") {
		if page[0] = value; value == 'a' {
			settle()
		}
		if got := f.contents(f.snapshot())["mapped"][0]; got != value {
			t.Fatalf("the snapshot has %q, want %q", got, value)
		}
	}
}

// Covers: F89.
func testConsistency(t *testing.T, f *fixture) {
	must(t, os.WriteFile(f.file("m"), random(2, 256<<10), 0o600))
	write := func(n int) {
		for _, name := range []string{"first", "second"} {
			os.WriteFile(f.file(name), fmt.Appendf(nil, "%9d", n), 0o600)
		}
	}

	write(0)
	f.workload(write)
	for range 25 {
		if files := f.contents(f.snapshot()); files["first"] != files["second"] || files["first"] == "" {
			t.Fatalf("inconsistent snapshot: %q and %q", files["first"], files["second"])
		}
	}
}

var scenarios = map[string]func(*testing.T, *fixture){
	"RoundTrip": testRoundTrip, "Mmap": testMmap, "Consistency": testConsistency,
}

func TestSnapshots(t *testing.T) {
	t.Parallel()
	for name, scenario := range scenarios {
		t.Run(name, func(t *testing.T) { t.Parallel(); scenario(t, newFixture(t, t.TempDir())) })
	}
}

func TestFileSystems(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Mounts)

	for system, method := range map[string]string{"btrfs": "subvolume", "xfs": "reflink", "tmpfs": "copy"} {
		t.Run(system, func(t *testing.T) {
			t.Parallel()
			dir, script := t.TempDir(), `truncate -s 400M "$0.img" && mkfs.$1 -q "$0.img" && mount -o loop "$0.img" "$0"`
			if system == "tmpfs" {
				script = `mount -t tmpfs none "$0"`
			}
			if output, err := exec.Command("sh", "-c", script, dir, system).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, output)
			}
			defer unix.Unmount(dir, unix.MNT_DETACH)

			for name, scenario := range scenarios {
				t.Run(name, func(t *testing.T) {
					f := newFixture(t, dir+"/"+name)
					if scenario(t, f); f.method != method && name == "Consistency" {
						t.Errorf("used %s, want %s", f.method, method)
					}
				})
			}
		})
	}
}

func TestUnchangedTreeIsNotFrozen(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := newFixture(t, t.TempDir())
	must(t, os.WriteFile(f.file("a"), random(3, 1<<20), 0o600))
	settle()
	f.snapshot()
	_, err := f.Take(t.Context(), func(context.Context) (context.Context, func() error, error) { return nil, nil, ErrSlow })
	must(t, os.WriteFile(f.file("b"), []byte("new"), 0o600))
	if f.contents(f.snapshot())["b"] != "new" || tracksMmap(fileSystem(f.root)) && (err != nil || f.read > 1000) {
		t.Errorf("error %v; read %d bytes for a small change", err, f.read)
	}
}

func TestExpiredFreezeGivesNoSnapshot(t *testing.T) {
	f := newFixture(t, t.TempDir())
	_, err := f.Take(t.Context(), func(ctx context.Context) (context.Context, func() error, error) {
		return ctx, func() error { return context.DeadlineExceeded }, nil
	})
	if !errors.Is(err, ErrSlow) {
		t.Fatal(err)
	}
}

// Other cut points would make every replica transfer all its data again after an upgrade.
func TestCutPoints(t *testing.T) {
	f := newFixture(t, t.TempDir())
	must(t, os.WriteFile(f.file("a"), random(4, 400<<10), 0o600))
	var lengths []int64

	must(t, f.snapshot().Walk(f.store, func(e *volumepb.Entry) error {
		for x := range Extents(e.Extents).all {
			lengths = append(lengths, x.length)
		}
		return nil
	}))
	if got, want := fmt.Sprint(lengths), "[68701 69185 92502 78578 83780 16854]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func (f *fixture) canary() string {
	outside := f.dir + "/outside"
	must(f.t, os.Mkdir(outside, 0o700), os.WriteFile(outside+"/file", []byte("secret"), 0o600))
	return outside
}

// Covers: F97.
func TestSymlinkRace(t *testing.T) {
	t.Parallel()
	f := newFixture(t, t.TempDir())
	f.canary()
	const outside = "../../outside"
	must(t, os.Mkdir(f.file("d"), 0o700), os.WriteFile(f.file("f"), []byte("public"), 0o600),
		os.Symlink(outside, f.file("d2")), os.Symlink(outside+"/file", f.file("f2")))

	for _, name := range []string{"d", "f"} {
		// The workload swaps in the symlink between the scanner's stat and its open.
		p := &pass{Scanner: f.Scanner, Time: time.Now(), copying: true}
		f.buffer = make([]byte, 64<<10)
		must(t, os.RemoveAll(f.scratch), os.Mkdir(f.scratch, 0o700))

		err := p.walkRoot(t.Context(), f.root, func(ctx context.Context, parent *os.File, path string, stat *unix.Stat_t) error {
			if path == "data/"+name {
				must(t, unix.Renameat2(unix.AT_FDCWD, f.file(name), unix.AT_FDCWD, f.file(name+"2"), unix.RENAME_EXCHANGE))
			}
			return p.record(ctx, parent, path, stat)
		})
		if err == nil || strings.Contains(listing(t, f.scratch), cas.Sum([]byte("secret")).String()) {
			t.Errorf("followed the symlink %s: %v", name, err)
		}
	}
}

func manifestOf(entries ...*volumepb.Entry) []byte {
	var raw bytes.Buffer
	for _, e := range entries {
		protodelim.MarshalTo(&raw, e)
	}
	return raw.Bytes()
}

func entry(path string, mode uint32, link string) *volumepb.Entry {
	return &volumepb.Entry{Path: []byte(path), Mode: mode | 0o6777, Link: []byte(link), Uid: 5,
		Xattrs: []*volumepb.Xattr{{Name: []byte("trusted.x"), Value: []byte("x")}}}
}

var hostile = [][]*volumepb.Entry{
	{entry("../outside/new", unix.S_IFREG, "")},
	{entry("data/../../outside/new", unix.S_IFREG, "")},
	{entry("/outside/new", unix.S_IFREG, "")},
	{entry("data", unix.S_IFLNK, "../outside")},
	{entry("data/l", unix.S_IFLNK, "../../outside"), entry("data/l/new", unix.S_IFREG, "")},
	{entry("data/l", unix.S_IFLNK, "../../outside"), entry("data/l", unix.S_IFDIR, "")},
	{entry("data/l", unix.S_IFLNK, "../../outside/file"), entry("data/l", unix.S_IFREG, "")},
	{entry("data/l", unix.S_IFLNK, "../../outside"), entry("data/h", unix.S_IFREG, "data/l/file")},
	{entry("data/l", unix.S_IFLNK, "../../outside/file"), entry("data/h", unix.S_IFREG, "data/l")},
	{entry("data/h", unix.S_IFREG, "../outside/file")},
	{entry("data/device", unix.S_IFCHR, "")},
	{entry("data/setuid", unix.S_IFREG, "")},
}

// confined checks that extract, whether it succeeds or not, has no effect outside its target and creates nothing
// privileged.
func confined(t *testing.T, extract func(f *fixture, target string)) {
	f := newFixture(t, t.TempDir())
	outside, target := f.canary(), f.dir+"/target"
	before := listing(t, outside)
	extract(f, target)
	if info, _ := os.Stat(outside); listing(t, outside) != before || info.Mode().Perm() != 0o700 {
		t.Fatalf("changed outside the volume: %s", listing(t, outside))
	}

	filepath.Walk(target, func(path string, info fs.FileInfo, err error) error {
		_, absent := unix.Lgetxattr(path, "trusted.x", nil)
		if err == nil && (absent == nil || !info.IsDir() &&
			(filepath.Dir(path) == target || info.Mode()&(fs.ModeSetuid|fs.ModeSetgid|fs.ModeDevice) != 0)) {
			t.Errorf("created %s with mode %v", path, info.Mode())
		}
		return nil
	})
}

// Covers: F97.
func FuzzManifest(f *testing.F) {
	for _, entries := range hostile {
		f.Add(manifestOf(entries...))
	}

	f.Fuzz(func(t *testing.T, raw []byte) {
		if s, err := ParseHeader(raw); err == nil {
			s.Summary()
		}

		confined(t, func(f *fixture, target string) {
			h, _ := f.store.Put(raw)
			must(t, f.store.Flush())
			s := &Snapshot{Header: &volumepb.Header{Manifest: Extents{}.add(int64(len(raw)), h)}}
			s.Unpack(t.Context(), f.store, target, nil, f.Progress)
		})
	})
}

func FuzzImport(f *testing.F) {
	types := map[uint32]byte{unix.S_IFREG: tar.TypeReg, unix.S_IFDIR: tar.TypeDir, unix.S_IFLNK: tar.TypeSymlink,
		unix.S_IFCHR: tar.TypeChar}
	for _, entries := range hostile {
		var raw bytes.Buffer
		w := tar.NewWriter(&raw)
		for _, e := range entries {
			h := &tar.Header{Name: string(e.Path), Linkname: string(e.Link), Mode: 0o6777, Typeflag: types[kind(e)]}
			if hardLink(e) {
				h.Typeflag = tar.TypeLink
			}
			must(f, w.WriteHeader(h))
		}

		must(f, w.Close())
		f.Add(raw.Bytes())
	}

	f.Fuzz(func(t *testing.T, raw []byte) {
		confined(t, func(_ *fixture, target string) { Import(bytes.NewReader(raw), target, -1, func(string) {}) })
	})
}

// A volume without data may be replaced, so an error must not pass for emptiness.
func TestAnUnreadableTreeCountsAsHavingData(t *testing.T) {
	path := filepath.Join(t.TempDir(), "live")
	if HasData(path) {
		t.Error("a missing tree has data")
	}

	if err := os.Symlink(path, path); err != nil {
		t.Fatal(err)
	}
	if !HasData(path) {
		t.Error("a tree that cannot be opened counts as empty")
	}
}
