package filesnapshot

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
)

// Export writes a snapshot as a tar archive with one top-level directory for each volume. With paths, the archive has
// only those files and directories. It may return *Omissions.
func (s *Snapshot) Export(store *cas.Store, w io.Writer, paths ...[]byte) error {
	archive := newArchiveWriter(w)
	r := &extentReader{store: store}

	err := s.WalkPaths(store, paths, func(e *volumepb.Entry) error {
		if err := archive.addStored(e, r); err != nil {
			return fmt.Errorf("%q: %w", e.Path, err)
		}
		return nil
	})
	if err != nil {
		return err
	}

	return archive.finish()
}

// addStored adds an entry of a manifest, and reads its content with r.
func (a *archiveWriter) addStored(e *volumepb.Entry, r *extentReader) error {
	extents := Extents(e.Extents)
	r.extents, r.data, r.zeros = extents, nil, 0
	size, _ := extents.size()

	var position int64
	return a.add(e, extents.regions(), size, func(part region) error {
		if err := r.skip(part.offset - position); err != nil {
			return err
		}

		position = part.end()
		_, err := io.CopyN(a, r, part.length)
		return err
	})
}

// add writes as much of an entry as an archive can hold. The other arguments matter only for a regular file; see writeFile.
func (a *archiveWriter) add(e *volumepb.Entry, data []region, size int64, write func(region) error) error {
	if a.omitted.skips(e, data, size) {
		return nil
	}
	if isClamped(e.Mtime) {
		a.omitted.note(omittedTimes, e)
	}

	h := tarHeader(e)
	h.PAXRecords = a.omitted.xattrRecords(e)
	if h.Typeflag != tar.TypeReg {
		return a.WriteHeader(h)
	}

	h.Size = size
	return a.writeFile(h, data, write)
}

// finish ends the archive, and returns *Omissions if anything is missing from it.
func (a *archiveWriter) finish() error {
	if err := a.Close(); err != nil {
		return fmt.Errorf("finish the archive: %w", err)
	}
	if len(a.omitted.counts) > 0 {
		return a.omitted
	}
	return nil
}

// tarHeader describes an entry, except for its size and its extended attributes.
func tarHeader(e *volumepb.Entry) *tar.Header {
	h := &tar.Header{Name: string(e.Path), Linkname: string(e.Link), Mode: int64(e.Mode & 0o7777), Uid: int(e.Uid),
		Gid: int(e.Gid), ModTime: time.Unix(0, e.Mtime), Format: tar.FormatPAX}

	switch {
	case kind(e) == unix.S_IFDIR:
		h.Typeflag, h.Name = tar.TypeDir, h.Name+"/"
	case kind(e) == unix.S_IFLNK:
		h.Typeflag = tar.TypeSymlink
	case kind(e) == unix.S_IFIFO:
		h.Typeflag = tar.TypeFifo
	case hardLink(e):
		h.Typeflag = tar.TypeLink
	default:
		h.Typeflag = tar.TypeReg
	}

	return h
}

var tarTypes = map[byte]uint32{
	tar.TypeReg: unix.S_IFREG, tar.TypeGNUSparse: unix.S_IFREG, tar.TypeLink: unix.S_IFREG,
	tar.TypeDir: unix.S_IFDIR, tar.TypeSymlink: unix.S_IFLNK, tar.TypeFifo: unix.S_IFIFO,
}

// tailReader records whether the reader reached the end of its input.
type tailReader struct {
	io.Reader
	exhausted bool
}

func (r *tailReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if n == 0 && err == io.EOF {
		r.exhausted = true
	}
	return n, err
}

// Import extracts an archive in the layout of Export durably to the new or empty directory root, leaving reserve bytes
// free. The caller removes root after an error. dropped is called for each file that loses an attribute.
func Import(r io.Reader, root string, reserve int64, dropped func(path string)) error {
	open := newBuilder
	if entries, err := os.ReadDir(root); err == nil && len(entries) == 0 {
		open = openBuilder
	}

	b, err := open(root)
	if err != nil {
		return err
	}
	defer b.close()

	input := &tailReader{Reader: r}
	archive := tar.NewReader(input)
	im := &importer{builder: b, archive: archive, space: spaceGuard{path: root, reserve: reserve}, buffer: make([]byte, importBlock)}
	for {
		h, err := archive.Next()
		switch {
		case err == io.EOF && input.exhausted: // package tar accepts a missing end marker
			return errors.New("the archive is truncated")
		case err == io.EOF:
			if err := b.finish(); err != nil {
				return err
			}
			return disk.SyncFS(root) // an archive need not list its directories
		case err != nil:
			return fmt.Errorf("read the archive: %w", err)
		case path.Clean(h.Name) == "." || h.Typeflag == tar.TypeXGlobalHeader:
			continue
		}

		e := entryOf(h)
		if err := checkEntry(e); err != nil {
			return err
		}

		// ACLs are restored from their extended attributes, not from the text that GNU tar writes with --acls.
		if grantsPrivileges(e) || hasOnlyTextACL(h) {
			dropped(h.Name)
		}

		wrapOwners(e)
		if err := im.addEntry(h, e); err != nil {
			return fmt.Errorf("%q: %w", h.Name, err)
		}
	}
}

const (
	// importBlock is the size of the smallest run of zeros that an import leaves as a hole.
	importBlock = 64 << 10
	// spaceCheckBytes is how much an import writes between two checks of the reserve.
	spaceCheckBytes = 1 << 20
	// diskBlock is the least space that a file takes.
	diskBlock = 4096
)

var zeroBlock [importBlock]byte

// importer writes the entries of an archive.
type importer struct {
	*builder
	archive *tar.Reader
	space   spaceGuard
	buffer  []byte
}

func (im *importer) addEntry(h *tar.Header, e *volumepb.Entry) error {
	return im.add(e, func(parent *os.File, name string) (*os.File, error) {
		file, err := createAt(parent, name)
		if err != nil {
			return nil, err
		}
		return file, im.writeContent(file, h.Size)
	})
}

func (im *importer) writeContent(file *os.File, size int64) error {
	var endsWithHole bool
	for offset := int64(0); offset < size; offset += importBlock {
		block := im.buffer[:min(importBlock, size-offset)]
		if _, err := io.ReadFull(im.archive, block); err != nil {
			return err
		}

		endsWithHole = bytes.Equal(block, zeroBlock[:len(block)])
		if endsWithHole {
			continue
		}
		if _, err := file.WriteAt(block, offset); err != nil {
			return err
		}
		if err := im.space.charge(len(block)); err != nil {
			return err
		}
	}

	if endsWithHole {
		return file.Truncate(size)
	}
	return nil
}

// spaceGuard keeps a series of writes below path from using up the reserve.
type spaceGuard struct {
	path      string
	reserve   int64
	unchecked int // the bytes that may still be written before the next check
}

func (g *spaceGuard) charge(written int) error {
	g.unchecked -= max(written, diskBlock)
	if g.unchecked > 0 {
		return nil
	}

	g.unchecked = spaceCheckBytes
	return disk.CheckSpace(g.path, 0, g.reserve)
}

// wrapOwners reduces an entry's IDs to those that a container has. It could not even delete a file with another owner.
func wrapOwners(e *volumepb.Entry) {
	wrap := func(id uint32) uint32 { return id % fence.IDCount }

	e.Uid = wrap(e.Uid)
	e.Gid = wrap(e.Gid)
	for _, x := range e.Xattrs {
		x.Value = mapXattr(string(x.Name), x.Value, wrap)
	}
}

// grantsPrivileges reports whether an entry has attributes that are never restored, because a peer could use them to
// gain privileges on this host.
func grantsPrivileges(e *volumepb.Entry) bool {
	if kind(e) == unix.S_IFREG && e.Mode&(unix.S_ISUID|unix.S_ISGID) != 0 {
		return true
	}
	return slices.ContainsFunc(e.Xattrs, func(x *volumepb.Xattr) bool {
		return !allowedXattr(string(x.Name)) && string(x.Name) != "security.selinux" // the host assigns labels
	})
}

func hasOnlyTextACL(h *tar.Header) bool {
	// An access ACL without a mask only repeats the mode.
	access := strings.Contains(h.PAXRecords["SCHILY.acl.access"], "mask:") && h.PAXRecords[volumepb.XattrKey(fence.AccessACL)] == ""
	inherited := h.PAXRecords["SCHILY.acl.default"] != "" && h.PAXRecords[volumepb.XattrKey(fence.DefaultACL)] == ""
	return access || inherited
}

func entryOf(h *tar.Header) *volumepb.Entry {
	e := &volumepb.Entry{Path: []byte(path.Clean(h.Name)), Mode: tarTypes[h.Typeflag] | uint32(h.Mode&0o7777),
		Uid: uint32(h.Uid), Gid: uint32(h.Gid), Mtime: entryTime(h.ModTime)}
	switch h.Typeflag {
	case tar.TypeLink:
		e.Link = []byte(path.Clean(h.Linkname))
	case tar.TypeSymlink:
		e.Link = []byte(h.Linkname)
	}

	for key, value := range h.PAXRecords {
		if name, ok := volumepb.XattrName(key); ok {
			e.Xattrs = append(e.Xattrs, &volumepb.Xattr{Name: []byte(name), Value: []byte(value)})
		}
	}

	return e
}
