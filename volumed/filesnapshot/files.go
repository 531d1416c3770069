package filesnapshot

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
)

// WalkPaths is like Walk for some files and directories, with all that those contain, or for everything if paths is empty.
// It fails, before it visits anything, if a path does not exist. A hard link whose first name is not among them gets the
// file's content.
func (s *Snapshot) WalkPaths(store *cas.Store, paths [][]byte, visit func(*volumepb.Entry) error) error {
	if len(paths) == 0 {
		return s.Walk(store, visit)
	}

	isSelected := func(path []byte) bool {
		return slices.ContainsFunc(paths, func(top []byte) bool { return isWithin(path, top) })
	}

	absent := slices.Clone(paths)
	targets := map[string]*volumepb.Entry{} // the unselected first names of selected hard links
	err := s.Walk(store, func(e *volumepb.Entry) error {
		absent = slices.DeleteFunc(absent, func(path []byte) bool { return bytes.Equal(path, e.Path) })
		if hardLink(e) && isSelected(e.Path) && !isSelected(e.Link) {
			targets[string(e.Link)] = nil
		}
		return nil
	})
	if err != nil {
		return err
	}
	if len(absent) > 0 {
		return fmt.Errorf("snapshot %.12s has no file %.200q; each path begins with the name of a volume", s.ID, absent[0])
	}

	return s.Walk(store, func(e *volumepb.Entry) error {
		if _, isTarget := targets[string(e.Path)]; isTarget {
			targets[string(e.Path)] = e
		}
		if !isSelected(e.Path) {
			return nil
		}

		if target := targets[string(e.Link)]; hardLink(e) && target != nil {
			e.Link, e.Extents, e.Xattrs = nil, target.Extents, target.Xattrs
		}
		return visit(e)
	})
}

func isWithin(path, top []byte) bool {
	rest, found := bytes.CutPrefix(path, top)
	return found && (len(rest) == 0 || rest[0] == '/')
}

// List passes the files that WalkPaths visits to send, in batches that fit in a message. A depth other than 0 leaves out
// the paths that have more names.
func (s *Snapshot) List(store *cas.Store, paths [][]byte, depth int, send func([]*volumepb.File) error) error {
	batch := fileBatch{send: send}
	err := s.WalkPaths(store, paths, func(e *volumepb.Entry) error {
		if depth > 0 && bytes.Count(e.Path, []byte("/")) >= depth {
			return nil
		}

		size, _ := Extents(e.Extents).size()
		return batch.add(&volumepb.File{Path: e.Path, Mode: e.Mode, Size: uint64(size), Mtime: e.Mtime, Link: e.Link})
	})
	if err != nil {
		return err
	}
	return batch.flush()
}

// fileBatch collects the files of one message.
type fileBatch struct {
	send  func([]*volumepb.File) error
	files []*volumepb.File
	size  int
}

func (b *fileBatch) add(file *volumepb.File) error {
	const batchBytes = 64 << 10

	b.files = append(b.files, file)
	b.size += proto.Size(file)
	if b.size < batchBytes {
		return nil
	}
	return b.flush()
}

func (b *fileBatch) flush() error {
	files := b.files
	b.files, b.size = nil, 0
	return b.send(files)
}

// Volumes returns the names of the snapshot's top-level directories.
func (s *Snapshot) Volumes(store *cas.Store) (names []string, err error) {
	err = s.Walk(store, func(e *volumepb.Entry) error {
		if !slices.Contains(e.Path, '/') {
			names = append(names, string(e.Path))
		}
		return nil
	})
	return names, err
}

// Rearrange returns a snapshot in which some top-level directories have new names, and empty ones are added. It stores the
// new manifest durably.
func (s *Snapshot) Rearrange(ctx context.Context, store *cas.Store, renamed map[string]string, added []string) (*Snapshot, error) {
	rename := func(path []byte) []byte {
		top, _, _ := strings.Cut(string(path), "/")
		if name, found := renamed[top]; found {
			return append([]byte(name), path[len(top):]...)
		}
		return path
	}

	var manifest bytes.Buffer
	add := func(e *volumepb.Entry) error {
		if err := checkEntry(e); err != nil {
			return err
		}
		_, err := protodelim.MarshalTo(&manifest, e)
		if err != nil {
			return fmt.Errorf("encode the entry of %q: %w", e.Path, err)
		}
		return nil
	}

	err := s.Walk(store, func(e *volumepb.Entry) error {
		e.Path = rename(e.Path)
		if hardLink(e) {
			e.Link = rename(e.Link)
		}
		return add(e)
	})
	for i := 0; err == nil && i < len(added); i++ {
		err = add(&volumepb.Entry{Path: []byte(added[i]), Mode: unix.S_IFDIR | 0o755, Mtime: s.Time})
	}
	if err != nil {
		return nil, err
	}

	header := proto.CloneOf(s.Header)
	header.Manifest, err = storeManifest(ctx, store, &manifest)
	if err != nil {
		return nil, err
	}

	raw, err := proto.Marshal(header)
	if err != nil {
		return nil, fmt.Errorf("encode the snapshot's header: %w", err)
	}
	return &Snapshot{Header: header, ID: cas.Sum(raw), Raw: raw}, nil
}

func storeManifest(ctx context.Context, store *cas.Store, manifest *bytes.Buffer) (_ Extents, err error) {
	p := &pass{Scanner: NewScanner(store, "", "")}
	p.chunker, err = newChunker()
	if err != nil {
		return nil, err
	}

	extents, err := p.chunk(nil, manifest, ctx.Err)
	if err != nil {
		return nil, err
	}
	return extents, store.Flush()
}

// MatchVolumes finds, among the directories of another project's data, those for the volumes of a project. Compose names a
// volume PROJECT-NAME, so prod-data becomes staging-data. It returns the new names by the present ones, and only for wanted
// volumes that are not present themselves.
func MatchVolumes(present, wanted []string, project string) map[string]string {
	byProject := map[string]map[string]string{}
	for _, name := range wanted {
		suffix, isOfProject := strings.CutPrefix(name, project+"-")
		if !isOfProject || slices.Contains(present, name) {
			continue
		}

		for _, old := range present {
			other, matches := strings.CutSuffix(old, "-"+suffix)
			if !matches || slices.Contains(wanted, old) {
				continue
			}
			if byProject[other] == nil {
				byProject[other] = map[string]string{}
			}
			byProject[other][old] = name
		}
	}

	// prod-db-data also ends in -data. The true project explains the most names, and sorts before its longer variants.
	var best map[string]string
	for _, other := range slices.Sorted(maps.Keys(byProject)) {
		if len(byProject[other]) > len(best) {
			best = byProject[other]
		}
	}
	return best
}
