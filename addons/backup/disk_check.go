package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
	"colloid.net/ipc/volumepb"
)

const (
	// sampleSegments is how many segments a check rebuilds, in memory, and sampleParts from how many parts.
	sampleSegments = 8
	sampleParts    = 2
	// fsckTimeout limits the check of one file system.
	fsckTimeout = 30 * time.Minute
)

var errMismatch = errors.New("the backup differs from the volume's snapshot")

// compareDisk is like compare for a synchronous volume.
func (u *unit) compareDisk(ctx context.Context, known catalog, s state) (isWrong bool, err error) {
	snapshot, _ := hex.DecodeString(s.Content) // volumed does not find an invalid one
	if len(snapshot) == 0 {
		return false, errSnapshotGone
	}

	d, err := u.source.openDisk(ctx, s.Name, snapshot)
	if err != nil {
		return false, err
	}
	defer d.close()

	err = compareSample(ctx, pacedStorage{u.repository, u.backgroundPace()}, known, s, d)
	return errors.Is(err, errMismatch), err
}

// compareSample rebuilds some segments of a state from its checkpoint and its differences, and compares them with the snapshot from
// which the state was saved. That shows a block that a difference should have had, which no hash in the repository can.
func compareSample(ctx context.Context, from storage, known catalog, s state, d disk) error {
	pieces, err := known.findChain(s.in.ID, s.Name)
	if err != nil {
		return err
	}

	segments, err := loadManifest(ctx, from, pieces[0])
	if err != nil {
		return err
	}

	// The volume keeps the snapshot of the last day, which need not be that of the checkpoint.
	day := pieces[0]
	for i := 1; i < len(pieces) && pieces[i].isStandalone(); i++ {
		day = pieces[i]
	}

	changed, err := d.changes(day.checkpoint.Content)
	if err != nil {
		return fmt.Errorf("list the blocks changed since the full backup: %w", err)
	}

	offsets := chooseSample(segments, changed, d.used())
	sums, err := d.hash(offsets)
	if err != nil {
		return fmt.Errorf("hash a sample of the volume's blocks: %w", err)
	}

	rebuilt := map[int64][]byte{}
	for _, offset := range offsets {
		rebuilt[offset] = make([]byte, blocks.SegmentSize)
	}

	a := newAssembler(s.Name, s.DiskSize, func(offset int64, data []byte) error {
		if segment := rebuilt[blocks.Segment(offset).Offset]; segment != nil {
			copy(segment[offset%blocks.SegmentSize:], data)
		}
		return nil
	})
	sampled := segments.where(func(offset int64, _ segment) bool { return rebuilt[offset] != nil })
	if err := a.run(ctx, from, known, pieces[1:], sampled); err != nil {
		return err
	}

	lost := addLoss(d.lost(), s.Loss)
	for i, offset := range offsets {
		if sha256.Sum256(rebuilt[offset]) != sums[i] && !lost.Touches(offset) {
			return fmt.Errorf("%w in the segment at byte %d", errMismatch, offset)
		}
	}
	return nil
}

// chooseSample returns random segments, those that have changed first. restic cannot seek in a part, so they come from few parts.
func chooseSample(stored manifest, changed, used blocks.Set) (sample []int64) {
	parts := map[string]bool{}
	for _, set := range []blocks.Set{changed, used} {
		offsets := set.Segments()
		rand.Shuffle(len(offsets), func(i, k int) { offsets[i], offsets[k] = offsets[k], offsets[i] })

		for _, offset := range offsets {
			part := stored[offset].part
			isCheap := parts[part] || len(parts) < sampleParts
			if isCheap && len(sample) < sampleSegments && !slices.Contains(sample, offset) {
				parts[part] = true
				sample = append(sample, offset)
			}
		}
	}
	return sample
}

// watchFileSystems checks the synchronous volumes whenever that is due, until ctx is cancelled. It does not use the repository, so a
// slow e2fsck delays no backup.
func (u *unit) watchFileSystems(ctx context.Context) {
	for ; ctx.Err() == nil; sleep(ctx, min(u.policy().CheckEvery, time.Minute)) {
		if !u.holds((*schedule).isFsckDue) {
			continue
		}

		var last api.Backup
		u.update(func(s *schedule, now time.Time) { last = s.last(now) })
		corruption, isComplete := u.source.checkFileSystems(ctx, last.Volumes)
		if ctx.Err() != nil {
			return
		}

		u.update(func(s *schedule, now time.Time) {
			s.memory.FileSystemsChecked = now
			if !isComplete { // the check is repeated within a day, and clears no alarm
				s.memory.FileSystemsChecked = now.Add(min(0, archiveInterval-s.policy.CheckEvery))
				corruption = cmp.Or(corruption, s.memory.Corruption)
			}
			s.memory.Corruption = corruption
			s.fsckNotBefore = now.Add(min(s.policy.CheckEvery, time.Hour))
		})
	}
}

// isFsckDue leaves the check to the hosts that have made a backup. It is repeated sooner while an alarm has to be cleared.
func (s *schedule) isFsckDue(now time.Time) bool {
	if s.memory.Cluster != s.cluster || s.last(now).ID == "" || now.Before(s.fsckNotBefore) {
		return false
	}
	return s.memory.Corruption != "" || now.Sub(s.memory.FileSystemsChecked).Abs() >= s.policy.CheckEvery
}

// checkFileSystems describes the first damaged file system among some volumes, and reports whether it could check them all.
func (s source) checkFileSystems(ctx context.Context, volumes []api.BackupVolume) (first string, isComplete bool) {
	isComplete = true
	for _, v := range volumes {
		if v.DiskSize == 0 || ctx.Err() != nil {
			continue
		}

		damage, err := s.checkFileSystem(ctx, v.Name)
		if err != nil && !errors.Is(err, errVolumeRemoved) {
			slog.Warn("cannot check a file system", "volume", v.Name, "error", err)
			isComplete = false
		}
		first = cmp.Or(first, damage)
	}
	return first, isComplete
}

// checkFileSystem runs e2fsck on a view of a synchronous volume, because a backup of blocks copies a corrupt file system without
// noticing. It returns a description of the damage, or "".
func (s source) checkFileSystem(ctx context.Context, name string) (damage string, err error) {
	ctx, cancel := context.WithTimeout(ctx, fsckTimeout)
	defer cancel()

	v, err := s.openVolume(ctx, name)
	if err != nil {
		return "", err
	}
	defer v.close()

	reply, err := v.call(ctx, &volumepb.Request{Operation: volumepb.Operation_OPERATION_CHECK}, nil)
	if err != nil || reply.Clean {
		return "", err
	}
	return fmt.Sprintf("the file system of volume %s is damaged, and new backups copy the damage: run `%s`",
		name, cmdline.Format("colloid volumes fsck %s", name)), nil
}
