package archive

import (
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"colloid.net/internal/ratelog"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filesnapshot"
)

// A fill keeps the whole files that it has received in a cache beside the volumes, so that an interrupted fill can continue. An early
// pass only adds to that cache, while the source is still in use. The sender decides which files are the same as before. If it lies,
// it spoils only a volume whose content it chooses anyway.

// cachePrefix and a volume's name make the name of its cache. Snapshots and exports skip names that begin with a dot.
const cachePrefix = ".cache."

// ReceiveFill is like Receive for a request of OPERATION_FILL, whose volume belongs below root. Only one may run for a volume at a
// time. Unless the request is for an early pass, no cache is left after a success.
func ReceiveFill(conn *volumepb.Conn, q *volumepb.Request, root, tree string, reserve int64) (note string, err error) {
	path := filepath.Join(root, cachePrefix+q.Volume)
	cache, err := filesnapshot.OpenCache(path)
	if err != nil {
		return "", err
	}
	defer cache.Close()

	if err := exchangeKeys(conn, cache); err != nil {
		return "", err
	}

	archive := upload(conn)
	defer archive.Close()

	note, err = unpackWith(archive, func(archive io.Reader, dropped func(string)) error {
		return filesnapshot.ImportCached(archive, tree, reserve, cache, dropped)
	})
	switch {
	case disk.IsFull(err):
		disk.RemoveTemporary(path) // other volumes need the space
		return "", err
	case err != nil:
		if err := cache.Flush(tree); err != nil {
			ratelog.Warn("cannot keep the last files of an interrupted copy", "volume", q.Volume, "error", err)
		}
		return "", err
	case q.Early:
		return note, cache.Flush(tree)
	}

	// A workload's writes would change the cached files too, and a later fill would take those for the source's.
	if err := disk.RemoveAll(path); err != nil {
		return "", err
	}
	return note, disk.Sync(root)
}

// exchangeKeys reads the keys of the sender's files, and answers with those that are cached. It deletes all other cached files.
func exchangeKeys(conn *volumepb.Conn, cache *filesnapshot.Cache) error {
	unwanted, err := cache.Keys()
	if err != nil {
		return err
	}

	var cached []volumepb.CacheKey
	keep := func(key volumepb.CacheKey) {
		if unwanted[key] {
			delete(unwanted, key)
			cached = append(cached, key)
		}
	}

	for piece := new(volumepb.Reply); !piece.KeysDone; {
		if err := conn.Receive(piece); err != nil {
			return fmt.Errorf("read the list of files: %w", err)
		}
		if err := piece.EachKey(keep); err != nil {
			return err
		}
	}

	for key := range unwanted {
		if err := cache.Delete(key); err != nil {
			return err
		}
	}
	return conn.SendKeys(cached)
}

// cacheSizes returns the bytes in each cache below root, by the name of its volume.
func cacheSizes(root string) map[string]uint64 {
	sizes := map[string]uint64{}
	names, _ := namesIn(root) // VolumesIn reports the error
	for _, name := range names {
		if volume, isCache := strings.CutPrefix(name, cachePrefix); isCache && workload.ValidName(volume) {
			sizes[volume] = filesnapshot.CacheSize(filepath.Join(root, name))
		}
	}
	return sizes
}
