package archive

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/passes"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
)

func entry(path string, mode uint32, link string, size int64) passes.Record {
	record, _ := passes.FileRecord(&volumepb.Entry{Path: []byte(path), Mode: mode, Link: []byte(link)}, size, passes.Version{1})
	return record
}

func directory(path string) passes.Record        { return entry(path, unix.S_IFDIR|0o755, "", 0) }
func file(path string, size int64) passes.Record { return entry(path, unix.S_IFREG|0o644, "", size) }
func hardLink(path, to string) passes.Record     { return entry(path, unix.S_IFREG, to, 0) }
func symlink(path, to string) passes.Record      { return entry(path, unix.S_IFLNK, to, 0) }
func deletion(path string) passes.Record {
	return passes.Record{Kind: passes.Delete, Data: []byte(path)}
}

func block(offset int64, data string) passes.Record {
	return passes.Record{Kind: passes.Block, Number: offset, Data: []byte(data)}
}

func changesOf(records ...passes.Record) (changes []byte) {
	for _, r := range append(records, passes.Record{Kind: passes.End}) {
		changes = r.Append(changes)
	}
	return changes
}

// pass sends some changes for the volume "data".
func pass(t testing.TB, root string, isEarly bool, changes []byte) (*Fill, error) {
	ours, theirs := net.Pipe()
	defer theirs.Close()

	go io.Copy(io.Discard, ours)
	go func() {
		conn := volumepb.NewConn(ours)
		_, _ = conn.Write(changes) // ReceivePass's result explains any failure
		_ = conn.Send(&volumepb.Reply{Done: true})
	}()
	return ReceivePass(t.Context(), volumepb.NewConn(theirs), &volumepb.Request{Volume: "data", Early: isEarly}, root, 0)
}

// newGroup returns the root of a group with the volume "other", to which the stage of "data" has a link. check fails the test if
// anything has changed outside that stage.
func newGroup(t testing.TB) (root string, check func()) {
	root = t.TempDir()
	t.Cleanup(func() { disk.RemoveTemporary(root + "/.cache.data") })

	_, err := pass(t, root, true, changesOf(directory("data"), file("data/file", 3), block(0, "old"), symlink("data/link", "../../../other"),
		symlink("data/secret", "../../../other/secret")))
	if err := errors.Join(err, os.Mkdir(root+"/other", 0o700), os.WriteFile(root+"/other/secret", []byte("hunter2"), 0o600)); err != nil {
		t.Fatal(err)
	}

	return root, func() {
		t.Helper()
		var stat unix.Stat_t
		content, _ := os.ReadFile(root + "/other/secret")
		if unix.Lstat(root+"/other/secret", &stat) != nil || string(content) != "hunter2" || stat.Nlink != 1 || stat.Mode&0o777 != 0o600 {
			t.Errorf("the other volume's file has %q, %d names and the mode %o", content, stat.Nlink, stat.Mode)
		}

		beside, _ := filepath.Glob(root + "/*")
		inside, _ := filepath.Glob(root + "/other/*")
		staged, _ := filepath.Glob(root + "/.cache.data/tree/*")
		if len(beside) > 2 || len(inside) != 1 || len(staged) > 1 {
			t.Errorf("the group has %q, %q and %q", beside, inside, staged)
		}
	}
}

var hostileChanges = map[string][]passes.Record{
	"a path through a link":      {file("data/link/secret", 1), block(0, "x")},
	"a path upwards":             {file("data/../../../other/secret", 0)},
	"another volume":             {directory("other")},
	"a hard link through a link": {hardLink("data/z", "data/link/secret")},
	"a hard link to a link":      {hardLink("data/z", "data/secret")},
	"a link at the top":          {symlink("data", "../../other")},
	"no volume":                  {deletion("data")},
	"a device":                   {entry("data/z", unix.S_IFCHR|0o666, "", 0)},
	"the wrong order":            {file("data/z", 0), file("data/y", 0)},
	"a block of a link":          {symlink("data/secret", "../../../other/secret"), block(0, "x")},
	"a block beyond the size":    {file("data/z", 1), block(passes.BlockSize, "x")},
	"a short block":              {file("data/z", 2), block(0, "x")},
}

func TestPassRefusesHostileChanges(t *testing.T) {
	for name, records := range hostileChanges {
		root, check := newGroup(t)
		if _, err := pass(t, root, false, changesOf(records...)); err == nil {
			t.Errorf("%s is accepted", name)
		}
		check()
	}
}

// A synchronous volume's file system may come from another host, which could have put anything into a stage.
func TestPassFollowsNoLinkInItsStage(t *testing.T) {
	for name, target := range map[string]string{
		"": "other", "/tree": "other", "/tree/data": "other", "/tree/data/file": "other/secret", "/index": "other/secret", "/index.new": "other/secret",
	} {
		root, check := newGroup(t)
		planted := root + "/.cache.data" + name
		if err := errors.Join(os.RemoveAll(planted), os.Symlink(root+"/"+target, planted)); err != nil {
			t.Fatal(err)
		}

		// The first attempt may fail, if the index does not fit the tree.
		changes := changesOf(directory("data"), file("data/file", 3), block(0, "new"), deletion("data/secret"))
		_, _ = pass(t, root, true, changes)
		if _, err := pass(t, root, true, changes); err != nil {
			t.Errorf("with a link at %q: %v", name, err)
		}
		check()
	}
}

// Whatever the sender does, it changes only its stage, and a later pass can still fill the volume.
func FuzzReceivePass(f *testing.F) {
	f.Add(changesOf(directory("data"), file("data/file", 1), block(0, "x"), deletion("data/link"), hardLink("data/z", "data/file")))
	f.Add(changesOf(hostileChanges["a hard link through a link"]...))
	f.Fuzz(func(t *testing.T, changes []byte) {
		root, check := newGroup(t)
		_, _ = pass(t, root, true, changes)
		check()

		fill, err := pass(t, root, false, changesOf(directory("data"), file("data/file", 3), block(0, "new")))
		if err == nil {
			err = fill.Install()
		}
		if content, _ := os.ReadFile(root + "/data/file"); !bytes.Equal(content, []byte("new")) {
			t.Errorf("the file has %.20q: %v", content, err)
		}
	})
}

func TestPassReportsItsSizeAndWhatItDrops(t *testing.T) {
	root := t.TempDir()
	if _, err := pass(t, root, true, changesOf(directory("data"), entry("data/su", unix.S_IFREG|0o4755, "", 1), block(0, "x"))); err != nil {
		t.Fatal(err)
	}
	if reply, _ := ListVolumes(root); reply.Cached["data"] != 8192 {
		t.Errorf("the stage has %d bytes", reply.Cached["data"])
	}

	fill, err := pass(t, root, false, changesOf())
	if err != nil || fill.Install() != nil || fill.dropped.last != "data/su" {
		t.Fatalf("got %+v, %v", fill, err)
	}
	if info, err := os.Stat(root + "/data/su"); err != nil || info.Mode() != 0o755 {
		t.Errorf("got %v, %v", info, err)
	}
}

// Another fill, or an instance's first start, may create the volume during a pass.
func TestFillNeverReplacesAVolume(t *testing.T) {
	root := t.TempDir()
	fill, err := pass(t, root, false, changesOf(directory("data")))

	// A plain rename would replace an empty directory, which a container may have mounted.
	if err := errors.Join(err, os.Mkdir(root+"/data", 0o700)); err != nil {
		t.Fatal(err)
	}
	if err := fill.Install(); !errors.Is(err, fs.ErrExist) {
		t.Errorf("got %v, want an error that the volume exists", err)
	}

	for _, name := range []string{"data", "../other", ""} {
		if _, err := ReceivePass(t.Context(), nil, &volumepb.Request{Volume: name}, root, 0); err == nil {
			t.Errorf("a fill of %q is accepted", name)
		}
	}
}
