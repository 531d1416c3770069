package filesnapshot

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
)

// stored takes a snapshot with a valid header.
func (f *fixture) stored() *Snapshot {
	raw, err := proto.Marshal(&volumepb.Header{Manifest: f.snapshot().Manifest, Lineage: []*volumepb.Span{{Last: 1}}})
	must(f.t, err)
	s, err := ParseHeader(raw)
	must(f.t, err)
	return s
}

// piece returns the part of a chain that leads from base, which may be nil, to s.
func (f *fixture) piece(base, s *Snapshot) []byte {
	var piece, archive bytes.Buffer
	if base != nil {
		must(f.t, s.WriteDifference(f.store, base, &piece))
		return piece.Bytes()
	}

	must(f.t, s.WriteIndex(f.store, &piece))
	omissionsOf(f.t, s.Export(f.store, &archive))
	for part := range slices.Chunk(archive.Bytes(), 100_000) {
		protodelim.MarshalTo(&piece, &volumepb.Delta{Archive: part})
	}
	protodelim.MarshalTo(&piece, &volumepb.Delta{End: true})
	return piece.Bytes()
}

func (f *fixture) writeAt(name string, data []byte, offset int64) {
	file, err := os.OpenFile(f.file(name), os.O_WRONLY|os.O_CREATE, 0o644)
	must(f.t, err)
	_, err = file.WriteAt(data, offset)
	must(f.t, err, file.Close())
}

// rebuild reads a chain into a new store.
func rebuild(t testing.TB, content cas.Hash, pieces ...[]byte) (*fixture, *Snapshot, error) {
	f := newFixture(t, t.TempDir())
	s, err := ReadChain(t.Context(), bytes.NewReader(slices.Concat(pieces...)), f.store, content, func(int) {})
	return f, s, err
}

// history makes changes of every kind, and returns a snapshot and a piece for each.
func (f *fixture) history() (states []*Snapshot, pieces [][]byte) {
	var last *Snapshot
	for _, change := range []func(){
		func() {
			f.writeAt("table", random(1, 300<<10), 0)
			f.writeAt("sparse", []byte("x"), 1<<20)
			must(f.t, os.Link(f.file("table"), f.file("twin")), os.Symlink("table", f.file("link")))
		},
		func() { f.writeAt("table", random(2, 8<<10), 64<<10) },
		func() { must(f.t, os.Rename(f.file("sparse"), f.file("moved")), os.Remove(f.file("link"))) },
		func() { f.writeAt("moved", random(3, 100<<10), 4<<10) },
		func() { must(f.t, os.Truncate(f.file("table"), 100_001), os.Chmod(f.file("moved"), 0o600)) },
	} {
		change()
		s := f.stored()
		states, pieces = append(states, s), append(pieces, f.piece(last, s))
		last = s
	}
	return states, pieces
}

func TestAChainRebuildsEachState(t *testing.T) {
	testenv.Full(t)
	f := newFixture(t, t.TempDir())
	states, pieces := f.history()
	for i, want := range states {
		other, got, err := rebuild(t, want.Content(), pieces[:i+1]...)
		if must(t, err); !maps.Equal(other.contents(got), f.contents(want)) {
			t.Errorf("state %d differs", i)
		}
	}
}

// Reading these holes would outlast the test's timeout.
func TestHolesDelayNoRestore(t *testing.T) {
	f := newFixture(t, t.TempDir())
	for i := range int64(40) {
		for _, offset := range []int64{i << 12, i<<12 + 20_000, 1 << 30, 1<<40 + i} {
			f.writeAt(fmt.Sprint(i), fmt.Append(nil, "at ", offset), offset)
		}
		must(t, os.Truncate(f.file(fmt.Sprint(i)), 1<<40+100+i*i*99))
	}

	s := f.stored()
	_, _, err := rebuild(t, s.Content(), f.piece(nil, s))
	must(t, err)
}

func TestScatteredDataCannotInflateAnArchive(t *testing.T) {
	for distance, isArchived := range map[int64]bool{128 << 10: true, 512 << 20: false} {
		var data []region
		for i := range int64(regionsMax + 1) {
			data = append(data, region{i * distance, 4096})
		}

		if isScattered(data, data[regionsMax].end()) == isArchived {
			t.Errorf("%d bytes apart: archived is %t", distance, !isArchived)
		}
	}
}

func TestADamagedChainYieldsTheLastIntactState(t *testing.T) {
	testenv.Full(t)
	states, pieces := newFixture(t, t.TempDir()).history()
	for name, damage := range map[string]func([]byte) []byte{
		"missing":   func([]byte) []byte { return nil },
		"truncated": func(piece []byte) []byte { return piece[:len(piece)/2] },
		"flipped": func(piece []byte) []byte {
			piece[len(piece)/2] ^= 1
			return piece
		},
	} {
		for i := range pieces {
			damaged := slices.Clone(pieces)
			damaged[i] = damage(slices.Clone(pieces[i]))
			_, last, err := rebuild(t, states[len(states)-1].Content(), damaged...)

			isPrevious := (i == 0 && last == nil) || (i > 0 && last != nil && last.ID == states[i-1].ID)
			if !errors.Is(err, ErrDamagedChain) || !isPrevious {
				t.Errorf("piece %d is %s: got %v, %v", i, name, last.Summary(), err)
			}
		}
	}
}

func TestADifferenceHasOnlyTheChangedPages(t *testing.T) {
	testenv.Full(t)
	const page, pages, changed = 8 << 10, 4096, 20
	f := newFixture(t, t.TempDir())
	f.writeAt("table", random(1, page*pages), 0)
	for i := range 300 {
		f.writeAt(fmt.Sprint("small", i), random(byte(i), 10), 0)
	}

	base := f.stored()
	for i, at := range rand.Perm(pages)[:changed] {
		f.writeAt("table", random(byte(2+i), page), int64(at)*page)
	}

	s := f.stored()
	difference := f.piece(base, s)
	if len(difference) > changed*page*11/10 {
		t.Errorf("%d changed bytes take %d", changed*page, len(difference))
	}

	_, _, err := rebuild(t, s.Content(), f.piece(nil, base), difference)
	must(t, err)
}

func FuzzReadChain(f *testing.F) {
	source := newFixture(f, f.TempDir())
	source.writeAt("file", random(1, 2000), 0)
	base := source.stored()
	source.writeAt("file", []byte("changed"), 1500)
	want := source.stored()
	f.Add(slices.Concat(source.piece(nil, base), source.piece(base, want)))

	files := source.contents(want)
	f.Fuzz(func(t *testing.T, chain []byte) {
		other, got, err := rebuild(t, want.Content(), chain)
		if err == nil && !maps.Equal(other.contents(got), files) {
			t.Fatal("accepted other data")
		}
	})
}

func TestArchivesKeepHoles(t *testing.T) {
	testenv.Full(t)
	f := newFixture(t, t.TempDir())
	long := strings.Repeat("n", 150)
	f.writeAt("middle", random(1, 5000), 40<<20)
	f.writeAt(long, random(2, 5000), 0)
	f.writeAt(long, []byte("end"), 1<<20)
	f.writeAt("void", nil, 0)
	f.writeAt("empty", nil, 0)
	must(t, os.Truncate(f.file("middle"), 80<<20), os.Truncate(f.file("void"), 1<<20+1))

	var stored, again, live bytes.Buffer
	s := f.stored()
	must(t, s.Export(f.store, &stored), s.Export(f.store, &again), ExportTree(t.Context(), f.root, &live, func() error { return nil }))
	if !bytes.Equal(stored.Bytes(), again.Bytes()) {
		t.Error("two archives of one snapshot differ, so restic would store both")
	}

	for _, archive := range [][]byte{stored.Bytes(), live.Bytes()} {
		if len(archive) > 1<<20 {
			t.Errorf("the archive has %d bytes", len(archive))
		}

		imported, extracted := t.TempDir(), t.TempDir()
		must(t, Import(bytes.NewReader(archive), imported, 0, func(string) {}))
		compare := exec.Command("sh", "-ec", `tar -xC "$1"; diff -r "$0" "$1"; diff -r "$0" "$2"`, f.root, extracted, imported)
		compare.Stdin = bytes.NewReader(archive)
		if output, err := compare.CombinedOutput(); err != nil || len(output) > 0 {
			t.Errorf("%v: %s", err, output)
		}
	}
}

func TestSomeFilesAreListedAndExported(t *testing.T) {
	f := newFixture(t, t.TempDir())
	must(t, os.Mkdir(f.file("up"), 0o755))
	f.writeAt("first", []byte("content"), 0)
	f.writeAt("upper", []byte("other"), 0)
	must(t, os.Link(f.file("first"), f.file("up/second")))
	s, paths := f.stored(), [][]byte{[]byte("data/up")}

	var listed []string
	must(t, s.List(f.store, paths, 0, func(files []*volumepb.File) error {
		for _, file := range files {
			listed = append(listed, string(file.Path))
		}
		return nil
	}))
	if want := []string{"data/up", "data/up/second"}; !slices.Equal(listed, want) {
		t.Errorf("listed %v, want %v", listed, want)
	}

	var archive bytes.Buffer
	tree := t.TempDir()
	must(t, s.Export(f.store, &archive, paths...), Import(&archive, tree, 0, func(string) {}))
	if got, err := os.ReadFile(tree + "/data/up/second"); string(got) != "content" {
		t.Errorf("the hard link has %q, %v", got, err)
	}
	if s.Export(f.store, &archive, []byte("data/absent")) == nil {
		t.Error("exported a file that does not exist")
	}
}

func TestMatchVolumes(t *testing.T) {
	for _, c := range []struct{ present, wanted, want string }{
		{"prod-data", "staging-data", "map[prod-data:staging-data]"},
		{"prod-db-data prod-data", "staging-data", "map[prod-data:staging-data]"},
		{"prod-db-data prod-data", "staging-data staging-db-data", "map[prod-data:staging-data prod-db-data:staging-db-data]"},
		{"my-shop-data shared", "staging-data shared", "map[my-shop-data:staging-data]"},
		{"prod-data staging-data", "staging-data", "map[]"},
		{"prod-uploads", "staging-data", "map[]"},
		{"staging-db-data", "staging-data staging-db-data", "map[]"},
	} {
		if got := fmt.Sprint(MatchVolumes(strings.Fields(c.present), strings.Fields(c.wanted), "staging")); got != c.want {
			t.Errorf("%s as %s: got %s, want %s", c.present, c.wanted, got, c.want)
		}
	}
}
