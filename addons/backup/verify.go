package backup

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"log/slog"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
)

const (
	// A verification saves its findings after stepTime, or once it has findingsMax. Any host can go on from there.
	stepTime    = 10 * time.Minute
	findingsMax = 200
	// tarBlockSize is the size of a header in an archive, and the unit of its padding.
	tarBlockSize = 512
)

// verifier reads files of the repository, and saves its findings there.
type verifier struct {
	storage storage
	cluster string
}

// read judges some files in steps. It fails only if it cannot tell whether they are damaged.
func (v verifier) read(ctx context.Context, files []storedFile) error {
	var found []string
	seen := map[string]bool{}
	began := time.Now()

	for _, f := range files {
		if seen[f.snapshot()] {
			continue
		}
		seen[f.snapshot()] = true

		isDamaged, err := v.judge(ctx, f)
		if err != nil {
			return err
		}

		tag := tagIntact
		if isDamaged {
			tag = tagDamaged
		}
		found = append(found, tag+f.snapshot())

		if isDamaged || len(found) == findingsMax || time.Since(began) > stepTime {
			if err := v.record(ctx, found...); err != nil {
				return err
			}
			found, began = nil, time.Now()
		}
	}
	return v.record(ctx, found...)
}

// judge tells damage from an outage or a concurrent prune: a damaged file fails twice, while the destination answers.
func (v verifier) judge(ctx context.Context, f storedFile) (isDamaged bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, maintenanceTimeout)
	defer cancel()

	var failure error
	for range 2 {
		failure = readFile(ctx, v.storage, f)
		if failure == nil {
			return false, nil
		}
		if _, err := v.storage.list(ctx); err != nil {
			return false, err
		}
	}

	slog.Error("a backup is damaged", "error", failure)
	return true, nil
}

// record saves findings. It waits for a repository that is being pruned.
func (v verifier) record(ctx context.Context, found ...string) error {
	if len(found) == 0 {
		return nil
	}

	write := func(_ context.Context, to io.Writer) error {
		_, err := fmt.Fprintln(to, strings.Join(found, "\n"))
		return err
	}

	const interval = 5 * time.Second
	for began := time.Now(); ; sleep(ctx, interval) {
		_, err := v.storage.save(ctx, v.cluster, findingsFile, append([]string{tagBackup + newID()}, found...), write)
		if err == nil {
			return nil
		}
		if errors.Is(err, errLocked) && time.Since(began) < lockedDelay {
			continue
		}

		if id, isDamaged := strings.CutPrefix(found[len(found)-1], tagDamaged); isDamaged {
			return fmt.Errorf("restic's snapshot %.8s is DAMAGED, and that finding cannot be saved: %w", id, err)
		}
		return fmt.Errorf("save the findings: %w", err)
	}
}

// readFile reads a whole file and checks its format. restic's hashes are not enough, because its repair shortens a file.
func readFile(ctx context.Context, from storage, f storedFile) error {
	if f.name == manifestFile {
		_, err := loadManifest(ctx, from, f.entry)
		return err
	}

	return eachFile(ctx, from, []*entry{f.entry}, f.name, func(e *entry, content io.Reader) error {
		digest, isImage := strings.CutPrefix(f.name, imagePrefix)
		switch {
		case isImage:
			return checkImage(content, digest)
		case f.name == e.definitionsFile():
			return checkHash(content, sha256.New(), e.definitions)
		}
		return checkArchive(content, f.name == segmentsFile || f.name == differencesFile)
	})
}

// checkHash adds the rest of a file to a hash, and compares the result with hexadecimal digits.
func checkHash(rest io.Reader, sum hash.Hash, want string) error {
	if _, err := io.Copy(sum, rest); err != nil {
		return err
	}
	if hex.EncodeToString(sum.Sum(nil)) != want {
		return errors.New("the file does not match its hash")
	}
	return nil
}

// checkImage accepts both forms that writeImage produces: an archive, and a bare module or executable.
func checkImage(content io.Reader, digest string) error {
	sum := sha256.New()
	if checkArchive(io.TeeReader(content, sum), withoutBlocks) == nil {
		return nil
	}
	return checkHash(content, sum, digest)
}

// withoutBlocks is a value for the hasBlocks argument of checkArchive.
const withoutBlocks = false

// checkArchive fails unless a tar archive is complete. With hasBlocks, it verifies the members that are named by their hashes.
func checkArchive(content io.Reader, hasBlocks bool) error {
	var size byteCounter
	content = io.TeeReader(content, &size)
	buffer := make([]byte, blocks.SegmentSize)

	for archive := tar.NewReader(content); ; {
		header, err := archive.Next()
		if err == io.EOF {
			break
		}
		if err == nil && hasBlocks && strings.Contains(path.Base(header.Name), ".") {
			_, _, err = readMember(archive, header, buffer)
		}
		if err != nil {
			return fmt.Errorf("read the archive: %w", err)
		}
	}

	// After a gap, zeros in a member can pass for the end.
	rest, err := io.ReadAll(io.LimitReader(content, blocks.SegmentSize))
	if err != nil {
		return err
	}

	isPadding := len(rest) < blocks.SegmentSize && len(bytes.Trim(rest, "\x00")) == 0
	if !isPadding || size.Load() == 0 || size.Load()%tarBlockSize != 0 {
		return errors.New("the archive is incomplete")
	}
	return nil
}

// files returns the files of the entries that the finished backups need, newest first.
func (c catalog) files() (files []storedFile) {
	needed := c.neededBy(c.where(isAny))
	for _, e := range c {
		if !needed[e] {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(e.snapshots)) {
			files = append(files, storedFile{e, name})
		}
	}
	return files
}

// filesOfNewest returns the files of each volume's newest state.
func (c catalog) filesOfNewest() (files []storedFile) {
	byID := c.byID()
	for name, s := range c.states() {
		files = append(files, filesOf(name, s.in.chain(name, byID), byID)...)
	}
	return files
}

// notReadSince filters files in place.
func notReadSince(since time.Time, files []storedFile) []storedFile {
	return slices.DeleteFunc(files, func(f storedFile) bool { return f.verdict().read.After(since) })
}

// doubtful returns the files that a repair has rewritten, and the damaged ones that it may have healed since a time.
func (c catalog) doubtful(since time.Time) []storedFile {
	return slices.DeleteFunc(notReadSince(since, c.files()), func(f storedFile) bool {
		v := f.verdict()
		isUnknown := v.isRewritten && v.read.IsZero()
		return !v.isDamaged && !isUnknown
	})
}

// replacements returns the unread files that stand in for damaged ones in the newest backup. They may share the damaged data.
func (c catalog) replacements() (files []storedFile) {
	var names []string
	for _, e := range c {
		names = append(names, e.Damaged...)
	}

	byID, states := c.byID(), c.states()
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if s, isVolume := states[name]; isVolume {
			files = append(files, filesOf(name, []*entry{s.origin}, byID)...)
		} else if e := c.newest(isAny); e != nil {
			files = append(files, e.filesBesideVolumes(byID)...)
		}
	}
	return notReadSince(time.Time{}, files)
}

// unverified returns the volumes whose periodic verification is due, and the files that are left to read for it.
func (c catalog) unverified(every time.Duration, now time.Time) (volumes []string, files []storedFile) {
	full := c.newest(isFull)
	if every == 0 || full == nil {
		return nil, nil
	}

	// A new repository has just had all its data uploaded, and the hosts have their first users.
	if now.Sub(c.since(isAny)) < min(every, archiveInterval) {
		return nil, nil
	}

	byID := c.byID()
	for _, v := range full.Volumes {
		if now.Sub(full.links[v.Name].verified).Abs() >= every {
			volumes = append(volumes, v.Name)
			files = append(files, filesOf(v.Name, full.chain(v.Name, byID), byID)...)
		}
	}
	if len(volumes) > 0 {
		files = append(files, full.filesBesideVolumes(byID)...)
	}
	return volumes, notReadSince(now.Add(-every/2), files)
}

func verifiedTags(volumes []string) (tags []string) {
	for _, name := range volumes {
		tags = append(tags, tagVerified+name)
	}
	return tags
}

// dueReading returns the files that this host should read now, and the volumes that are verified afterwards. Routine reading is left
// to the host that has made the newest full backup, so one host does it, and another takes over within a day.
func (s *schedule) dueReading(now time.Time) (volumes []string, files []storedFile) {
	own := s.catalog.of(s.cluster, now)
	if full := own.newest(isFull); full == nil || full.ID != s.memory.LastFull {
		return nil, s.suspects
	}

	volumes, files = own.unverified(s.policy.VerifyEvery, now)
	doubtful := own.doubtful(now.Add(-min(s.policy.CheckEvery, archiveInterval)))
	return volumes, slices.Concat(s.suspects, own.replacements(), doubtful, files)
}

// suspect has a file verified soon, if an error says that it could not be read.
func (u *unit) suspect(err error) {
	failure, isOfFile := errors.AsType[*pieceError](err)
	if !isOfFile {
		return
	}

	u.update(func(s *schedule, _ time.Time) {
		if f := (storedFile{failure.entry, failure.file}); !f.isDamaged() && len(s.suspects) < findingsMax {
			s.suspects = append(s.suspects, f)
		}
	})
}

// watchFiles reads the files that are due, until ctx is cancelled. It needs no turn and no lock, so it delays no backup.
func (u *unit) watchFiles(ctx context.Context) {
	const interval = 15 * time.Second
	for ; ctx.Err() == nil; sleep(ctx, min(u.policy().CheckEvery, interval)) {
		if u.holds(func(s *schedule, now time.Time) bool {
			return s.listing.failure != nil || now.Before(s.reading.notBefore)
		}) {
			continue
		}

		err := u.readDue(ctx)
		u.update(func(s *schedule, now time.Time) {
			if err == nil || ctx.Err() != nil {
				s.reading.succeed(now)
				return
			}

			slog.Error("cannot verify the backups", "error", err)
			s.reading.fail(fmt.Errorf("verify the backups: %w", err), now, archiveInterval)
		})
	}
}

func (u *unit) readDue(ctx context.Context) error {
	var volumes []string
	var files []storedFile
	var suspects int
	u.update(func(s *schedule, now time.Time) {
		volumes, files = s.dueReading(now)
		suspects = len(s.suspects)
	})
	if len(volumes)+len(files) == 0 || u.isMaintaining.Load() {
		return nil
	}

	if _, err := u.verifyFiles(ctx, u.backgroundPace(), files, verifiedTags(volumes)...); err != nil {
		return err
	}

	u.update(func(s *schedule, _ time.Time) { s.suspects = s.suspects[suspects:] })
	return nil
}

// verifyFiles reads some files, adds further findings, and returns the catalog with the result.
func (u *unit) verifyFiles(ctx context.Context, p *pace, files []storedFile, further ...string) (catalog, error) {
	v := verifier{storage: pacedStorage{u.repository, p}}
	u.update(func(s *schedule, _ time.Time) { v.cluster = s.cluster })

	if err := v.read(ctx, files); err != nil {
		return nil, err
	}
	if err := v.record(ctx, further...); err != nil {
		return nil, err
	}
	return u.list(ctx)
}

// readBack returns a backup that has just been made, with any damage that it shares with earlier ones.
func (u *unit) readBack(ctx context.Context, b api.Backup) (_ api.Backup, err error) {
	var known catalog
	u.update(func(s *schedule, now time.Time) { known = s.catalog.of(b.Cluster, now) })

	if files := known.replacements(); len(files) > 0 {
		known, err = u.verifyFiles(ctx, nil, files)
		if err != nil {
			return b, fmt.Errorf("backup %s was saved, but cannot be verified: %w", b.ID, err)
		}
	}

	if e := known.byID()[b.ID]; e != nil {
		b.Damaged = e.Damaged
	}
	return b, nil
}

// verifyAll serves api.BackupVerify.
func (u *unit) verifyAll(ctx context.Context) (result api.BackupVerification, err error) {
	if !u.verifyMutex.TryLock() {
		return result, errors.New("another verification is running")
	}
	defer u.verifyMutex.Unlock()

	before, err := u.list(ctx)
	if err != nil {
		return result, err
	}

	// restic reads shared data only once. Each file has to be read only to find out which backups need the damaged data.
	files := before.doubtful(time.Now())
	switch err := u.repository.run(ctx, nil, nil, "check", "--quiet", "--no-lock", "--read-data"); {
	case errors.Is(err, errDamaged):
		result.Problem = err.Error()
		files = before.files()
	case err != nil:
		return result, fmt.Errorf("check the repository: %w", err)
	default:
		u.update(func(s *schedule, now time.Time) {
			s.memory.Damage = ""
			s.maintenance.succeed(now) // it is repeated if it still has work
		})
	}

	after, err := u.verifyFiles(ctx, nil, files)
	if err != nil {
		return result, err
	}

	// A destination that is full or read-only can be verified too.
	if _, err := u.verifyFiles(ctx, nil, nil, verifiedTags(slices.Sorted(maps.Keys(before.states())))...); err != nil {
		slog.Warn("cannot record the time of the verification", "error", err)
	}

	wasRead := before.where(isAny).byID()
	result.Backups = after.where(func(e *entry) bool { return wasRead[e.ID] != nil }).backups()
	return result, nil
}
