package safepath

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
)

// A Handle is one file, directory or link whose name another account or a container can change at any moment. All that a Handle
// tells and opens belongs to that one file, so nothing can take its place between a check and a read. Getting a Handle opens no pipe
// and no device, and so never waits for one.
type Handle struct {
	// Path is the absolute path at which the file was found. It has no links.
	Path string
	// Info describes the file at the moment when it was found.
	Info fs.FileInfo

	above []fs.FileInfo // the directories through which Follow has reached the file
	descriptor
}

// Link is a symbolic link on the way to a file. Its owner and its text come from one descriptor.
type Link struct {
	Path, Text string
	Owner      uint32
	// IsMovable is set if others than root can write to the link's directory, and so can give any link there this name.
	IsMovable bool
	// ChoosesName is false for a link that leads only to a directory above the file.
	ChoosesName bool
}

// Errors of a Handle.
var (
	// ErrSpecialFile means that a path is a socket, a pipe or a device.
	ErrSpecialFile = errors.New("neither a directory nor a regular file")
	// ErrTooLarge means that a file has more bytes, or a directory more entries, than its reader accepts.
	ErrTooLarge = errors.New("too large")
	// ErrReplaced means that another file has taken a name.
	ErrReplaced = errors.New("it has just been replaced")
)

// IsWithin reports whether a result of Follow is a directory, or was reached through it.
func (h *Handle) IsWithin(directory fs.FileInfo) bool {
	isSame := func(info fs.FileInfo) bool { return os.SameFile(info, directory) }
	return isSame(h.Info) || slices.ContainsFunc(h.above, isSame)
}

// IsPublic reports whether a result of Follow can be read by every account.
func (h *Handle) IsPublic() bool {
	isClosed := func(directory fs.FileInfo) bool { return directory.Mode()&0o001 == 0 }
	return h.Info.Mode()&0o004 != 0 && !slices.ContainsFunc(h.above, isClosed)
}

// Open opens a regular file or a directory for reading.
func (h *Handle) Open() (*os.File, error) {
	if !h.Info.IsDir() && !h.Info.Mode().IsRegular() {
		return nil, h.failure("open", ErrSpecialFile)
	}
	return h.Reopen()
}

// ReadAll returns the content of a regular file. It fails with ErrTooLarge instead of reading more than limit bytes.
func (h *Handle) ReadAll(limit int64) ([]byte, error) {
	if h.Info.Size() > limit {
		return nil, h.failure("read", ErrTooLarge)
	}

	file, err := h.Open()
	if err != nil {
		return nil, err
	}
	defer file.Close()

	content, err := io.ReadAll(io.LimitReader(file, limit+1))
	if int64(len(content)) > limit { // it has grown
		return nil, h.failure("read", ErrTooLarge)
	}
	return content, err
}

// Names returns the sorted entries of a directory. It fails with ErrTooLarge if there are more than limit, unless that is 0.
func (h *Handle) Names(limit int) (names []string, _ error) {
	const batch = 1024

	directory, err := h.Open()
	if err != nil {
		return nil, err
	}
	defer directory.Close()

	for {
		more, err := directory.Readdirnames(batch)
		names = append(names, more...)
		switch {
		case limit > 0 && len(names) > limit:
			return nil, h.failure("list", ErrTooLarge)
		case errors.Is(err, io.EOF):
			slices.Sort(names)
			return names, nil
		case err != nil:
			return nil, err
		}
	}
}

// failure returns an error with the file's path, in place of that of its descriptor.
func (h *Handle) failure(operation string, err error) error {
	return failureAt(operation, h.Path, err)
}

func failureAt(operation, path string, err error) error {
	if inner, hasPath := errors.AsType[*fs.PathError](err); hasPath {
		err = inner.Err
	}
	return &fs.PathError{Op: operation, Path: path, Err: err}
}

// ReadRegular is like [os.ReadFile] for a path that others can change. It reads only a regular file of at most limit bytes.
func ReadRegular(path string, limit int64) ([]byte, error) {
	h, _, err := Follow(path)
	if err != nil {
		return nil, err
	}
	defer h.Close()

	content, err := h.ReadAll(limit)
	if errors.Is(err, ErrTooLarge) {
		err = fmt.Errorf("%w; the limit is %d bytes", err, limit)
	}
	return content, err
}
