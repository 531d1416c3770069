package filesnapshot

import (
	"golang.org/x/sys/unix"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
)

// WholeBlocks rounds bytes up to the usual block of a file system.
func WholeBlocks(bytes int64) int64 {
	const block = 4096
	return (bytes + block - 1) / block * block
}

// Footprint estimates the bytes and inodes that Unpack needs.
func (s *Snapshot) Footprint(store *cas.Store) (bytes, inodes int64, err error) {
	const directoryEntry = 64
	err = s.Walk(store, func(e *volumepb.Entry) error {
		_, data := Extents(e.Extents).size()
		if e.Mode&unix.S_IFMT == unix.S_IFDIR {
			data = 1
		}
		bytes += WholeBlocks(data) + directoryEntry

		isHardLink := e.Mode&unix.S_IFMT == unix.S_IFREG && len(e.Link) > 0
		if !isHardLink {
			inodes++
		}
		return nil
	})

	return bytes, inodes, err
}

// ChunkBytes returns the disk space that some of the chunks of the snapshot's files take in a store.
func (s *Snapshot) ChunkBytes(store *cas.Store, chunks map[cas.Hash]bool) (bytes int64, err error) {
	counted := cas.Marks{}
	err = s.Walk(store, func(entry *volumepb.Entry) error {
		for e := range Extents(entry.Extents).all {
			if chunks[e.hash] && !counted.Has(e.hash) {
				counted.Add(e.hash)
				bytes += WholeBlocks(e.length)
			}
		}
		return nil
	})

	return bytes, err
}
