package filetree

import (
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
)

// Data is a directory that fills a volume. Unlike a mounted directory it may be large, so its files are read one by one.
type Data struct {
	// Root is the directory, without links.
	Root    string
	project *Project
}

// Entry is a file, a directory or a link in Data.
type Entry struct {
	Name string // relative to the root, with slashes
	Info fs.FileInfo
	Link string // the target of a symbolic link
	// SameAs is the name of an earlier entry to which this one is a hard link, or "". It is set only on Linux.
	SameAs string
}

type inode struct{ device, number uint64 }

// OpenData admits a directory of data.
func (p *Project) OpenData(directory string) (*Data, error) {
	if err := p.Admit(directory); err != nil {
		return nil, err
	}

	root, err := Resolve(directory)
	if err != nil {
		return nil, err
	}
	d := &Data{Root: root, project: p}

	// A repository among the data is data too, and is copied unchanged. CI may have checked it out with its token, though.
	configurations, err := findGitCredentials(root)
	if err != nil {
		return nil, err
	}
	for _, path := range slices.Sorted(maps.Keys(configurations)) {
		if Contains(d.ownRepository(), path) {
			continue
		}
		if err := p.Consent(path); err != nil {
			return nil, fmt.Errorf("a git repository in it has credentials: %w", err)
		}
	}

	return d, nil
}

// ownRepository returns the checkout's .git, which is never a part of a directory that contains it.
func (d *Data) ownRepository() string { return filepath.Join(d.project.Root, ".git") }

// List returns the entries in lexical order, beginning with the root. It follows no link. Sockets are left out, because they
// mean nothing without their process.
func (d *Data) List() (entries []Entry, err error) {
	firstNames := map[inode]string{}
	err = filepath.WalkDir(d.Root, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || entry.Type() == fs.ModeSocket:
			return err
		case entry.Type()&fs.ModeDevice != 0:
			return fmt.Errorf("%s is a device node, which a volume cannot store", path)
		case path != d.Root && entry.IsDir() && isGit(entry.Name()) && Contains(d.ownRepository(), path):
			return fs.SkipDir
		}

		relative, _ := filepath.Rel(d.Root, path) // the walk began at the root
		e := Entry{Name: filepath.ToSlash(relative)}
		e.Info, err = entry.Info()
		if err == nil && entry.Type() == fs.ModeSymlink {
			e.Link, err = os.Readlink(path)
		}
		if err != nil {
			return err
		}

		if id, isShared := sharedInode(e.Info); isShared {
			e.SameAs = firstNames[id]
			firstNames[id] = cmp.Or(e.SameAs, e.Name)
		}

		entries = append(entries, e)
		return refuseKey(path, e.Info)
	})

	return entries, err
}

// Open opens a regular file that List has returned.
func (d *Data) Open(e Entry) (*os.File, error) {
	if e.Name == "." { // the root is a single file
		return os.Open(d.Root)
	}
	return os.OpenInRoot(d.Root, filepath.FromSlash(e.Name))
}

// Attributes returns the extended attributes of an entry by name, including its ACLs. Outside Linux, it returns none.
func (d *Data) Attributes(e Entry) (map[string]string, error) {
	return attributesOf(filepath.Join(d.Root, e.Name))
}
