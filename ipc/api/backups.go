package api

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Commands that only the backup unit may use.
const (
	CodeBackupSync        Code = 0xec // BackupHost -> BackupTurn (both JSON); ErrorAgain while the cell is catching up
	CodeBackupEnvironment Code = 0xed // digest (32 bytes), workload key -> its secrets and files; see workload.Environment
)

// Requests to a backup unit. Each is the name of a stream of kind StreamBackup; see [Dialer.OpenBackup]. None of them
// names a destination or removes a backup.
const (
	// BackupList needs read access. It returns the backups in the repository, newest first (JSON []Backup).
	BackupList = "list"
	// BackupNow needs write access. It makes a backup, and returns JSON numbers (the bytes saved so far) and then the Backup.
	// Its argument has any of BackupFull and BackupAcceptOlder, separated by spaces. If the client disconnects, the backup continues.
	BackupNow = "now"
	// BackupRead needs write access. Its argument is the ID of a backup, a slash, and BackupDefinitions or a
	// BackupDefinition.Image. It returns the definitions (JSON []BackupDefinition) or that file.
	BackupRead = "read"
	// BackupVerify needs write access. It reads the whole repository, and returns a BackupVerification (JSON).
	BackupVerify = "verify"
	// BackupDigest needs write access, but no admin's signature. Its argument is the ID of a backup. It returns the SHA-256 of
	// the definitions without their final newline (a JSON string, in hexadecimal).
	BackupDigest = "digest"
)

// Arguments of BackupNow.
const (
	BackupFull        = "full"         // make a full backup even if none is due
	BackupAcceptOlder = "accept-older" // clear BackupVolume.Newer
)

// BackupDefinitions is the name of the file that holds the definitions in a backup.
const BackupDefinitions = "definitions.json"

// A stream of kind StreamVolume may be named by one of these prefixes and a volume. While it is open, the volume's owner
// serves the volume even if no workload uses it.
const (
	VolumeStreamRead = "read." // the stream cannot overwrite any volume; see also Transfer.Reader
	VolumeStreamAll  = "all."  // the stream can make any request

	// These confine the stream to the snapshots of the named volume, so that a deploy key may open it.

	VolumeStreamList = "list." // it can list them and take an automatic one; it does not have the volume served
	VolumeStreamCopy = "copy." // it can only take an automatic one, and learns of no other
	// The stream can also take the snapshots of releases, and restore the one that the holds of its workloads name. A dot and
	// another volume, from which it may copy, can follow.
	VolumeStreamOwn = "own."
)

// SplitVolumeStream returns the parts of the name of a volume stream. All are empty if it names no volume.
func SplitVolumeStream(name string) (prefix, volume, source string) {
	kind, rest, found := strings.Cut(name, ".")
	if !found {
		return "", "", ""
	}

	volume, source, _ = strings.Cut(rest, ".")
	return kind + ".", volume, source
}

// Values of BackupHost.State.
const (
	BackupIdle    = "idle"
	BackupWaiting = "waiting" // for its turn, because one host works at a time
	BackupRunning = "running"
	BackupDown    = "down" // the unit or its cell does not answer
)

// BackupHost describes a host that has a destination in backup.policy.
type BackupHost struct {
	Cell        string `json:"cell,omitempty"`
	Destination string `json:"destination"` // contains no credentials
	State       string `json:"state"`
	// EverySeconds is the interval of the backups.
	EverySeconds uint32 `json:"every_seconds,omitempty"`
	// Shortened is set if the interval was shortened so recently that no backup can be late yet.
	Shortened bool `json:"shortened,omitempty"`
	// Last is when this cluster's newest backup in the destination began, or was last found to be current, or zero.
	Last time.Time `json:"last,omitzero"`
	// Overdue is when the lack of a newer backup becomes an alarm. It is zero if there is nothing to back up.
	Overdue time.Time `json:"overdue,omitzero"`
	// OverdueProjects is set if backups are made on time, but have lacked these projects for too long. It is text for display.
	OverdueProjects string `json:"overdue_projects,omitempty"`
	// Problem is why the last attempt failed, and Damage why the last check of the repository did.
	Problem string `json:"problem,omitempty"`
	Damage  string `json:"damage,omitempty"`
	// OldDamage describes damage that affects only earlier backups than the newest.
	OldDamage string `json:"old_damage,omitempty"`
	// Requested is set while an operator waits for a backup by this host.
	Requested bool `json:"requested,omitempty"`
	// Only the unit's reports contain Volumes; status has VolumeStatus.LastBackup and BackupSeconds instead.
	Volumes map[string]BackupProgress `json:"volumes,omitempty"`
}

// BackupProgress describes the backups of one volume.
type BackupProgress struct {
	Last time.Time `json:"last"` // see VolumeStatus.LastBackup
	// First is the time of the volume's oldest backup that has no known damage, or zero.
	First time.Time `json:"first,omitzero"`
	// Verified is as VolumeStatus.BackupVerified.
	Verified time.Time `json:"verified,omitzero"`
	// Loss describes the BackupVolume.Loss of the newest backup, if it has one.
	Loss string `json:"loss,omitempty"`
	// Newer is the first BackupVolume.Newer of the newest backup, and NewerTime is when that one began.
	Newer     string    `json:"newer,omitempty"`
	NewerTime time.Time `json:"newer_time,omitzero"`
}

// BackupVerification is the result of reading a whole repository.
type BackupVerification struct {
	// Backups are those that were read, newest first.
	Backups []Backup `json:"backups"`
	// Problem is the first error that restic has found, if any.
	Problem string `json:"problem,omitempty"`
}

// BackupRepairSteps is the remedy for a damaged repository. The order matters: the full backup uploads the lost data again if the
// volumes still have it, which heals the earlier backups, whereas repairing the snapshots gives that data up.
const BackupRepairSteps = "With restic 0.17 or later, run `restic check --read-data`, and the `restic repair packs` or " +
	"`restic repair index` that it suggests. Then run `colloid backups now --full`. " +
	"Only then run `restic repair snapshots --forget`, and finally `colloid backups verify`."

// BackupRestorePrefix, followed by the ID of a backup, is the Release.Summary of a completed restore from that backup.
const BackupRestorePrefix = "restore from backup "

// IsFromBackup reports whether the release has completed a restore from a backup.
func (r Release) IsFromBackup() bool { return strings.HasPrefix(r.Summary, BackupRestorePrefix) }

// BackupTurn answers CodeBackupSync.
type BackupTurn struct {
	Cluster      string `json:"cluster"` // as in CellSelf
	HasWorkloads bool   `json:"has_workloads"`
	Granted      bool   `json:"granted"` // a waiting unit may begin
	IsAwaited    bool   `json:"awaited"` // see BackupHost.Requested; it holds for some host
}

// Backup is one copy of a cluster's definitions and volumes.
type Backup struct {
	ID       string    `json:"id"`
	Cluster  string    `json:"cluster"` // as in CellSelf
	Time     time.Time `json:"time"`    // when it began
	Finished time.Time `json:"finished"`
	// Full is set for the daily backup, which needs no incremental backup before it.
	Full bool `json:"full,omitempty"`
	// Requested is set if `colloid backups now` began it, rather than the schedule.
	Requested bool `json:"requested,omitempty"`
	// Projects names all projects that existed. A workload outside a project is a project of one.
	Projects []string       `json:"projects,omitempty"`
	Volumes  []BackupVolume `json:"volumes,omitempty"`
	// Missing names the volumes and workloads that could not be saved. A backup is complete if there are none.
	Missing []string `json:"missing,omitempty"`
	// Incomplete names the projects that need one of those.
	Incomplete []string `json:"incomplete,omitempty"`
	// Damaged names the volumes and files that a check has found to be unreadable or wrong.
	Damaged []string `json:"damaged,omitempty"`
	// Restored names the projects, and their volumes, that the cluster had completely restored from a backup by then.
	Restored []string `json:"restored,omitempty"`
}

// HasIntact reports whether the backup has all workloads and volumes of a project.
func (b *Backup) HasIntact(project string) bool {
	return slices.Contains(b.Projects, project) && !slices.Contains(b.Incomplete, project)
}

// HasIntactVolume reports whether the backup has a volume without any known damage or loss.
func (b *Backup) HasIntactVolume(name string) bool {
	v, exists := b.Volume(name)
	return exists && v.Loss == nil && !slices.Contains(b.Damaged, name)
}

// IsFromTheFuture reports whether the backup was made by a host whose clock was ahead. It must not count as the newest.
func (b *Backup) IsFromTheFuture(now time.Time) bool {
	const clockSkewMax = 5 * time.Minute
	return b.Time.Sub(now) > clockSkewMax
}

// BackupVolume is one volume group in a backup.
type BackupVolume struct {
	Name  string `json:"name"`
	Bytes uint64 `json:"bytes"` // of its data
	// Time is when the volume last equalled this state. It can be well before the backup if the volume's interval is longer.
	Time time.Time `json:"time"`
	// Content is the hash of the state's list of files, in hexadecimal. A restore verifies all data against it. For a
	// synchronous volume, it is the ID of the snapshot instead.
	Content string `json:"content"`
	// Added is the number of bytes that this backup has given to restic for the volume.
	Added uint64 `json:"added"`
	// DiskSize is the size of a synchronous volume's disk image in bytes. It is 0 for a snapshot volume, which is saved as files.
	DiskSize int64 `json:"disk_size,omitempty"`
	// Download is about the most bytes that reading this state takes from the destination, or 0 if that is Bytes.
	Download uint64 `json:"download,omitempty"`
	// Generation is that of a synchronous volume when it had this state.
	Generation Generation `json:"generation,omitzero"`
	// Serial numbers the snapshots of a synchronous volume. A state that had none takes the last number.
	Serial uint64 `json:"serial,omitempty"`
	// Lone is set if the volume had only one replica.
	Lone bool `json:"lone,omitempty"`
	// Newer is set if the volume has gone back in time, as when its host is restored from a disk image. For each such event, it has
	// the ID of the last backup before, whose data this state lacks.
	Newer []string `json:"newer,omitempty"`
	// Loss is set if the state lacks blocks that no replica could supply.
	Loss *BackupLoss `json:"loss,omitempty"`
}

// BackupLoss describes the blocks that a backup of a synchronous volume lacks.
type BackupLoss struct {
	// Ranges has pairs of an offset and a length, in bytes and in ascending order.
	Ranges []int64 `json:"ranges"`
	// Files has the paths of the first few files that are known to use those blocks, and MoreFiles counts the others.
	Files     []string `json:"files,omitempty"`
	MoreFiles int      `json:"more_files,omitempty"`
}

// String returns a phrase such as `the lost sectors of "data/a.jpg"`.
func (l *BackupLoss) String() string {
	if len(l.Files) == 0 {
		return "lost sectors that belong to no known file"
	}

	var names []string
	for _, path := range l.Files {
		names = append(names, strconv.Quote(path))
	}

	text := "the lost sectors of " + strings.Join(names, ", ")
	if l.MoreFiles > 0 {
		text += fmt.Sprintf(" and %d more", l.MoreFiles)
	}
	return text
}

// Generation tells apart the histories that a synchronous volume has had. Each `colloid volumes promote` begins a new one.
type Generation struct {
	Volume     string `json:"volume"` // differs between volumes that have had the same name
	Promotions uint64 `json:"promotions"`
}

// Volume returns the backup's copy of a volume group, if it has one.
func (b *Backup) Volume(name string) (BackupVolume, bool) {
	for _, v := range b.Volumes {
		if v.Name == name {
			return v, true
		}
	}
	return BackupVolume{}, false
}

// BackupDefinition is a workload with its secrets. A restore uses Spec and Environment; the other fields repeat them for
// operators who have only restic.
type BackupDefinition struct {
	Key         string            `json:"key"`
	Text        string            `json:"text,omitempty"`
	Secrets     map[string][]byte `json:"secrets,omitempty"` // by the name of the variable
	Files       map[string][]byte `json:"files,omitempty"`   // by path
	Spec        []byte            `json:"spec"`
	Environment []byte            `json:"environment,omitempty"`
	// Image names the file of the backup that holds the workload's pushed image or module, for `colloid images load`.
	Image string `json:"image,omitempty"`

	// Behind is set if an earlier revision is saved because the applied one had not taken over, and no release had that
	// revision together with those of the project's other workloads.
	Behind bool `json:"behind,omitempty"`
	// Unsatisfied is set if a replica had found no cell. A restore starts its project after the others.
	Unsatisfied bool `json:"unsatisfied,omitempty"`
	// Problem is why the workload is not saved exactly, such as a conflict.
	Problem string `json:"problem,omitempty"`
}

// BackupHostFor returns the host that should answer a request. Of those that are up, it prefers one without a problem,
// then the local cell, whose record no other member can forge, and then the one with the newest backup.
func BackupHostFor(status *Status) (BackupHost, error) {
	rank := func(h BackupHost) int {
		switch {
		case h.Problem != "":
			return 0
		case h.Cell != status.Cell.ID:
			return 1
		}
		return 2
	}

	up := slices.DeleteFunc(slices.Clone(status.Backups), func(h BackupHost) bool { return h.State == BackupDown })
	if len(up) > 0 {
		return slices.MaxFunc(up, func(a, b BackupHost) int { return cmp.Or(rank(a)-rank(b), a.Last.Compare(b.Last)) }), nil
	}
	if len(status.Backups) > 0 {
		return BackupHost{}, errors.New("every host that has a backup destination is down\n  See `colloid status`.")
	}

	return BackupHost{}, errors.New("no host has a backup destination\n" +
		"  Set one with `colloid backups setup DESTINATION`.")
}

// OpenBackup sends a request to the backup unit on a cell, and returns the reply. Reading it ends with io.EOF only if
// it is complete, and with a *ReplyError if the unit has failed.
func (d Dialer) OpenBackup(cell uint64, request, argument string) (io.ReadCloser, error) {
	stream, err := d.OpenStream(StreamOpen{Kind: StreamBackup, Cell: cell, Name: request})
	if err != nil {
		return nil, err
	}

	return CallBackupUnit(stream, argument)
}

// CallBackupUnit is like [Dialer.OpenBackup] for a stream that is open already.
func CallBackupUnit(stream io.ReadWriteCloser, argument string) (io.ReadCloser, error) {
	// The unit waits for this frame even if it is empty, because the opening of a stream may be a replay.
	if err := WriteFrame(stream, byte(OK), []byte(argument)); err != nil {
		stream.Close()
		return nil, err
	}

	return &replyReader{stream: stream}, nil
}

// ErrNoBackupUnit tells the errors of a stream from those that the backup unit has sent over it.
var ErrNoBackupUnit = errors.New("no connection to the backup unit, which may have been stopped")

// replyReader reads the payload of a reply while its frames arrive.
type replyReader struct {
	stream io.ReadCloser
	buffer []byte
	rest   []byte // the unread part of buffer
	err    error
}

func (r *replyReader) Read(p []byte) (int, error) {
	if len(r.rest) == 0 && r.err == nil {
		r.rest, r.err = r.next()
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, r.err
}

func (r *replyReader) next() ([]byte, error) {
	status, payload, err := ReadFrame(r.stream, ReplyChunkMax, r.buffer)
	r.buffer = payload
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF): // this must not pass for the end of the reply
		return nil, errors.New("the backup unit closed the connection")
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrNoBackupUnit, err)
	case ReplyStatus(status) != OK:
		return nil, parseError(payload)
	case len(payload) == 0:
		return nil, io.EOF
	}

	return payload, nil
}

func (r *replyReader) Close() error { return r.stream.Close() }

// BackupTrial is what a host has found at a destination that it has tested.
type BackupTrial string

// Results of a trial.
const (
	BackupTrialEmpty         BackupTrial = "empty"
	BackupTrialOpened        BackupTrial = "opened"
	BackupTrialWrongPassword BackupTrial = "wrong-password"
)
