package storage

import (
	"errors"
	"slices"
)

// meshd must save a new incarnation before it writes anything, also on a full disk. Freeing the ballast does not help there if root
// has used ext4's reserved blocks. So the incarnation is overwritten in place, in two files. Both have it before it is used, and a
// power cut can tear only one.
var incarnationSlots = []string{nameIncarnation, nameIncarnationCopy}

// readIncarnation returns the highest incarnation in an intact slot, and reports whether there is one.
func (l *loader) readIncarnation() (highest uint32, known bool, err error) {
	for _, name := range incarnationSlots {
		var n uint32
		payload, err := l.read(name, kindIncarnation, smallFileMax)
		if err == nil {
			n, err = parseIncarnation(payload)
		}
		if errors.Is(err, ErrDamaged) {
			continue
		}
		if err != nil {
			return 0, false, err
		}

		highest, known = max(highest, n), true
	}
	return highest, known, nil
}

// saveIncarnation fills both slots. One that is not intact comes first, so that the other survives a power cut.
func (w *writer) saveIncarnation(incarnation uint32) error {
	slots := slices.Clone(incarnationSlots)
	if _, isIntact := w.small[slots[1]]; !isIntact {
		slices.Reverse(slots)
	}

	for _, name := range slots {
		if err := w.overwrite(name, kindIncarnation, marshalIncarnation(incarnation)); err != nil {
			return err
		}
	}

	w.incarnation = incarnation
	return nil
}

// overwrite is like replace, but is not atomic, and needs no space if the file keeps its size.
func (w *writer) overwrite(name string, kind byte, payload []byte) error {
	data := appendEnvelope(nil, kind, payload)
	if size, err := w.disk.Size(name); err != nil || size != int64(len(data)) {
		return w.replace(name, kind, payload)
	}

	delete(w.small, name)
	w.written[name] = struct{}{}
	if w.disk.Overwrite(name, data) != nil {
		return w.replace(name, kind, payload) // btrfs needs the ballast, and a bad sector a new file
	}

	w.small[name] = smallFile{kind, payload}
	return nil
}
