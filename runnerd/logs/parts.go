package logs

import (
	"slices"

	"colloid.net/runnerd/shim"
)

// part is the place at which reading begins in one of the shim.LogParts.
type part struct {
	directory string
	position  int64
}

// selectParts returns the parts that have selected lines, oldest first. It leaves none open, because there can be many.
func (r *reader) selectParts() (parts []part, err error) {
	for _, directory := range slices.Backward(shim.LogParts(r.directory)) {
		if r.linesLeft == 0 {
			break
		}

		f, err := openFile(directory, shim.FileLog)
		if err != nil {
			continue // it has just been pruned
		}

		// A concurrent rotation turns a file that is already open into a part.
		isOpen := slices.ContainsFunc(r.kept, func(other *logFile) bool { return other.inode() == f.inode() })
		if !isOpen {
			err = r.seek(f)
			parts = slices.Insert(parts, 0, part{directory, f.position})
		}

		f.close()
		if err != nil {
			return nil, err
		}
	}

	return parts, nil
}

// readParts delivers the selected lines that precede the open files.
func (r *reader) readParts() error {
	parts, err := r.selectParts()
	if err != nil {
		return err
	}

	for _, p := range parts {
		f, err := openFile(p.directory, shim.FileLog)
		if err != nil {
			continue
		}

		f.position = p.position
		err = r.readAll(f)
		f.close()
		r.file = nil
		if err != nil {
			return err
		}
	}

	return nil
}
