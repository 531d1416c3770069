package sandbox

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// filesOf returns the workload's files for words such as "/dir/", "/file=content" and "/link>target".
func filesOf(words string) (files []File) {
	for word := range strings.FieldsSeq(words) {
		f := File{Path: strings.TrimSuffix(word, "/"), Mode: unix.S_IFDIR | 0o755, ReadOnly: true, Owned: true}
		if at, content, isFile := strings.Cut(word, "="); isFile {
			f.Path, f.Mode, f.Content = at, 0o644, []byte(content)
		} else if at, target, isLink := strings.Cut(word, ">"); isLink {
			f.Path, f.Mode, f.Content = at, unix.S_IFLNK|0o777, []byte(target)
		}
		files = append(files, f)
	}
	return files
}

// testStore is a fileStore in a directory of the test.
type testStore struct {
	fileStore
	config Config
	root   string
}

func newTestStore(t *testing.T, files []File) *testStore {
	t.Helper()
	s := &testStore{root: t.TempDir(), config: Config{UID: uint32(os.Getuid()), GID: uint32(os.Getgid()), Files: files}}
	directory, err := os.Open(s.root)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { directory.Close() })

	s.fileStore = fileStore{directory: int(directory.Fd()), open: func(string) (*os.File, error) { return nil, fs.ErrNotExist }}
	if _, err := s.write(&s.config); err != nil {
		t.Fatal(err)
	}
	return s
}

// String lists the store in the form that filesOf reads.
func (s *testStore) String() string {
	var words []string
	_ = filepath.WalkDir(s.root, func(at string, entry fs.DirEntry, _ error) error {
		name := strings.TrimPrefix(at, s.root)
		if target, err := os.Readlink(at); err == nil {
			words = append(words, name+">"+target)
		} else if content, err := os.ReadFile(at); err == nil {
			words = append(words, name+"="+string(content))
		} else if name != "" {
			words = append(words, name+"/")
		}
		return nil
	})
	return strings.Join(words, " ")
}

func TestUpdateOfFiles(t *testing.T) {
	outside := t.TempDir()
	for name, c := range map[string]struct{ before, after, want string }{
		"shorter file":        {"/a=long", "/a=s", "/0=s"},
		"empty file":          {"/a=x", "/a=", "/0="},
		"script":              {"/a=#!old", "/a=new", "/0=#!old"},
		"new script":          {"/a=old", "/a=#!new", "/0=old"},
		"script in directory": {"/d/ /d/a=#!old", "/d/ /d/a=#!new", "/0/ /0/a=#!new"},
		"removal":             {"/d/ /d/a=1 /d/e/ /d/e/b=1 /d/l>a", "/d/ /d/a=1", "/0/ /0/a=1"},
		"other types":         {"/d/ /d/a=1 /d/b/ /d/b/x=1 /d/c>a", "/d/ /d/a/ /d/a/x=2 /d/b>a /d/c=3", "/0/ /0/a/ /0/a/x=2 /0/b>a /0/c=3"},
		"later mounts":        {"/d/ /e=1", "/d/ /d/a=1 /d/b=1 /e=2", "/0/ /0/a=1 /0/b=1 /1=2"},
		"link to directory":   {"/d/ /d/l>" + outside, "/d/ /d/l/ /d/l/x=1", "/0/ /0/l/ /0/l/x=1"},
		"new mount":           {"/a=1", "/a=2 /b=2", ""},
		"file below a link":   {"/d/", "/d/ /d/l>" + outside + " /d/l/x=1", ""},
		"directory for file":  {"/a=1", "/a/", ""},
	} {
		s := newTestStore(t, filesOf(c.before))
		want, isRefused := c.want, c.want == ""
		if isRefused {
			want = s.String()
		}

		if err := s.update(&s.config, filesOf(c.after)); (err != nil) != isRefused || s.String() != want {
			t.Errorf("%s: %q, %v; want %q", name, s, err, want)
		}
	}

	if left, _ := os.ReadDir(outside); len(left) > 0 {
		t.Errorf("a link has led out of the store: %v", left)
	}
}

func TestOnlyAProgramWaitsForTheNextStart(t *testing.T) {
	for _, c := range []struct{ before, after, want string }{
		{"old", "new", "new"}, {"#!old", "#!new", "#!old"}, {"#!old", "new", "#!old"}, {"old", "#!new", "old"}, {"\x7fELF1", "\x7fELF2", "\x7fELF1"},
	} {
		before, after := filesOf("/a="+c.before), filesOf("/a="+c.after)
		before[0].Mode, after[0].Mode = 0o755, 0o755

		s := newTestStore(t, before)
		if err := s.update(&s.config, after); err != nil || s.String() != "/0="+c.want {
			t.Errorf("%q in place of %q: %q, %v", c.after, c.before, s, err)
		}
	}
}

// A program that watches a directory sees the files arrive before their links, and the removals last.
func TestOrderOfAnUpdate(t *testing.T) {
	s := newTestStore(t, filesOf("/d/ /d/0=old /d/link>0 /d/same=1"))
	watch, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err == nil {
		defer unix.Close(watch)
		_, err = unix.InotifyAddWatch(watch, filepath.Join(s.root, "0"), unix.IN_CREATE|unix.IN_MODIFY|unix.IN_MOVED_TO|unix.IN_DELETE)
	}
	if err == nil {
		err = s.update(&s.config, filesOf("/d/ /d/link>new /d/new=new /d/same=1"))
	}
	if err != nil {
		t.Fatal(err)
	}

	const eventSize = unix.SizeofInotifyEvent + 16 // names are padded
	events := make([]byte, 16*eventSize)
	n, _ := unix.Read(watch, events)

	var names []string
	for event := range slices.Chunk(events[:max(n, 0)], eventSize) {
		names = append(names, unix.ByteSliceToString(event[unix.SizeofInotifyEvent:]))
	}
	if want := []string{"new", "link", "0"}; !slices.Equal(names, want) {
		t.Errorf("events for %q, want %q", names, want)
	}
}

// FuzzEdit checks that no list of files leaves the store, and that the store ends with the files that it has accepted.
func FuzzEdit(f *testing.F) {
	directory, link := strconv.Itoa(unix.S_IFDIR|0o755), strconv.Itoa(unix.S_IFLNK|0o777)
	f.Add("/d,"+directory+",0,,/d/a,420,2,", []byte("ab"))
	f.Add("/d,"+directory+",0,,/d/l,"+link+",2,,/d/l/x,420,0,", []byte(".."))
	f.Add("/d,"+directory+",0,,/d/l,"+directory+",0,,/d/l/x,420,1,", []byte("x"))
	f.Add("/d/../e,420,9,", []byte{})

	f.Fuzz(func(t *testing.T, list string, contents []byte) {
		files, err := parseEdit(strings.Split(list, ","), contents)
		if err != nil {
			return
		}

		s := newTestStore(t, filesOf("/d/ /d/a=old /d/l>../.."))
		err = s.update(&s.config, files)
		if beside, _ := os.ReadDir(filepath.Dir(s.root)); len(beside) != 1 {
			t.Fatalf("beside the store: %v", beside)
		}
		if err != nil {
			return
		}

		placed, _ := s.placeEdit(&s.config, files)
		for _, f := range placed {
			if !s.isCurrent(&s.config, f) {
				t.Errorf("%s is not as listed: %s", f.Path, s)
			}
		}
	})
}
