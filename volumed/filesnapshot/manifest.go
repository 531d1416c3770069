// Package filesnapshot converts between directory trees and snapshots in a chunk store, for both kinds of volume.
//
// The root of a tree has one directory for each volume. A snapshot's header points to its manifest, the list of its
// files, which is chunked like a file so that a small change produces a small delta. Both inputs are untrusted: a
// workload controls the tree and a peer controls the manifest. All access therefore goes through directory descriptors,
// one path component at a time, and never follows a symlink or crosses a mount.
package filesnapshot

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
)

const (
	extentSize  = 8 + cas.HashSize
	entryMax    = 256 << 20 // bytes; describes a file of about 450 GiB
	depthMax    = 2048      // as deep as a path of PATH_MAX bytes reaches
	filesMax    = 10_000_000
	fileSizeMax = 1 << 50
	// A manifest may be expansionSlack bytes plus expansionMax times the size of its distinct chunks. A peer therefore
	// has to send about as much as it makes this cell hold in memory.
	expansionSlack = 16 << 20
	expansionMax   = 4
	// LineageMax is the number of owners that a header remembers. Older snapshots count as branches.
	LineageMax = 256
	// LabelMax is the length of the longest ID in a label, in bytes.
	LabelMax = 64
)

// Snapshot is a decoded header.
type Snapshot struct {
	*volumepb.Header
	ID  cas.Hash
	Raw []byte
}

// ParseHeader decodes and validates a header.
func ParseHeader(raw []byte) (*Snapshot, error) {
	s := &Snapshot{Header: &volumepb.Header{}, ID: cas.Sum(raw), Raw: raw}
	if volumepb.CountFields(raw) > 2*LineageMax { // decoding a repeated field takes many times its size
		return nil, errors.New("invalid snapshot header")
	}
	if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(raw, s.Header); err != nil {
		return nil, fmt.Errorf("invalid snapshot header: %w", err)
	}

	validLineage := len(s.Lineage) > 0 && len(s.Lineage) <= LineageMax
	validTexts := len(s.Reason) <= 64 && len(s.Label.GetId()) <= LabelMax
	if !validLineage || !validTexts || !Extents(s.Manifest).valid() {
		return nil, errors.New("invalid snapshot header")
	}

	return s, nil
}

// Span returns the snapshot's writer and number.
func (s *Snapshot) Span() *volumepb.Span { return s.Lineage[len(s.Lineage)-1] }

// In reports whether the snapshot is part of a lineage.
func (s *Snapshot) In(lineage []*volumepb.Span) bool {
	return slices.ContainsFunc(lineage, func(span *volumepb.Span) bool {
		return span.Writer == s.Span().Writer && span.Last >= s.Span().Last
	})
}

// Summary describes the snapshot. It returns nil for nil.
func (s *Snapshot) Summary() *volumepb.Summary {
	if s == nil {
		return nil
	}

	content := s.Content()
	return &volumepb.Summary{Id: s.ID[:], Epoch: s.Epoch, Cell: s.Cell, Number: s.Span().Last, Time: s.Time,
		Bytes: s.Bytes, Files: s.Files, Reason: s.Reason, Used: s.Used, Label: s.Label, Content: content[:]}
}

// Content identifies the snapshot's files. Unlike its ID, it does not depend on when, where or why it was taken.
func (s *Snapshot) Content() cas.Hash { return cas.Sum(s.Manifest) }

// Extents is the encoded content of a file: see volumepb.Entry.
type Extents []byte

type extent struct {
	offset, length int64
	hash           cas.Hash
}

func (e extent) hole() bool { return e.hash == cas.Hash{} }

func (x Extents) add(length int64, h cas.Hash) Extents {
	if length <= 0 {
		return x
	}
	return append(binary.BigEndian.AppendUint64(x, uint64(length)), h[:]...)
}

func (x Extents) first(offset int64) extent {
	return extent{offset, int64(binary.BigEndian.Uint64(x)), cas.Hash(x[8:])}
}

func (x Extents) all(yield func(extent) bool) {
	for offset := int64(0); len(x) >= extentSize; x = x[extentSize:] {
		e := x.first(offset)
		offset += e.length
		if !yield(e) {
			return
		}
	}
}

// Chunks iterates over the hashes of the chunks.
func (x Extents) Chunks() iter.Seq[cas.Hash] {
	return func(yield func(cas.Hash) bool) { x.all(func(e extent) bool { return e.hole() || yield(e.hash) }) }
}

// size returns the length of the file, with and without its holes.
func (x Extents) size() (total, data int64) {
	for e := range x.all {
		total += e.length
		if !e.hole() {
			data += e.length
		}
	}
	return total, data
}

func (x Extents) valid() bool {
	for e := range x.all {
		oversizedChunk := !e.hole() && e.length > cas.ChunkMax
		if e.length <= 0 || e.length > fileSizeMax-e.offset || oversizedChunk {
			return false
		}
	}
	return len(x)%extentSize == 0
}

func (e extent) load(store *cas.Store, buffer *cas.Buffer) ([]byte, error) {
	data, err := store.Get(e.hash, buffer)
	if err == nil && int64(len(data)) != e.length {
		return nil, fmt.Errorf("chunk %.12s has %d bytes, but the manifest says %d", e.hash, len(data), e.length)
	}
	return data, err
}

// regions returns the parts of the file that are not holes.
func (x Extents) regions() (regions []region) {
	for e := range x.all {
		if !e.hole() {
			regions = append(regions, region{e.offset, e.length})
		}
	}
	return regions
}

// extentReader reads the content of a file from a store.
type extentReader struct {
	store   *cas.Store
	extents Extents
	buffer  cas.Buffer
	data    []byte
	zeros   int64
}

func (r *extentReader) Read(p []byte) (n int, err error) {
	if len(r.data) == 0 && r.zeros == 0 {
		if len(r.extents) == 0 {
			return 0, io.EOF
		}

		if e := r.extents.first(0); e.hole() {
			r.zeros = e.length
		} else {
			r.data, err = e.load(r.store, &r.buffer)
			if err != nil {
				return 0, err
			}
		}

		r.extents = r.extents[extentSize:]
	}

	if r.zeros > 0 {
		n = int(min(r.zeros, int64(len(p))))
		r.zeros -= int64(n)
		clear(p[:n])
		return n, nil
	}

	n = copy(p, r.data)
	r.data = r.data[n:]
	return n, nil
}

// skip passes over bytes. Unlike Read, it takes no time for a hole.
func (r *extentReader) skip(bytes int64) error {
	for bytes > 0 {
		zeros := min(r.zeros, bytes)
		r.zeros -= zeros
		bytes -= zeros

		n, err := io.CopyN(io.Discard, r, min(bytes, int64(max(len(r.data), 1))))
		if err != nil {
			return err
		}
		bytes -= n
	}

	return nil
}

// Walk calls visit for each validated entry of the manifest and stops at the first error.
func (s *Snapshot) Walk(store *cas.Store, visit func(*volumepb.Entry) error) error {
	if err := checkExpansion(s.Manifest); err != nil {
		return err
	}

	r := bufio.NewReader(&extentReader{store: store, extents: s.Manifest})
	for range filesMax + 1 {
		e := &volumepb.Entry{}
		if err := volumepb.ReadDelimited(r, entryMax, e); err == io.EOF {
			return nil
		} else if err != nil {
			return fmt.Errorf("read the file list: %w", err)
		}

		if err := checkEntry(e); err != nil {
			return err
		}
		if err := visit(e); err != nil {
			return err
		}
	}

	return errTooManyFiles
}

// checkExpansion rejects a manifest that consists mostly of holes or repeated chunks. Every prefix must pass, because a
// reader finds out only later whether the remaining chunks exist.
func checkExpansion(manifest Extents) error {
	seen, distinct := map[cas.Hash]bool{}, int64(0)
	for e := range manifest.all {
		if !e.hole() && !seen[e.hash] {
			seen[e.hash] = true
			distinct += e.length
		}
		if e.offset+e.length > expansionSlack+expansionMax*distinct {
			return errors.New("the file list repeats itself too often")
		}
	}

	return nil
}

var errTooManyFiles = fmt.Errorf("more than %d files", filesMax)

func kind(e *volumepb.Entry) uint32 { return e.Mode & unix.S_IFMT }

// supported reports whether a manifest may list a file of this type. It lists devices only so that an export can report
// them; nothing ever creates one.
func supported(mode uint32) bool {
	return isDevice(mode) || slices.Contains([]uint32{unix.S_IFREG, unix.S_IFDIR, unix.S_IFLNK, unix.S_IFIFO}, mode&unix.S_IFMT)
}

func isDevice(mode uint32) bool {
	return mode&unix.S_IFMT == unix.S_IFCHR || mode&unix.S_IFMT == unix.S_IFBLK
}

// xattrCapability holds a program's file capabilities. A manifest lists it without its value.
const xattrCapability = "security.capability"

func hardLink(e *volumepb.Entry) bool { return kind(e) == unix.S_IFREG && len(e.Link) > 0 }

func checkEntry(e *volumepb.Entry) error {
	linksOutside := hardLink(e) && !validPath(string(e.Link))
	switch {
	case !validPath(string(e.Path)) || linksOutside:
		return fmt.Errorf("%.200q: the path is not inside a volume", e.Path)
	case !slices.Contains(e.Path, '/') && kind(e) != unix.S_IFDIR: // runnerd mounts these
		return fmt.Errorf("%.200q: the top level may only have one directory for each volume", e.Path)
	case !supported(e.Mode):
		return fmt.Errorf("%.200q: unsupported file type", e.Path)
	case !Extents(e.Extents).valid():
		return fmt.Errorf("%.200q: invalid extents", e.Path)
	}

	return nil
}

func validPath(path string) bool {
	names := strings.SplitN(path, "/", depthMax+1)
	return len(names) <= depthMax && workload.ValidName(names[0]) && !slices.ContainsFunc(names, func(n string) bool {
		special := n == "" || n == "." || n == ".."
		return special || len(n) > unix.NAME_MAX || strings.Contains(n, "\x00")
	})
}

// allowedXattr excludes the namespaces that grant privileges, such as security.capability.
func allowedXattr(name string) bool {
	return strings.HasPrefix(name, "user.") || strings.HasPrefix(name, "system.posix_acl_")
}
