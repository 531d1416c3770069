package backup

import (
	"archive/tar"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// capturesMax limits the volumes of a project that take their snapshots at the same time. Each needs two of the
// streaming connections that meshd allows this user. Half of those are left for restores, and for connections that are closing.
const capturesMax = api.StreamingUserMax / 4

var (
	// errNothingToSave keeps a cluster that is new, or was emptied by mistake, from making a backup that a restore would choose.
	errNothingToSave = errors.New("the cluster has no workloads, so there is nothing to back up")
	// errUnchanged ends a scheduled backup that would equal the newest one.
	errUnchanged = errors.New("nothing has changed")
	// errEvicted ends the first attempt at a backup that has lost a snapshot. The second takes new ones, or reads the present data.
	errEvicted = errors.New("a snapshot was deleted during the backup")
)

// heldError is the reason why a backup lacks a workload that a restore or a move holds, or its volume.
type heldError struct{ isMove bool }

func (e heldError) Error() string {
	if e.isMove {
		return "it is being moved from Docker"
	}
	return "it is being restored"
}

// isFault reports whether a part is missing for another reason than work in progress. If such work takes too long, or is
// abandoned, its project becomes overdue.
func isFault(err error) bool {
	_, isHeld := errors.AsType[heldError](err)
	return err != nil && !isHeld && !errors.Is(err, errUploading)
}

// job is one backup in progress.
//
// It first has each volume store a snapshot, and then reads only stored snapshots. So however slow the destination is, the
// volumes can take further snapshots and be restored.
type job struct {
	entry
	source     source
	repository *repository
	catalog    catalog         // the earlier backups
	distrusted map[string]bool // see schedule
	failures   []error         // one for each element of Missing

	every         time.Duration // see Policy
	requestedAt   time.Time     // zero for a scheduled backup
	isRepeated    bool          // the request has been deferred before
	mustBeFull    bool          // the request asks for that
	acceptsOlder  bool          // see api.BackupAcceptOlder
	isFullOverdue bool          // a full backup must not wait any longer for a checkpoint

	isUploadElsewhere bool // see schedule
	isSecondAttempt   bool // see errEvicted

	// pace is that of the backup, and backgroundPace that of a long upload which nothing waits for. Either may be nil.
	pace, backgroundPace *pace

	// These are for synchronous volumes.
	storage         storage
	uploader        *uploader
	uploadWait      time.Duration
	saveCheckpoint  func(ctx context.Context, c *checkpointer, destination uint64) error
	withDisk        func(ctx context.Context, c *capture, work func(disk) error) error
	largeDifference uint64
	uploadErrors    map[string]error // by volume
}

// capture is the state of a volume that a job saves.
type capture struct {
	api.BackupVolume
	link
	volume   *volume
	snapshot []byte           // nil if a synchronous volume has no space for one
	base     api.BackupVolume // the state from which a difference leads
	err      error

	last      state           // the volume's newest in the catalog, or zero
	trusted   map[string]bool // the contents from which the volume can make a difference
	needsBase bool            // see catalog.needsNewBase
	isLarge   bool            // its changes are too large for the shared differencesFile
}

func (c *capture) isDisk() bool { return c.volume.Replication == api.ReplicationSync }

func newJob(from source, to *repository, isRequested bool) *job {
	j := &job{source: from, repository: to, distrusted: map[string]bool{}}
	j.Backup = api.Backup{ID: newID(), Time: time.Now().UTC(), Requested: isRequested}
	j.links = map[string]link{}

	j.storage = to
	j.uploader = &uploader{}
	j.uploadWait = uploadWait
	j.saveCheckpoint = from.saveCheckpoint
	j.withDisk = from.withDisk
	j.largeDifference = largeDifference
	j.uploadErrors = map[string]error{}
	return j
}

func (j *job) paced() storage { return pacedStorage{j.storage, j.pace} }

// save makes the backup. A volume or a workload that cannot be read does not keep the others from being saved: the backup
// is then incomplete, and there is an error. With errUnchanged, the result has the ID of the backup that is still current.
func (j *job) save(ctx context.Context) (api.Backup, error) {
	err := j.run(ctx)
	if errors.Is(err, errEvicted) {
		j.ID = newID() // what the first attempt has stored must not pass for a part of the second
		j.isSecondAttempt = true
		err = j.run(ctx)
	}

	if errors.Is(err, errUnchanged) {
		return j.Backup, err
	} else if err != nil {
		return api.Backup{}, err
	}

	err = j.shortfall()
	return j.Backup, err
}

// shortfall sets Incomplete, and returns what a finished backup lacks, or nil.
func (j *job) shortfall() error {
	uploadErr := j.uploadError()
	if len(j.failures) == 0 {
		return uploadErr
	}

	cause := j.failures[max(0, slices.IndexFunc(j.failures, isFault))]
	if len(j.failures) > 1 {
		cause = fmt.Errorf("%w; %d more are missing", cause, len(j.failures)-1)
	}

	j.Incomplete = j.incompleteProjects()
	if uploadErr != nil && !isFault(cause) { // work in progress must not hide a failure
		return fmt.Errorf("the backup lacks %s; for the rest, %w", strings.Join(j.Missing, ", "), uploadErr)
	}
	if len(j.Incomplete) == 0 {
		return fmt.Errorf("all projects are saved, but the backup is incomplete: %w", cause)
	}
	return fmt.Errorf("%d of %d projects are saved, and the backup is incomplete for %s: %w",
		len(j.Projects)-len(j.Incomplete), len(j.Projects), strings.Join(j.Incomplete, ", "), cause)
}

// uploadError reports a checkpoint that has failed. The backup is complete without it, but the volume's chain keeps growing.
func (j *job) uploadError() error {
	for _, v := range j.Volumes {
		if err := j.uploadErrors[v.Name]; err != nil {
			return fmt.Errorf("all changes are saved, but the full backup of %s has failed: %w", v.Name, err)
		}
	}
	return nil
}

func (j *job) run(ctx context.Context) error {
	status, err := j.awaitRestores(ctx)
	if err != nil {
		return fmt.Errorf("read the status: %w", err)
	}

	definitions, err := j.source.definitions(status)
	if err != nil {
		return fmt.Errorf("read the workloads: %w", err)
	}
	if len(definitions) == 0 {
		return errNothingToSave
	}

	// A workload that was applied in the meantime may have brought a volume, and one that was deleted may have lost its own.
	earlierVolumes := status.Volumes
	status, err = j.source.status()
	if err != nil {
		return fmt.Errorf("list the volumes: %w", err)
	}
	status.Volumes = append(status.Volumes, earlierVolumes...)

	j.Cluster = status.Cell.Cluster
	j.catalog = j.catalog.of(j.Cluster, j.Time)
	captures := j.captureAll(ctx, status, definitions)
	if err := j.refuseSuperseded(captures); err != nil {
		return err
	}
	if err := j.plan(ctx, captures, j.destinationID(status.Cell.ID)); err != nil {
		return err
	}
	if err := j.saveVolumes(ctx, captures); err != nil {
		return err
	}

	for _, image := range status.Images {
		if err := j.saveImage(ctx, status.Cell.ID, image, definitions); err != nil {
			return fmt.Errorf("save image %s: %w", image.Digest, err)
		}
	}

	return j.finish(ctx, definitions)
}

// restoreWait is how long a scheduled backup waits for a restore or a copy, whose project it would have to leave out.
const restoreWait = 2 * time.Minute

// awaitRestores returns the status once no project is held, or after restoreWait. It does not wait for a workload that the
// previous backup lacks too, because an abandoned restore would then delay every backup of the other projects.
func (j *job) awaitRestores(ctx context.Context) (*api.Status, error) {
	for {
		status, err := j.source.status()
		if err != nil {
			return nil, err
		}

		missing := j.catalog.of(status.Cell.Cluster, j.Time).last().Missing
		isHeld := slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool {
			return w.Restoring && !slices.Contains(missing, w.Key)
		})
		if !isHeld || j.Requested || time.Since(j.Time) > restoreWait || ctx.Err() != nil {
			return status, ctx.Err()
		}
		sleep(ctx, time.Second)
	}
}

func (j *job) noteMissing(name string, cause error) {
	j.Missing = append(j.Missing, name)
	j.failures = append(j.failures, fmt.Errorf("%s: %w", name, cause))
}

// captureAll has the volumes take their snapshots, those of one project at the same time. The result is sorted by name.
func (j *job) captureAll(ctx context.Context, status *api.Status, definitions []definition) []*capture {
	var captures []*capture
	projects := map[string][]*capture{}
	for _, name := range volumeNames(status) {
		c := &capture{Name: name}
		project := name
		for _, d := range definitions {
			if !d.spec.IsVolumeGroup(d.Key, name) {
				continue
			}
			if d.spec.Project != "" {
				project = d.spec.Project
			}
			if d.spec.IsBeingRestored() {
				c.err = heldError{d.spec.IsBeingMoved()}
			}
		}

		captures = append(captures, c)
		if c.err == nil {
			projects[project] = append(projects[project], c)
		}
	}

	states, destination := j.catalog.states(), j.destinationID(status.Cell.ID)
	for _, project := range slices.Sorted(maps.Keys(projects)) {
		for batch := range slices.Chunk(projects[project], capturesMax) {
			var group sync.WaitGroup
			for _, c := range batch {
				group.Go(func() { c.err = j.capture(ctx, c, states[c.Name], destination, awaitedData(definitions, c.Name)) })
			}
			group.Wait()
		}
	}

	// A removed volume counts as missing if the backup has its workload, which a restore would otherwise start without data.
	return slices.DeleteFunc(captures, func(c *capture) bool {
		isUsed := slices.ContainsFunc(definitions, func(d definition) bool { return d.spec.IsVolumeGroup(d.Key, c.Name) })
		return errors.Is(c.err, errVolumeRemoved) && !isUsed
	})
}

// plan decides what to store of each volume. The synchronous ones come first, because they can postpone a full backup.
func (j *job) plan(ctx context.Context, captures []*capture, destination uint64) error {
	disks := slices.DeleteFunc(slices.Clone(captures), func(c *capture) bool { return c.err != nil || !c.isDisk() })
	if err := j.planDisks(ctx, disks, destination); err != nil {
		return err
	}

	full := j.catalog.newest(isFull)
	for _, c := range captures {
		if c.err != nil || c.isDisk() {
			continue
		}

		// A volume that the last full backup lacks gets its archive now.
		hasArchive := full != nil && c.last.in != nil && !c.last.origin.Time.Before(full.Time)
		mayUseArchive := hasArchive && !j.Full && !j.distrusted[c.Name]
		mayBuild := mayUseArchive && !j.catalog.needsNewBase(c.Name, unforced)
		switch {
		case mayBuild && c.Content == c.last.Content:
			c.link = link{piece: pieceNone, from: c.last.holder()}
		case mayBuild && c.trusted[c.last.Content] && !c.last.isChainLong():
			c.link, c.base = link{piece: pieceDifference, from: c.last.holder()}, c.last.BackupVolume
		default:
			c.link = link{piece: pieceArchive}
		}
	}
	return nil
}

// destinationID returns volumepb.Request.Destination. The same directory on two hosts is usually two repositories.
func (j *job) destinationID(cell string) uint64 {
	name := j.repository.policy.Destination
	if filepath.IsAbs(name) {
		name += cell
	}

	sum := sha256.Sum256([]byte(name))
	return binary.BigEndian.Uint64(sum[:]) | 1
}

// capture has a volume take a snapshot. last is its newest state in the catalog, or zero.
func (j *job) capture(ctx context.Context, c *capture, last state, destination uint64, awaited []string) error {
	opening, cancel := context.WithTimeout(ctx, j.servingTimeoutOf(c.Name))
	defer cancel()

	v, err := j.source.openVolume(opening, c.Name)
	if err != nil {
		return err
	}
	defer v.close()

	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_SNAPSHOT, Automatic: true, Destination: destination}
	request.Base, _ = hex.DecodeString(last.Content) // volumed does not find an invalid one
	if !j.Requested {
		request.Since = j.Time.Truncate(min(j.every, defaultPolicy.Every)).UnixNano()
	}

	c.volume, c.last = v, last
	c.Generation = v.Generation
	c.Lone = c.isDisk() && v.Factor == 1
	if c.isDisk() { // its snapshot reads no data, so a volume that takes longer is stuck, and must not hold up the others
		ctx, cancel = context.WithTimeout(ctx, diskTimeout)
		defer cancel()
	}

	reply, err := v.call(ctx, request, nil)
	if !j.acceptsOlder {
		c.Newer = last.newerThan(c.Generation, reply.GetLineage())
	}
	if reply.GetNoSpace() && c.isDisk() {
		c.Bytes = v.Bytes
		return v.checkFilled(ctx, nil, awaited)
	}
	if err != nil {
		return err
	}
	if err := describeSnapshot(&c.BackupVolume, reply); err != nil {
		return err
	}

	if c.isDisk() && reply.Lineage == nil { // its state could hide that it has gone back in time
		return errors.New("its owner cannot list its snapshots")
	}

	c.snapshot = reply.Result.Id
	c.trusted = map[string]bool{last.Content: reply.Found}
	for _, s := range append(reply.Snapshots, reply.Result) {
		if c.isDisk() {
			c.trusted[hex.EncodeToString(s.Content)] = !s.Untrusted
		}
	}

	if c.Content == last.Content {
		return nil
	}
	return v.checkFilled(ctx, c.snapshot, awaited)
}

// describeSnapshot fills in a volume's state from the reply to volumepb.Operation_OPERATION_SNAPSHOT.
func describeSnapshot(v *api.BackupVolume, reply *volumepb.Reply) error {
	if len(reply.Result.GetContent()) != sha256.Size || len(reply.Result.Id) == 0 {
		return errors.New("volumed reported no snapshot")
	}

	v.Bytes = reply.Result.Bytes
	v.Serial = max(reply.Result.Serial, reply.Lineage.GetStart())
	v.Content = hex.EncodeToString(reply.Result.Content)
	v.Time = time.Unix(0, min(reply.Captured, time.Now().UnixNano())).UTC() // the owner's clock may be ahead
	return nil
}

// servingTimeoutOf returns how long to wait for a volume to be served. The volumes that the previous backup lacks too share
// one timeout, so that a project with many broken volumes does not delay the other projects by a minute for each.
func (j *job) servingTimeoutOf(name string) time.Duration {
	missing := j.catalog.last().Missing
	if !slices.Contains(missing, name) {
		return servingTimeout
	}
	return max(servingTimeout/time.Duration(len(missing)), servingTimeoutMin)
}

// saveVolumes returns only errEvicted and the errors of the destination.
func (j *job) saveVolumes(ctx context.Context, captures []*capture) error {
	for _, c := range captures {
		if c.err == nil && c.piece == pieceArchive {
			if err := j.saveArchive(ctx, c); err != nil {
				return fmt.Errorf("save volume %s: %w", c.Name, err)
			}
		}
	}

	if slices.ContainsFunc(captures, (*capture).hasPiece) {
		write := func(ctx context.Context, w io.Writer) error { return j.writeDifferences(ctx, w, captures) }
		if _, err := j.paced().save(ctx, j.Cluster, differencesFile, []string{tagBackup + j.ID}, write); err != nil {
			return fmt.Errorf("save the incremental backup: %w", err)
		}
	}

	hasLostSnapshot := func(c *capture) bool { return errors.Is(c.err, errSnapshotGone) }
	if !j.isSecondAttempt && slices.ContainsFunc(captures, hasLostSnapshot) {
		return errEvicted
	}

	for _, c := range captures {
		j.nameLostFiles(ctx, c)
	}

	j.noteVolumes(captures)
	return ctx.Err()
}

func (j *job) noteVolumes(captures []*capture) {
	for _, c := range captures {
		if c.err != nil {
			j.noteMissing(c.Name, c.err)
			continue
		}
		j.Volumes = append(j.Volumes, c.BackupVolume)
		j.links[c.Name] = c.link
	}
}

func (c *capture) hasPiece() bool { return c.err == nil && c.piece != pieceNone }

func (j *job) saveArchive(ctx context.Context, c *capture) (err error) {
	export := func(ctx context.Context, w io.Writer) error {
		return c.volume.download(ctx, &volumepb.Request{Operation: volumepb.Operation_OPERATION_EXPORT, Snapshot: c.snapshot}, w)
	}

	c.Added, err = j.paced().save(ctx, j.Cluster, volumeFile(c.Name), []string{tagBackup + j.ID}, export)
	if failure, ok := errors.AsType[sourceError](err); ok {
		c.err = failure
		return nil
	}
	return err
}

// writeDifferences writes differencesFile. A volume that fails may leave a part of its members there, which nothing reads.
func (j *job) writeDifferences(ctx context.Context, w io.Writer, captures []*capture) error {
	archive := tar.NewWriter(w)
	for _, c := range captures {
		if !c.hasPiece() {
			continue
		}

		write := j.writeFileDifference
		if c.isDisk() {
			write = j.writeDiskDifference
		}
		if err := write(ctx, archive, c); err != nil {
			return err
		}
	}

	if err := archive.Close(); err != nil {
		return fmt.Errorf("finish the archive of changes: %w", err)
	}
	return nil
}

// writeFileDifference returns only the errors of the archive.
func (j *job) writeFileDifference(ctx context.Context, archive *tar.Writer, c *capture) error {
	members := &memberWriter{archive: archive, volume: c.Name}
	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_DIFFERENCE, Snapshot: c.snapshot}
	request.Base, _ = hex.DecodeString(c.base.Content) // volumed has found it
	c.err = c.volume.download(ctx, request, members)
	if members.err != nil {
		return members.err
	}

	// The base may be what cannot be read.
	c.Added += members.bytes
	j.distrusted[c.Name] = c.err != nil
	return nil
}

// writeDiskDifference is like writeFileDifference for a synchronous volume.
func (j *job) writeDiskDifference(ctx context.Context, archive *tar.Writer, c *capture) error {
	d, err := j.source.openDisk(ctx, c.Name, c.snapshot)
	if err != nil {
		c.err = err
		return nil
	}
	defer d.close()

	written, err := writeDifference(archive, c.Name, d, c.base)
	if failure, ok := errors.AsType[sourceError](err); ok {
		c.err = failure
		return nil
	}

	c.Added += written
	c.DiskSize = d.size
	c.Loss = lossOf(d.lost())
	return err
}

func (j *job) noteDefinitions(definitions []definition) {
	for _, d := range definitions {
		if d.Problem != "" {
			j.noteMissing(d.Key, cmp.Or(d.hold, errors.New(d.Problem)))
		}
		j.noteNeeds(d)
	}
}

// finish completes the backup with its definitions, unless it equals the newest one.
func (j *job) finish(ctx context.Context, definitions []definition) error {
	j.noteDefinitions(definitions)
	j.needs = slices.Compact(slices.Sorted(slices.Values(j.needs)))
	j.Projects = slices.Compact(slices.Sorted(slices.Values(j.Projects)))
	j.noteRestored(definitions)

	hash := sha256.New()
	if err := writeDefinitions(hash, definitions); err != nil {
		return err
	}

	j.definitions = hex.EncodeToString(hash.Sum(nil))
	if previous := j.catalog.newest(isAny); previous != nil && j.repeats(previous) {
		j.ID = previous.ID
		return errUnchanged
	}

	write := func(_ context.Context, w io.Writer) error { return writeDefinitions(w, definitions) }
	if _, err := j.repository.save(ctx, j.Cluster, j.definitionsFile(), j.tags(), write); err != nil {
		return fmt.Errorf("save the workloads: %w", err)
	}

	j.Finished = time.Now().UTC()
	return nil
}

// writeDefinitions writes one or more definitions as a JSON array, one at a time. Encoding all at once takes many times the
// size of all secrets and files, so the files of one project could use up the memory of a small host.
func writeDefinitions(w io.Writer, definitions []definition) error {
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false) // that would take six bytes for each "<", and a restore limits the size of the file

	separator := "["
	for _, d := range definitions {
		if _, err := io.WriteString(w, separator); err != nil {
			return err
		}
		if err := encoder.Encode(d.BackupDefinition); err != nil {
			return fmt.Errorf("write the definition of %s: %w", d.Key, err)
		}
		separator = ","
	}

	// No newline follows, because a restore compares the digest of the file with that of the JSON value.
	_, err := io.WriteString(w, "]")
	return err
}

// noteNeeds records a workload's project, and the parts of the backup that it needs. Only parts that can go missing get a tag.
func (j *job) noteNeeds(d definition) {
	project := d.spec.ProjectName(d.Key)
	if !workload.ValidName(project) {
		return
	}

	j.Projects = append(j.Projects, project)

	var names []string
	if d.Problem != "" {
		names = []string{d.Key}
	}
	for _, name := range slices.Concat(slices.Collect(maps.Keys(j.links)), j.Missing) {
		if workload.ValidVolumeGroup(name) && d.spec.IsVolumeGroup(d.Key, name) {
			names = append(names, name)
		}
	}

	for _, name := range names {
		j.needs = append(j.needs, project+":"+name)
	}
}

// noteRestored sets Restored. A project keeps only its last few releases, so each backup passes the fact on to the next.
func (j *job) noteRestored(definitions []definition) {
	j.Restored = slices.Clone(j.catalog.last().Restored)
	for _, d := range definitions {
		project := d.spec.ProjectName(d.Key)
		hasEndedRestore := d.applied.RestoreID != 0 && !d.applied.IsBeingRestored()
		if !hasEndedRestore || slices.Contains(j.Restored, project) || !j.source.wasRestored(project) {
			continue
		}

		j.Restored = append(j.Restored, project)
		for _, need := range j.needs {
			if name, isOwn := strings.CutPrefix(need, project+":"); isOwn {
				j.Restored = append(j.Restored, name)
			}
		}
	}
}

// repeats reports whether a scheduled backup would add nothing to the previous one.
func (j *job) repeats(previous *entry) bool {
	isSame := func(a, b api.BackupVolume) bool {
		hasSameHistory := a.Generation == b.Generation && slices.Equal(a.Newer, b.Newer)
		hasSameData := a.Content == b.Content && a.Added == 0
		return a.Name == b.Name && hasSameData && hasSameHistory
	}
	isRequired := j.Full || j.Requested
	if isRequired || !j.isComplete() || !previous.isComplete() {
		return false
	}
	if !slices.Equal(j.Restored, previous.Restored) {
		return false
	}
	return j.definitions == previous.definitions && slices.EqualFunc(j.Volumes, previous.Volumes, isSame)
}
