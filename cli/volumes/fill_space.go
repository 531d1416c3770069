package volumes

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

const (
	blockSize = 4096
	// groupOverhead is for the log and the journal of a new synchronous volume.
	groupOverhead = 96 << 20
	// changingAge is how recently a file must have changed to be expected to change again during a copy.
	changingAge = time.Hour

	// A last pass takes about this long on a small server with an SSD.
	passTime     = time.Second           // for each volume
	fileTime     = 20 * time.Microsecond // for each file
	compareRate  = 500 << 20             // bytes per second, for the files that may have changed
	snapshotRate = 150 << 20             // bytes per second, for the first snapshot of a snapshot volume
)

// Storage says how a volume group is stored.
type Storage struct {
	IsSynchronous bool
	Replicas      int
	Quota         uint64 // in bytes; 0 means none
}

// StorageOf returns the storage that the workloads of a group ask for.
func StorageOf(users []*workload.Spec) (s Storage) {
	sizes := map[string]uint64{}
	for _, spec := range users {
		s.IsSynchronous = s.IsSynchronous || spec.IsSync()
		s.Replicas = max(s.Replicas, int(spec.ReplicationFactor))
		for _, v := range spec.Volumes {
			sizes[v.Name] = max(sizes[v.Name], uint64(v.SizeMiB)<<20)
		}
	}
	s.Replicas = cmp.Or(s.Replicas, workload.ReplicationFactorDefault)

	// The volumes of a synchronous group share the sum of their sizes, if each has one.
	for _, size := range sizes {
		if size == 0 || !s.IsSynchronous {
			return Storage{IsSynchronous: s.IsSynchronous, Replicas: s.Replicas}
		}
		s.Quota += size
	}
	return s
}

// treeSize describes the source of a fill. Its fields are in the order of the line lineSize.
type treeSize struct {
	files    uint64
	bytes    uint64 // on a disk
	changing uint64 // the part of bytes that a last pass is expected to read
}

// Space compares the directories that would fill volumes with the hosts' free space. All sizes are in bytes.
type Space struct {
	Files, Bytes uint64 // of the directories
	Needed       uint64 // on each host that gets a replica
	Free         uint64 // for volumes on Host
	// Host is the name of the host whose disk decides whether the volumes fit. It is "" if nothing is copied, or no host reports its space.
	Host string
	// LastPass is about how long the last passes take, if early passes come before them.
	LastPass time.Duration

	directories []string
	overQuota   error
}

// Err returns the reason why the copy cannot succeed, and the alternatives, or nil.
func (s Space) Err() error {
	if s.overQuota != nil || s.Host == "" || s.Needed <= s.Free {
		return s.overQuota
	}

	return fmt.Errorf("the copy of %s (%s) needs %s on %s, where only %s is free for volumes\n"+
		"  Free %s there, or give /var/lib/colloid a larger disk. Volumes leave a part of each disk to the host.\n"+
		"  Or leave a large directory where it is, without replicas: mount it by its absolute path, and keep the service on that host.",
		strings.Join(s.directories, ", "), volumeSize(s.Bytes), volumeSize(s.Needed), s.Host, volumeSize(s.Free),
		volumeSize(s.Needed-s.Free))
}

// CheckSpace refuses directories that would not fit into their volumes. The sizes are estimates, so force makes that a warning.
func (f *Filler) CheckSpace(ctx context.Context, s *client.Session, force bool) error {
	space, err := f.MeasureSpace(ctx, s)
	if err != nil {
		return exit.Errorf(exit.Failed, "nothing was written: %w", err)
	}

	shortage := space.Err()
	switch {
	case shortage == nil:
		return nil
	case force:
		s.App.TalkOnce("warning: %v", shortage)
		return nil
	}
	return exit.Errorf(exit.Failed, "nothing was written, because %w\n  To try the copy anyway, deploy with --force.", shortage)
}

// MeasureSpace sums up the pending volumes that have no data yet. It changes nothing.
func (f *Filler) MeasureSpace(ctx context.Context, s *client.Session) (space Space, err error) {
	if len(f.Pending) == 0 {
		return space, nil
	}

	status, err := s.Status()
	if err != nil {
		return space, err
	}

	replicas, newGroups := 1, map[string]bool{}
	for _, fill := range f.Pending {
		c := &Client{ctx: ctx, app: f.App, session: s, status: status, timeout: f.Timeout}
		cached, isDue := c.findCached(fill)
		if !isDue {
			continue
		}

		size, err := fill.measure(ctx, s)
		if err != nil {
			return space, err
		}
		if size.files == 0 {
			continue
		}

		space.add(fill, size, cached)
		replicas = max(replicas, fill.Storage.Replicas)
		if c.Name == "" && fill.Storage.IsSynchronous && !newGroups[fill.Group] {
			newGroups[fill.Group] = true
			space.Needed += groupOverhead
		}
	}

	if space.Files > 0 {
		space.Host, space.Free = decidingHost(status, replicas)
	}
	return space, nil
}

// findCached returns the bytes that an earlier copy has left for a volume. isDue is false if the volume has data, or may have.
func (c *Client) findCached(f *Fill) (cached uint64, isDue bool) {
	wasFilled := !f.IsNew && (!f.IsAwaited || f.hasRunIn(c.status))
	if f.IsMissing() || f.IsRestore || wasFilled {
		return 0, false
	}
	if !slices.ContainsFunc(c.status.Volumes, func(v api.VolumeStatus) bool { return v.Name == f.Group }) {
		return 0, true
	}

	reply, err := c.listGroup(f.Group)
	_, exists := reply.GetVolumes()[f.Volume]
	return reply.GetCached()[f.Volume], err == nil && !exists
}

func (f *Fill) measure(ctx context.Context, s *client.Session) (treeSize, error) {
	if f.IsOnHost {
		return f.measureOnHost(ctx, s)
	}
	if f.err != nil { // the fill reports it
		return treeSize{}, nil
	}
	return f.tree.review(s.App.TalkOnce), nil
}

func (s *Space) add(f *Fill, size treeSize, cached uint64) {
	s.Files += size.files
	s.Bytes += size.bytes
	s.directories = append(s.directories, f.Directory)
	if quota := f.Storage.Quota; quota > 0 && size.bytes > quota {
		s.overQuota = fmt.Errorf("%s has %s, but volume %s is limited to %s\n  Raise the volume's size.",
			f.Directory, volumeSize(size.bytes), f.Volume, volumeSize(quota))
	}

	needed := size.bytes
	if f.Storage.IsSynchronous {
		needed += size.bytes / 32 // for ext4's own tables
	} else {
		needed += size.bytes // the owner of a snapshot volume stores both the files and their snapshot
		s.LastPass += timeFor(size.bytes, snapshotRate)
	}

	s.Needed += needed - min(cached, needed)
	s.LastPass += passTime + time.Duration(size.files)*fileTime + timeFor(size.changing, compareRate)
}

func timeFor(bytes, bytesPerSecond uint64) time.Duration {
	return time.Duration(bytes*1000/bytesPerSecond) * time.Millisecond
}

// decidingHost returns the host with the least free space among the roomiest majority of some replicas, which is what a volume needs.
// A host that does not report its space may have plenty.
func decidingHost(status *api.Status, replicas int) (name string, free uint64) {
	hosts := slices.DeleteFunc(slices.Clone(status.Cells), func(c api.CellInfo) bool { return !c.InPlacement })
	freeMiB := func(c api.CellInfo) uint32 { return *cmp.Or(c.VolumeSpaceMiB, new(uint32(math.MaxUint32))) }
	slices.SortStableFunc(hosts, func(a, b api.CellInfo) int { return cmp.Compare(freeMiB(b), freeMiB(a)) })

	position := min(replicas, len(hosts)) / 2
	if len(hosts) == 0 || hosts[position].VolumeSpaceMiB == nil {
		return "", 0
	}

	host := hosts[position]
	return client.CellName(status, host.ID), uint64(*host.VolumeSpaceMiB) << 20
}
