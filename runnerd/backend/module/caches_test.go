package module

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/wasm"
)

// cacheWith creates a cache with one compiled module, as a worker leaves it.
func cacheWith(t *testing.T, c *compileCaches, name string, digest [32]byte, content string) string {
	t.Helper()
	directory := filepath.Join(c.root, name)
	if err := os.MkdirAll(filepath.Join(directory, "engine"), 0o700); err != nil {
		t.Fatal(err)
	}

	for suffix, text := range map[string]string{"": content, wasm.CodeSuffix: "code"} {
		if err := os.WriteFile(filepath.Join(directory, "engine", "aa"+suffix), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	if err := c.claim(directory, digest); err != nil {
		t.Fatal(err)
	}

	return directory
}

func newCaches(t *testing.T) *compileCaches {
	t.Helper()
	c := newCompileCaches(filepath.Join(t.TempDir(), wasmCacheName))
	return c
}

func TestReplicaTakesOverOnlyThePrefetchedCache(t *testing.T) {
	c := newCaches(t)
	digest, older := [32]byte{1}, [32]byte{2}
	id := backend.InstanceID{KeyHash: 7, Slot: 3}
	own := cacheWith(t, c, "0000000000000007-3", older, "of the last version")
	cacheWith(t, c, "0000000000000007-4", digest, "of another replica")
	compiled := filepath.Join(own, "engine", "aa")

	c.prepare(own, id.KeyHash, digest, cacheOwner{})
	if text, err := os.ReadFile(compiled); err == nil {
		t.Errorf("the cache holds the code %s, want none", text)
	}

	prefetched := cacheWith(t, c, filepath.Base(c.prefetchCacheOf(id.KeyHash, digest)), digest, "prefetched")
	c.prepare(own, id.KeyHash, digest, cacheOwner{})
	if text, err := os.ReadFile(compiled); string(text) != "prefetched" || !c.holds(own, digest) {
		t.Errorf("the cache holds %q (%v), want the prefetched code", text, err)
	}
	if _, err := os.Lstat(prefetched); err == nil {
		t.Error("the prefetched cache was not removed after use")
	}
}

func TestPrecompileKeepsCachesInUse(t *testing.T) {
	c := newCaches(t)
	large := func(name string) string {
		path := cacheWith(t, c, name, [32]byte{1}, "")
		if err := os.Truncate(filepath.Join(path, "engine", "aa"), wasmCacheMax/2+1); err != nil { // sparse
			t.Fatal(err)
		}
		return path
	}

	runs, gone, busy := large("0000000000000001-0"), large("0000000000000002-0"), large("0000000000000003-0")
	if _, err := c.begin(busy); err != nil {
		t.Fatal(err)
	}
	if _, err := c.begin(busy); err == nil {
		t.Error("two compilations in one directory")
	}

	keep := func(path string) bool { return path == runs }
	if c.prune(keep) {
		t.Error("space was reported although both caches are in use")
	}

	exists := func(path string) bool { _, err := os.Lstat(path); return err == nil }
	if !exists(runs) || exists(gone) || !exists(busy) || exists(gone+moduleFileSuffix) {
		t.Errorf("runs %v, gone %v, busy %v", exists(runs), exists(gone), exists(busy))
	}

	c.end(busy)
	if !c.prune(keep) || !exists(runs) || exists(busy) {
		t.Errorf("runs %v, busy %v", exists(runs), exists(busy))
	}
	if left, _ := filepath.Glob(c.root + "/*"); slices.ContainsFunc(left, func(s string) bool { return !strings.Contains(s, "01-0") }) {
		t.Errorf("left %q", left)
	}
}
