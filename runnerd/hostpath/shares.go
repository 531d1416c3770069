package hostpath

import (
	"cmp"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/safepath"
)

func isRemote(path string) bool {
	var system unix.Statfs_t
	return unix.Statfs(path, &system) != nil || safepath.IsRemote(&system)
}

// checkMounted returns nil if a directory is a mount point, or lies on a remote file system. Anything else may be the empty
// directory that an unmounted share leaves behind. It blocks while the server does not answer.
func checkMounted(share string) error {
	// O_DIRECTORY triggers an automounter.
	fd, err := unix.Open(share, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("the share %s is not mounted: %w", share, err)
	}
	defer unix.Close(fd)

	var system unix.Statfs_t
	var directory unix.Statx_t
	if err := cmp.Or(unix.Fstatfs(fd, &system), unix.Statx(fd, "", unix.AT_EMPTY_PATH, 0, &directory)); err != nil {
		return fmt.Errorf("the share %s has failed: %w", share, err)
	}

	isMountPoint := directory.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 && system.Type != unix.AUTOFS_SUPER_MAGIC
	if !isMountPoint && !safepath.IsRemote(&system) {
		return fmt.Errorf("the share %s is not mounted", share)
	}
	return nil
}

// hungAfter is how long a share may take to answer. The disks of a NAS may have to spin up first.
const hungAfter = 30 * time.Second

// Shares watches whether shares are mounted. It is not safe for concurrent use. The zero value is ready to use.
type Shares struct {
	probes map[string]*probe
	check  func(share string) error // replaces checkMounted in tests
}

type probe struct {
	began  time.Time
	result chan error // nil unless a check is running
	err    error
}

// Poll returns, for each share, why it cannot be used, or nil. It never blocks: it reports the results of earlier checks, and
// starts the next.
//
// A share counts as usable until its first result, so that a restart of runnerd moves no workload. Every launch checks for
// itself.
func (s *Shares) Poll(shares []string) map[string]error {
	probes, results := map[string]*probe{}, map[string]error{}
	for _, share := range shares {
		p := cmp.Or(probes[share], s.probes[share], new(probe))
		select {
		case p.err = <-p.result:
			p.result = nil
		default:
		}

		if p.result == nil {
			s.start(p, share)
		} else if time.Since(p.began) > hungAfter {
			p.err = fmt.Errorf("the share %s does not answer", share)
		}

		probes[share], results[share] = p, p.err
	}

	s.probes = probes
	return results
}

func (s *Shares) start(p *probe, share string) {
	check := checkMounted
	if s.check != nil {
		check = s.check
	}

	result := make(chan error, 1)
	p.began, p.result = time.Now(), result
	go func() { result <- check(share) }()
}
