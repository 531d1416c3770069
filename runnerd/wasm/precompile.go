package wasm

import (
	"runtime/debug"
	"time"

	"golang.org/x/sys/unix"
)

// A compile-only worker fills the cache before the instance starts. It is confined like any other worker and never runs
// module code, so a malicious module cannot poison its cache.

// compileOnly compiles the module into the cache without running it.
func (w *worker) compileOnly(descriptor int) (int, error) {
	go endCostlyCompilation()
	if err := w.load(descriptor); err != nil {
		return ExitModule, err
	}
	return 0, nil
}

// endCostlyCompilation limits compilation by CPU time, because wall time is meaningless at the lowest priority. runnerd
// limits the wall time.
func endCostlyCompilation() {
	for range time.Tick(time.Second) {
		var spent unix.Timespec
		if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &spent); err != nil || spent.Nano() > int64(compileTimeout) {
			endSlowCompilation()
		}
	}
}

// Engine identifies the compiler. Cached code is valid only for the same Engine.
var Engine = engineName()

const engineModule = "github.com/tetratelabs/wazero"

func engineName() string {
	build, ok := debug.ReadBuildInfo()
	if !ok {
		return "unknown"
	}

	for _, dependency := range build.Deps {
		if dependency.Path == engineModule {
			return dependency.Version
		}
	}

	return "unknown"
}
