package layer

import (
	"archive/tar"
	"fmt"
	"path"
	"strings"
)

// OCI whiteout names, inherited from AUFS.
const (
	whiteoutPrefix = ".wh."
	whiteoutMeta   = ".wh..wh."
	whiteoutOpaque = ".wh..wh..opq"
)

// marksBytesMax limits the total size of a layer's whiteout names, which are buffered until the layer ends.
const marksBytesMax = 64 << 20

// marks holds a layer's distinct whiteouts in order. A whiteout applies only to lower layers, regardless of its
// position (OCI image specification, layer.md). overlayfs represents it as a device node, which cannot coexist with an
// entry of the same name, so whiteouts are written only after all entries have been seen.
type marks struct {
	names []string // paths of the whiteout entries themselves
	bytes int
}

// holdMark reports whether an entry is a whiteout, and keeps it.
func (f *filter) holdMark(name string, header *tar.Header) (mark bool, err error) {
	directory, base := path.Split(name)
	for component := range strings.SplitSeq(directory, "/") {
		if strings.HasPrefix(component, whiteoutPrefix) {
			return false, fmt.Errorf("entry %.200q is below a whiteout", name)
		}
	}

	hidden, is := strings.CutPrefix(base, whiteoutPrefix)
	switch {
	case !is:
		return false, nil
	case base == whiteoutOpaque:
	case strings.HasPrefix(base, whiteoutMeta):
		f.result.Skipped++
		return true, nil // AUFS metadata
	case hidden == "" || hidden == "." || hidden == "..":
		return false, fmt.Errorf("whiteout %.200q has an empty target name", name)
	}

	if header.Typeflag != tar.TypeReg || header.Size != 0 {
		return false, fmt.Errorf("whiteout %.200q is not an empty file", name)
	}

	return true, f.hold(name)
}

// hold buffers a whiteout until the end of the layer.
func (f *filter) hold(name string) error {
	if f.tree.get(name) == kindWhiteout {
		return nil
	}
	f.marks.bytes += len(name)
	if f.marks.bytes > marksBytesMax {
		return fmt.Errorf("the layer's whiteout names exceed %d bytes in total", marksBytesMax)
	}

	f.tree.set(name, kindWhiteout)
	f.marks.names = append(f.marks.names, name)
	return nil
}

// writeMarks writes the whiteouts after all other entries.
func (f *filter) writeMarks() error {
	for _, name := range f.marks.names {
		if err := f.checkParents(name); err != nil { // a later entry may have changed a parent
			return err
		}
		if f.removedAbove(name) {
			continue
		}

		directory, base := path.Split(name)
		if base != whiteoutOpaque {
			hidden := directory + strings.TrimPrefix(base, whiteoutPrefix)
			switch f.tree.get(hidden) {
			case kindFile, kindLink:
				continue // the entry already hides the lower layers
			case kindDirectory:
				name = hidden + "/" + whiteoutOpaque // make the directory opaque
			default:
				f.result.Whiteouts++
			}
		}

		if err := f.out.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: name, Format: tar.FormatPAX}); err != nil {
			return fmt.Errorf("entry %.200q: %w", name, err)
		}

		f.result.Entries++
	}

	return nil
}

// removedAbove reports whether an ancestor of a whiteout is itself removed and not recreated by this layer. Writing the
// whiteout would then resurrect that directory.
func (f *filter) removedAbove(name string) bool {
	emptied := false
	for i := range name {
		if name[i] != '/' {
			continue
		}

		directory, base := path.Split(name[:i])
		emptied = emptied || f.tree.get(directory+whiteoutOpaque) == kindWhiteout ||
			f.tree.get(directory+whiteoutPrefix+base) == kindWhiteout
		if emptied && f.tree.get(name[:i]) == kindNone {
			return true
		}
	}

	return false
}
