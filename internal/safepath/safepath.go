// Package safepath opens files that only trusted users can modify, such as host policy and host binaries. A path is
// trusted if the file and every directory and symlink leading to it are owned by a trusted user and not writable by
// others.
//
// A world-writable directory with the sticky bit, such as /tmp, is allowed, because users cannot replace each other's
// entries in it.
//
// All other paths, which another account or a container can change, are read through a [Handle].
package safepath

import "os"

// Users is a set of trusted UIDs.
type Users []uint32

// Own returns root and the current user.
func Own() Users {
	if euid := os.Geteuid(); euid != 0 {
		return Users{0, uint32(euid)}
	}
	return Users{0}
}
