package logs

import (
	"slices"

	"colloid.net/runnerd/shim"
)

// part is the place at which reading begins in one of the shim.LogParts, or in a file of an earlier log.
type part struct {
	directory, name string
	position        int64
}

// selectParts returns the parts that have selected lines, oldest first. It leaves none open, because there can be many.
func (r *reader) selectParts() (parts []part, err error) {
	var all []part
	for _, directory := range slices.Concat(r.earlier, shim.LogParts(r.directory)) {
		all = append(all, part{directory: directory, name: shim.FileLogOld}, part{directory: directory, name: shim.FileLog})
	}

	for _, p := range slices.Backward(all) {
		if r.linesLeft == 0 {
			break
		}

		f, err := openFile(p.directory, p.name)
		if err != nil {
			continue // it was never written, or has just been pruned
		}

		// A concurrent rotation turns a file that is already open into a part.
		isOpen := slices.ContainsFunc(r.kept, func(other *logFile) bool { return other.inode() == f.inode() })
		if !isOpen {
			err = r.seek(f)
			parts = slices.Insert(parts, 0, part{p.directory, p.name, f.position})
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
		f, err := openFile(p.directory, p.name)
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
