package shim

import (
	"os"

	"colloid.net/runnerd/sandbox"
)

// Children runs the shim, stage, copy, connect, reaper or hold program if this process was started as one, and returns its exit
// status. Call it first in main.
func Children() (exit int, is bool) {
	if len(os.Args) > 2 && os.Args[1] == ArgumentCopy {
		return CopyMain(os.Args[2:]), true
	}
	if len(os.Args) == 3 && os.Args[1] == argumentConnect {
		return connectMain(os.Args[2]), true
	}
	if len(os.Args) > 3 && os.Args[1] == sandbox.ArgumentInit {
		return sandbox.InitMain(os.Args[2], os.Args[3:]), true
	}
	if len(os.Args) != 2 {
		return 0, false
	}

	switch os.Args[1] {
	case ArgumentShim:
		return Main(), true
	case sandbox.ArgumentReaper:
		return sandbox.ReaperMain(), true
	case ArgumentHold:
		return holdMain(), true
	case ArgumentStage:
		return StageMain(), true
	}

	return 0, false
}
