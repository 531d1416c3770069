package wasm

import (
	"context"
	"testing"
)

// BenchmarkColdStart measures validating, loading and instantiating a cached module. It excludes process and sandbox
// startup. `make bench-core` reports it as wasm_cold_ms.
func BenchmarkColdStart(b *testing.B) {
	settings := &Settings{
		Workload: "test", Capabilities: allCapabilities, MemoryPages: 256,
		CacheDirectory: b.TempDir(), CacheKey: []byte("key"),
	}

	binary := fixture(b, "grow_table")
	load := func() {
		w := newWorker(settings, b.Output())
		if err := w.open(context.Background(), binary, false); err != nil {
			b.Fatal(err)
		}
		if _, err := w.instantiate(context.Background(), [32]byte{}); err != nil {
			b.Fatal(err)
		}
		w.engine.runtime.Close(context.Background())
	}

	load() // the first load compiles the module
	for b.Loop() {
		load()
	}
}
