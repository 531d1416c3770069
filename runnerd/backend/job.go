package backend

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/image"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/sandbox"
	"colloid.net/runnerd/shim"
)

// Job is one launch or exec, run on its own goroutine. It shares only immutable data with the supervisor.
type Job struct {
	Backend Backend
	Release func(Run) // see Run.Release
	ID      InstanceID
	Key     string
	Spec    *workload.Spec
	Permit  policy.Permit
	Groups  *cgroup.Manager
	Group   string
	Limits  cgroup.Limits
	Files   []workload.File // files to provide to the instance
	Secrets []string        // must never be written to disk
	Image   image.Config    // a container's image configuration, set by Fetch
	// ImageDigest is the digest under which Fetch has found that image. For a moved image, it may differ from that of Spec.
	ImageDigest [32]byte
	Cell        uint64
	// HostMounts are a container's directories and files of the host. The nested ones follow their parent.
	HostMounts []sandbox.Mount
	// VolumeRoot has one directory for each volume. HoldVolumes sets it. volumed can redirect that path at any time, so
	// privileged code uses PinnedRoot, which leads to the same directory while the volumes are held.
	VolumeRoot, PinnedRoot string
	Config                 shim.Config // completed by the backend
	// RanElsewhere is when the replica last ran on another host; see runnerpb.Start.
	RanElsewhere uint64
	// LeftLayer is set by a container's Prepare: the directory of the files that the replica wrote on this host before it ran on
	// another, or "".
	LeftLayer string
	// Operator is set for an operator's exec, as opposed to a health check.
	Operator bool
	// StartsSoon is set for the prefetch of an instance that waits only for its predecessor or its volumes.
	StartsSoon bool
	// CheckCleanup returns a Denial if the job should no longer wait for the clean-up of an instance's directory.
	CheckCleanup func(directory string) error
	// Progress sets the reason that status shows during a launch.
	Progress func(text string)
	// Slots, if set, limits the shims that start at the same time. A job takes no slot while it is being prepared, so that
	// its slow work holds up no other.
	Slots chan struct{}
}

// Run makes one attempt to launch the instance, and cleans up if it fails.
func (j *Job) Run(ctx context.Context) (shim.Started, error) {
	binary, err := j.Backend.Prepare(ctx, j)
	if err != nil {
		return shim.Started{}, j.giveUp(err)
	}
	if binary != nil {
		defer binary.Close()
	}

	if j.Groups != nil {
		j.Config.Cgroup, err = j.Groups.Create(j.Group, j.Limits)
		if err != nil {
			return shim.Started{}, j.giveUp(err)
		}
	}

	if j.Spec.IsRehearsal && j.Limits.MemoryMiB == 0 {
		j.Groups.LimitToSpare(j.Group)
	}

	started, err := j.launch(ctx, binary)
	j.closeExtra()
	if err != nil {
		j.abandon(started.Shim)
	}

	return started, err
}

func (j *Job) launch(ctx context.Context, binary *os.File) (shim.Started, error) {
	mayHang := slices.ContainsFunc(j.HostMounts, func(m sandbox.Mount) bool { return !workload.IsPublicPath(m.Source) })
	if j.Slots != nil && !mayHang {
		select {
		case j.Slots <- struct{}{}:
			defer func() { <-j.Slots }()
		case <-ctx.Done():
		}
	}
	if err := ctx.Err(); err != nil {
		return shim.Started{}, err
	}

	return shim.Launch(&j.Config, binary)
}

// giveUp cleans up after a launch that failed before starting its shim.
func (j *Job) giveUp(err error) error {
	j.closeExtra()
	j.Release(Run{Directory: j.Config.Directory, Groups: j.Groups, Group: j.Group})
	return err
}

// closeExtra closes runnerd's copies of the extra descriptors.
func (j *Job) closeExtra() {
	for _, file := range j.Config.Extra {
		file.Close()
	}
	j.Config.Extra = nil
}

// abandon kills any processes of a failed launch.
func (j *Job) abandon(launched procfs.Process) {
	_ = launched.Signal(unix.SIGKILL)
	launched.Wait(time.Second, nil)
	r := Run{
		Directory: j.Config.Directory, Shim: launched, Groups: j.Groups, Group: j.Group, Release: j.Release,
		Process: LoadProcess(filepath.Join(j.Config.Directory, shim.FileRun)),
	}
	ReapShim(launched)
	r.clean()
}

// Nonce returns 16 random hexadecimal digits.
func Nonce() string {
	var bytes [8]byte
	_, _ = rand.Read(bytes[:]) // never fails
	return hex.EncodeToString(bytes[:])
}

// CanSwitchUser reports whether runnerd runs as root.
func CanSwitchUser() bool { return os.Geteuid() == 0 }

// IsRestrictedRoot reports whether runnerd runs as root but cannot create sandboxes, as in an unprivileged container. It
// then runs only processes, because a module without a sandbox would run as root.
func IsRestrictedRoot() bool {
	held, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_ADMIN, 0, 0, 0)
	return CanSwitchUser() && err == nil && held == 0
}

// ReportProgress reports pull progress as the instance's status reason: once a second, and immediately when the pull
// enters or leaves the queue.
func ReportProgress(progress func(string)) func(image.Progress) {
	var said time.Time
	queued := false
	return func(p image.Progress) {
		if now := time.Now(); now.Sub(said) >= time.Second || p.Queued != queued {
			said, queued = now, p.Queued
			progress(p.String())
		}
	}
}

// InstanceID identifies an instance on this host. It is comparable.
type InstanceID struct {
	KeyHash uint64
	Slot    uint16
	Digest  uint64
}

// String returns the name of the instance's directory.
func (id InstanceID) String() string {
	return fmt.Sprintf("%016x-%d-%016x", id.KeyHash, id.Slot, id.Digest)
}

// ParseInstanceID is the inverse of InstanceID.String.
func ParseInstanceID(name string) (InstanceID, bool) {
	parts := strings.Split(name, "-")
	if len(parts) != 3 {
		return InstanceID{}, false
	}

	keyHash, err1 := strconv.ParseUint(parts[0], 16, 64)
	slot, err2 := strconv.ParseUint(parts[1], 10, 16)
	digest, err3 := strconv.ParseUint(parts[2], 16, 64)
	id := InstanceID{keyHash, uint16(slot), digest}
	parsed := err1 == nil && err2 == nil && err3 == nil
	return id, parsed && id.String() == name
}

// Message returns the protobuf form of id.
func (id InstanceID) Message() *runnerpb.InstanceID {
	return &runnerpb.InstanceID{KeyHash: id.KeyHash, Slot: uint32(id.Slot), Digest: id.Digest}
}
