package client

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"colloid.net/internal/safepath"
)

// Under `sudo -E`, root's configuration directory is that of another account. The account could not read a file of root's there,
// and could send root's writes elsewhere with a link. So each new entry gets the owner of its directory, and no link is followed.

// WriteOwnFile atomically replaces a private file in the operator's configuration or records, and creates its directories.
func WriteOwnFile(path string, content []byte) error {
	directory, err := makeOwnDirectory(filepath.Dir(path))
	if err != nil {
		return err
	}
	if directory == nil {
		return safepath.WriteFile(path, content, 0o600)
	}
	defer directory.Close()

	name := filepath.Base(path)
	draft := name + "." + rand.Text()
	defer func() { _ = directory.Remove(draft) }() // it is gone after the rename

	if err := createIn(directory, draft, content); err != nil {
		return err
	}
	if err := directory.Rename(draft, name); err != nil {
		return err
	}

	names, err := directory.Open(".")
	if err != nil {
		return err
	}
	defer names.Close()

	return names.Sync()
}

// CreateKeyFile is like [WriteOwnFile] for a file that must not exist. Outside the configuration directory, the file stays the
// caller's, because the owner of a directory that root has named is not meant to get the key.
func (a *App) CreateKeyFile(path string, content []byte) (err error) {
	var directory *os.Root
	if own := a.configDirectory(); own != "" && strings.HasPrefix(filepath.Clean(path), own+string(filepath.Separator)) {
		directory, err = makeOwnDirectory(filepath.Dir(path))
	} else {
		err = os.MkdirAll(filepath.Dir(path), 0o700)
	}
	if err != nil {
		return err
	}

	if directory != nil {
		defer directory.Close()
		return createIn(directory, filepath.Base(path), content)
	}

	file, err := os.OpenFile(path, createFlags, 0o600)
	if err != nil {
		return err
	}

	_, err = file.Write(content)
	return errors.Join(err, file.Sync(), file.Close())
}

// createFlags follow no link.
const createFlags = os.O_WRONLY | os.O_CREATE | os.O_EXCL

// makeOwnDirectory creates a directory and its parents. It returns that directory only if the process is root's, and another
// account controls the path.
func makeOwnDirectory(path string) (*os.Root, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}

	top := foreignTop(path)
	if top == "" {
		return nil, os.MkdirAll(path, 0o700)
	}

	directory, err := os.OpenRoot(top)
	if err != nil {
		return nil, err
	}

	for name := range strings.FieldsFuncSeq(path[len(top):], func(r rune) bool { return r == filepath.Separator }) {
		next, err := enter(directory, name)
		directory.Close()
		top = filepath.Join(top, name)
		if err != nil {
			return nil, fmt.Errorf("write to %s as root: %w\n  Run the command without sudo, or with `sudo -H`.", top, err)
		}
		directory = next
	}
	return directory, nil
}

// foreignTop returns the first directory of an absolute path that is not root's, such as a home. It returns "" if there is none,
// or if the process is not root's.
func foreignTop(path string) (top string) {
	if os.Geteuid() != 0 {
		return ""
	}

	for ; path != filepath.Dir(path); path = filepath.Dir(path) {
		info, err := os.Stat(path)
		if err != nil {
			continue // the directory is yet to be made, or making it will report the cause
		}
		if user, _ := ownerOf(info); user != 0 {
			top = path
		}
	}
	return top
}

// enter opens a directory in parent, and creates it if it is missing. A link that appears after the check cannot lead out of parent.
func enter(parent *os.Root, name string) (*os.Root, error) {
	if info, err := parent.Lstat(name); err == nil && !info.IsDir() {
		return nil, errors.New("another account controls that path, and it is a link or a file")
	}

	err := parent.Mkdir(name, 0o700)
	if errors.Is(err, fs.ErrExist) {
		return parent.OpenRoot(name)
	}
	if err != nil {
		return nil, err
	}

	made, err := parent.OpenRoot(name)
	if err != nil {
		return nil, err
	}
	if err := handOverDirectory(made, parent); err != nil {
		made.Close()
		return nil, err
	}
	return made, nil
}

// handOverDirectory gives a new directory to the owner of its parent. One that has entries is not the one that root has made.
func handOverDirectory(made, parent *os.Root) error {
	file, err := made.Open(".")
	if err != nil {
		return err
	}
	defer file.Close()

	if names, _ := file.Readdirnames(1); len(names) > 0 {
		return errors.New("another directory has taken its place")
	}
	return handOver(file, parent)
}

func handOver(file *os.File, parent *os.Root) error {
	info, err := parent.Stat(".")
	if err != nil {
		return err
	}

	user, group := ownerOf(info)
	if user == 0 {
		return nil
	}
	return file.Chown(user, group)
}

// createIn durably writes a new private file, which gets the owner of its directory.
func createIn(directory *os.Root, name string, content []byte) error {
	file, err := directory.OpenFile(name, createFlags, 0o600)
	if err != nil {
		return fmt.Errorf("in %s: %w", directory.Name(), err)
	}

	err = handOver(file, directory)
	if err == nil {
		_, err = file.Write(content)
	}
	return errors.Join(err, file.Sync(), file.Close())
}
