// Package backend defines the interface between runnerd's supervisor and the runtime classes. A Job describes one
// launch, a Backend completes it, and a Run is the handle to the resulting processes.
package backend

import (
	"context"
	"os"
	"time"

	"colloid.net/runnerd/shim"
)

// Backend prepares the program that a shim executes. Its methods are called concurrently for different instances.
type Backend interface {
	// Fetch downloads the job's image or module. It may take minutes.
	Fetch(ctx context.Context, job *Job, progress func(string)) error
	// Prefetch downloads and compiles ahead of a start. It must not evict anything that the instances here use.
	Prefetch(ctx context.Context, job *Job, here []InstanceID) error
	// Prepare completes job.Config and returns the binary to execute, or nil if the sandbox looks it up. It records
	// host resources in the instance's directory before it creates them.
	Prepare(ctx context.Context, job *Job) (*os.File, error)
	// Exec configures an additional process in a running instance.
	Exec(job *Job, arguments []string) (*shim.Config, *os.File, error)
}

// Denial is a launch error that retrying on this host cannot fix.
type Denial struct{ Err error }

func (d Denial) Error() string { return d.Err.Error() }

const (
	// DefaultPath is the PATH of a workload that sets none.
	DefaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	// DirectoryMode lets workloads traverse runnerd's directories but not list them.
	DirectoryMode = 0o711

	// shimTimeout is how long a shim may clean up after its workload before it is killed.
	shimTimeout     = 10 * time.Second
	reasonTailBytes = 16 << 10
)

// Loaded provides the modules and executables that an operator loaded on any cell. The image client implements it.
type Loaded interface {
	Loaded(ctx context.Context, digest [32]byte) (*os.File, error)
}
