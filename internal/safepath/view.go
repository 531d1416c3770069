package safepath

import "errors"

// A library or a program that takes only names would open them again, and might find other files by then. Root therefore runs it in a
// view of the file system in which those names lead to the files that it has checked.

// ErrNoView means that this process cannot mount file systems, because it is not the root of a Linux machine. A container's root is not.
var ErrNoView = errors.New("cannot change this process's view of the file system")

// A Snapshot has the contents of some files, by absolute path. A path that ends in a slash is a directory.
type Snapshot map[string][]byte

// A Showing has some files and directories, each by the relative name under which it is to appear.
type Showing struct {
	Files map[string]*Handle
	// FollowsLinks lets paths lead through the links in those directories.
	FollowsLinks bool
}
