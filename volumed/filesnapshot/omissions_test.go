package filesnapshot

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
)

// omissionsOf returns the text of an export's omissions, and fails the test after any other error.
func omissionsOf(t testing.TB, err error) string {
	t.Helper()
	if omitted, ok := errors.AsType[*Omissions](err); ok {
		return omitted.Error()
	}
	if err != nil {
		t.Fatalf("the export has failed: %.300v", err)
	}
	return ""
}

func TestArchivesKeepAnyNameAndAttribute(t *testing.T) {
	names := []string{"plain", "a=b\n\xff", "GNU.sparse.name", "back\\slash ", strings.Repeat("\xe9", unix.NAME_MAX)}
	want := map[string]string{"user.a=b": "c=d", "user.a%3Db": "\x00\n", "user.%25%": "\xff", "user. \n\xff": "1", "user.empty": ""}

	f := newFixture(t, t.TempDir())
	for i, name := range names {
		f.writeAt(name, []byte("data"), int64(i)<<20) // a file with a hole gets another kind of header
		must(t, os.Symlink(name, f.file(fmt.Sprint("soft", i))), os.Link(f.file(name), f.file(fmt.Sprint("twin", i))))
		for key, value := range want {
			if err := unix.Setxattr(f.file(name), key, []byte(value), 0); err != nil {
				t.Skip("the file system has no extended attributes:", err)
			}
		}
	}

	var stored, live bytes.Buffer
	s := f.stored()
	must(t, s.Export(f.store, &stored), ExportTree(t.Context(), f.root, &live, t.Context().Err))
	_, _, err := rebuild(t, s.Content(), f.piece(nil, s))
	must(t, err)

	for _, archive := range []*bytes.Buffer{&stored, &live} {
		tree := t.TempDir()
		must(t, Import(archive, tree, 0, func(path string) { t.Errorf("%q has lost an attribute", path) }))
		for _, name := range names {
			if got := attributesOf(t, tree+"/data/"+name); !maps.Equal(got, want) {
				t.Errorf("%q has the attributes %q, want %q", name, got, want)
			}
		}
	}
}

func attributesOf(t *testing.T, path string) map[string]string {
	file, err := os.Open(path)
	must(t, err)
	xattrs, err := readXattrs(file, make([]byte, 4096))
	must(t, err, file.Close())

	attributes := map[string]string{}
	for _, x := range xattrs {
		attributes[string(x.Name)] = string(x.Value)
	}
	return attributes
}

// extentOf stores data as one chunk.
func (f *fixture) extentOf(data []byte) Extents {
	hash, err := f.store.Put(data)
	must(f.t, err, f.store.Flush())
	return Extents{}.add(int64(len(data)), hash)
}

// snapshotOf stores a snapshot with files that the test's own file system might refuse.
func (f *fixture) snapshotOf(entries ...*volumepb.Entry) *Snapshot {
	var list bytes.Buffer
	for _, e := range entries {
		e.Mode = unix.S_IFREG | 0o644
		protodelim.MarshalTo(&list, e)
	}

	header := &volumepb.Header{Lineage: []*volumepb.Span{{Last: 1}}}
	for list.Len() > 0 {
		header.Manifest = append(header.Manifest, f.extentOf(list.Next(cas.ChunkMax))...)
	}

	raw, err := proto.Marshal(header)
	must(f.t, err)
	s, err := ParseHeader(raw)
	must(f.t, err)
	return s
}

func TestAnArchiveReportsWhatItOmitsAndABackupHasIt(t *testing.T) {
	f := newFixture(t, t.TempDir())
	content := f.extentOf([]byte("odd"))

	var xattrs []*volumepb.Xattr
	for i := range 20 { // XFS and btrfs have no limit for their sum
		xattrs = append(xattrs, &volumepb.Xattr{Name: fmt.Append(nil, "user.", i), Value: make([]byte, 64<<10)})
	}

	longPath := "data" + strings.Repeat("/"+strings.Repeat("n", unix.NAME_MAX), depthMax-1)
	for want, odd := range map[string]*volumepb.Entry{
		"extended attributes": {Path: []byte("data/odd"), Extents: content, Xattrs: xattrs},
		"sparse files":        {Path: []byte("data/odd"), Extents: bytes.Repeat(content.add(512<<20, cas.Hash{}), regionsMax+1)},
		"nested too deeply":   {Path: []byte(longPath), Extents: content},
	} {
		t.Run(want, func(t *testing.T) {
			f.t = t
			s := f.snapshotOf(odd, &volumepb.Entry{Path: []byte("data/twin"), Link: odd.Path},
				&volumepb.Entry{Path: []byte("data/usual"), Extents: f.extentOf([]byte("usual"))})

			var archive bytes.Buffer
			if got := omissionsOf(t, s.Export(f.store, &archive)); !strings.Contains(got, want) {
				t.Fatalf("the export reports %q", got)
			}

			tree := t.TempDir()
			must(t, Import(&archive, tree, 0, nil))
			if got, err := os.ReadFile(tree + "/data/usual"); string(got) != "usual" {
				t.Errorf("the next file has %q, %v", got, err)
			}

			_, _, err := rebuild(t, s.Content(), f.piece(nil, s))
			must(t, err)
		})
	}
}

func TestAnArchiveReportsATimeThatItCannotKeep(t *testing.T) {
	f := newFixture(t, t.TempDir())
	f.writeAt("late", nil, 0)

	year2400 := unix.Timespec{Sec: 13_569_465_600}
	var stat unix.Stat_t
	must(t, unix.UtimesNano(f.file("late"), []unix.Timespec{year2400, year2400}), unix.Stat(f.file("late"), &stat))
	if stat.Mtim != year2400 {
		t.Skip("the file system has no such time")
	}

	var archive bytes.Buffer
	for _, err := range []error{f.stored().Export(f.store, &archive), ExportTree(t.Context(), f.root, &archive, t.Context().Err)} {
		if got := omissionsOf(t, err); !strings.Contains(got, "modification times") {
			t.Errorf("the export reports %q", got)
		}
	}
}
