package fence

import "golang.org/x/sys/unix"

// FallbackAttribute is on the root of a synchronous volume from before volumed deletes its files until the new ones are
// complete. No instance starts meanwhile. Its value is the ID of the snapshot that any owner restores if it finds the
// work abandoned. Unlike a file, it fits in the root's inode, and so on a full volume.
const FallbackAttribute = "user.colloid.fallback"

// Fallback returns the value of FallbackAttribute, or nil if root lacks it.
func Fallback(root string) ([]byte, error) {
	var id [32]byte
	_, err := unix.Getxattr(root, FallbackAttribute, id[:])
	switch err {
	case nil:
		return id[:], nil
	case unix.ENODATA, unix.EOPNOTSUPP, unix.ENOENT:
		return nil, nil
	}
	return nil, err
}
