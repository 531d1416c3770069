package module

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/wasm"
)

// Each replica has a compile cache, and each prefetched module has one written by a compile-only worker. The first
// replica that starts takes over the prefetched cache; any other compiles the module once. Workers verify each file's
// MAC, so a damaged cache only causes a recompilation.
//
// A file next to each cache, which workers cannot write, records its module and engine.

const (
	prefetchMark     = "-standby-"
	moduleFileSuffix = ".module"
	// cacheEntriesMax limits the entries read from a worker-written directory.
	cacheEntriesMax = 64
)

// cacheOf returns the directory of a replica's compile cache.
func cacheOf(directory string, id backend.InstanceID) string {
	return filepath.Join(directory, wasmCacheName, fmt.Sprintf("%016x-%d", id.KeyHash, id.Slot))
}

// cacheOwner is the user that may write to a cache. Without chown, it is runnerd's user.
type cacheOwner struct {
	uid   uint32
	chown bool
}

// compileCaches manages a host's compile caches. It is safe for concurrent use.
type compileCaches struct {
	root  string
	mutex sync.Mutex
	busy  map[string]*compilation // running precompilations, by directory
}

// compilation is a running compile-only worker.
type compilation struct {
	over    chan struct{}
	promote chan struct{} // closed once a start waits
	once    sync.Once
}

func newCompileCaches(root string) *compileCaches {
	return &compileCaches{root: root, busy: map[string]*compilation{}}
}

// prefetchCacheOf returns the cache directory of a prefetched module.
func (c *compileCaches) prefetchCacheOf(keyHash uint64, digest [32]byte) string {
	return filepath.Join(c.root, fmt.Sprintf("%016x%s%x", keyHash, prefetchMark, digest[:8]))
}

// begin reserves directory for one compilation.
func (c *compileCaches) begin(directory string) (*compilation, error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.busy[directory] != nil {
		return nil, errors.New("the module is already compiled")
	}
	this := &compilation{over: make(chan struct{}), promote: make(chan struct{})}
	c.busy[directory] = this
	return this, nil
}

func (c *compileCaches) end(directory string) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	close(c.busy[directory].over)
	delete(c.busy, directory)
}

// await promotes any running precompilation of the module and waits for it.
func (c *compileCaches) await(ctx context.Context, id backend.InstanceID, digest [32]byte, progress func(string)) {
	c.mutex.Lock()
	this := c.busy[c.prefetchCacheOf(id.KeyHash, digest)]
	c.mutex.Unlock()
	if this == nil || c.holds(cacheOf(filepath.Dir(c.root), id), digest) {
		return
	}

	progress("waiting for its module, which is being compiled")
	this.once.Do(func() { close(this.promote) })
	select {
	case <-this.over:
	case <-ctx.Done():
	}
}

func moduleText(digest [32]byte) string { return fmt.Sprintf("%x %s\n", digest, wasm.Engine) }

// claim records the module that a cache is for.
func (c *compileCaches) claim(directory string, digest [32]byte) error {
	path := directory + moduleFileSuffix
	if err := os.WriteFile(path, []byte(moduleText(digest)), 0o600); err != nil {
		_ = os.Remove(path)
		return err
	}
	return nil
}

func (c *compileCaches) isFor(directory string, digest [32]byte) bool {
	text, err := os.ReadFile(directory + moduleFileSuffix)
	return err == nil && string(text) == moduleText(digest)
}

// holds reports whether a cache appears to contain the compiled module.
func (c *compileCaches) holds(directory string, digest [32]byte) bool {
	if !c.isFor(directory, digest) {
		return false
	}

	root, err := os.OpenRoot(directory)
	if err != nil {
		return false
	}
	defer root.Close()

	names, err := compiledIn(root)
	return err == nil && len(names) > 0
}

// prepare makes own the cache of the given module. If own lacks the compiled module, it takes over the prefetched one.
// A failure only causes a compilation at the start.
func (c *compileCaches) prepare(own string, keyHash uint64, digest [32]byte, owner cacheOwner) {
	if c.holds(own, digest) {
		return
	}

	// The cache may hold code for another module or engine.
	if clearCache(own) != nil || c.claim(own, digest) != nil {
		return
	}

	prefetched := c.prefetchCacheOf(keyHash, digest)
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if c.busy[prefetched] != nil || !c.holds(prefetched, digest) {
		return
	}
	if err := moveCompiled(prefetched, own, owner); err != nil {
		_ = clearCache(own)
	}

	c.remove(prefetched)
}

func (c *compileCaches) remove(directory string) {
	if os.RemoveAll(directory) == nil {
		_ = os.Remove(directory + moduleFileSuffix)
	}
}

// prune evicts the least recently used caches until the total is within the limit, and reports whether it succeeded.
func (c *compileCaches) prune(keep func(path string) bool) bool {
	entries, _ := os.ReadDir(c.root)
	for range len(entries) + 1 {
		total, oldest, when := int64(0), "", int64(0)
		for _, entry := range entries {
			path := filepath.Join(c.root, entry.Name())
			if !entry.IsDir() {
				continue
			}

			size, changed := treeSize(path)
			total += size
			evictable := size > 0 && !keep(path) && !c.isBusy(path)
			if evictable && (oldest == "" || changed < when) {
				oldest = path
				when = changed
			}
		}

		if total <= wasmCacheMax {
			return true
		}
		if oldest == "" {
			return false
		}

		c.remove(oldest)
	}

	return false
}

func (c *compileCaches) isBusy(directory string) bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.busy[directory] != nil
}

func treeSize(root string) (size, changed int64) {
	_ = filepath.WalkDir(root, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return nil
		}
		if info, err := entry.Info(); err == nil {
			size += info.Size()
			changed = max(changed, info.ModTime().UnixNano())
		}
		return nil
	})

	return size, changed
}

var errCacheForm = errors.New("malformed compile cache")

// compiledIn lists the cache entries that have a MAC. The directory's contents are untrusted.
func compiledIn(root *os.Root) (names []string, err error) {
	directories, err := listBounded(root, ".")
	for _, directory := range directories {
		if !directory.IsDir() {
			continue
		}

		files, err := listBounded(root, directory.Name())
		if err != nil {
			return nil, err
		}

		regular := map[string]bool{}
		for _, file := range files {
			regular[file.Name()] = file.Type().IsRegular()
		}

		for _, file := range files {
			name := file.Name()
			if regular[name] && regular[name+wasm.CodeSuffix] {
				names = append(names, filepath.Join(directory.Name(), name))
			}
		}
	}

	if len(names) > wasm.CacheFilesMax {
		return nil, errCacheForm
	}

	return names, err
}

func listBounded(root *os.Root, name string) ([]fs.DirEntry, error) {
	directory, err := root.OpenFile(name, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer directory.Close()

	entries, err := directory.ReadDir(cacheEntriesMax + 1)
	if len(entries) > cacheEntriesMax {
		return nil, errCacheForm
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}

	return entries, err
}

// clearCache empties a cache and leaves its directory.
func clearCache(directory string) error {
	root, err := os.OpenRoot(directory)
	if err != nil {
		return err
	}
	defer root.Close()

	for {
		entries, err := listSome(root)
		if err != nil || len(entries) == 0 {
			return err
		}

		for _, entry := range entries {
			if err := root.RemoveAll(entry.Name()); err != nil {
				return err
			}
		}
	}
}

func listSome(root *os.Root) ([]fs.DirEntry, error) {
	directory, err := root.Open(".")
	if err != nil {
		return nil, err
	}
	defer directory.Close()

	entries, err := directory.ReadDir(cacheEntriesMax)
	if errors.Is(err, io.EOF) {
		err = nil
	}

	return entries, err
}

// moveCompiled moves the contents of a prefetched cache into the empty cache of a replica. The worker that wrote them
// has exited, so they cannot change meanwhile.
func moveCompiled(from, to string, owner cacheOwner) error {
	if owner.chown {
		err := filepath.WalkDir(from, func(path string, _ fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			return os.Lchown(path, int(owner.uid), int(owner.uid))
		})
		if err != nil {
			return err
		}
	}

	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		if err := os.Rename(filepath.Join(from, entry.Name()), filepath.Join(to, entry.Name())); err != nil {
			return err
		}
	}

	return nil
}
