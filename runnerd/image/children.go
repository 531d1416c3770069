package image

import (
	"os"

	"colloid.net/runnerd/image/registry"
	"colloid.net/runnerd/image/store"
)

// Children runs the image store or fetcher if this process was started as one, and returns its exit status. Any binary
// that uses a Client must call it first in main or TestMain.
func Children() (exit int, is bool) {
	if store.Reexec() {
		return 0, true
	}
	if len(os.Args) < 2 {
		return 0, false
	}

	switch os.Args[1] {
	case store.Argument:
		return store.Main(os.Args[2:]), true
	case registry.Argument:
		return registry.Main(), true
	}

	return 0, false
}
