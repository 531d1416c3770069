package backup

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/ipc/api"
)

// A backup is a set of restic snapshots that have the same tag backup=ID. Each has one file:
//
//	NAME.tar          the archive of a snapshot volume; a full backup has one for each
//	differences.tar   for each archive the hashes of its files, and for each other volume that has changed the difference
//	image.SHA256      a pushed image
//	definitions.json  the workloads; in a backup that is not full, the file is named workloads.json
//
// The last is written last, and its tags describe the backup. Without it, the others are the remains of an interrupted
// backup. The host name of all of them is hostPrefix and the ID of the cluster.
//
// The chain of a synchronous volume begins with a checkpoint instead of an archive; see disk_catalog.go.
const (
	hostPrefix      = "colloid-"
	differencesFile = "differences.tar"
	// workloadsFile keeps an operator who has only restic from taking a difference for a backup that restic can restore.
	workloadsFile = "workloads.json"

	tagBackup      = "backup="
	tagStarted     = "started=" // RFC 3339
	tagRequested   = "requested"
	tagSuperseded  = "superseded" // see entry.isSuperseded
	tagProject     = "project="
	tagVolume      = "volume=" // NAME:BYTES:CONTENT:NANOSECONDS:ADDED:PIECE:FROM:DISK_SIZE:SEGMENT_BYTES:VOLUME_ID:PROMOTIONS:SERIAL:LONE:NEWER:LOSS
	tagMissing     = "missing="
	tagNeeds       = "needs="       // PROJECT:NAME, where NAME is one of its volumes or missing workloads
	tagRestored    = "restored="    // see api.Backup.Restored
	tagDefinitions = "definitions=" // their SHA-256
	tagImages      = "images="      // an earlier backup that has some of the images
)

// piece is what a backup stores of a volume.
type piece string

const (
	pieceArchive    piece = "archive"
	pieceDifference piece = "difference"
	pieceNone       piece = "unchanged"
	pieceCheckpoint piece = "checkpoint"
	pieceDraft      piece = "draft" // the segments that an unfinished checkpoint has saved
)

// link is the place of a volume's state in its chain.
type link struct {
	piece piece
	from  string // the ID of the entry with the previous piece; empty for the first
	// segmentBytes is the share of api.BackupVolume.Added that belongs to a new checkpoint or standalone difference.
	segmentBytes uint64

	// parseCatalog derives these from the whole chain.
	origin   *entry    // has its archive or its checkpoint
	spent    uint64    // the bytes of its differences
	verified time.Time // when a full backup of the volume was last read, or zero
}

// download returns api.BackupVolume.Download. A base is read with the segments that have been replaced since.
func (l link) download(v api.BackupVolume) uint64 {
	extra := l.origin.checkpoint.outdated + l.spent
	if extra == 0 {
		return 0
	}
	return max(v.Bytes, l.origin.checkpoint.Bytes) + extra
}

// idSize is the number of random bytes in the ID of an entry.
const idSize = 6

func newID() string {
	id := make([]byte, idSize)
	rand.Read(id)
	return hex.EncodeToString(id)
}

func isID(text string) bool {
	id, err := hex.DecodeString(text)
	return err == nil && len(id) == idSize
}

// snapshot is an element of the output of "restic snapshots --json".
type snapshot struct {
	ID       string    `json:"id"`
	Time     time.Time `json:"time"`
	Paths    []string  `json:"paths"`
	Hostname string    `json:"hostname"`
	Tags     []string  `json:"tags"`
	Original string    `json:"original,omitempty"` // the ID that it had before restic rewrote it
}

// values returns the rest of each tag that has a prefix.
func (s snapshot) values(prefix string) (values []string) {
	for _, tag := range s.Tags {
		if value, found := strings.CutPrefix(tag, prefix); found {
			values = append(values, value)
		}
	}
	return values
}

func timeTag(prefix string, t time.Time) string { return prefix + t.UTC().Format(time.RFC3339Nano) }

// timeOf reverses timeTag. Without a valid tag, it returns the time of the snapshot.
func (s snapshot) timeOf(prefix string) time.Time {
	for _, text := range s.values(prefix) {
		if t, err := time.Parse(time.RFC3339Nano, text); err == nil {
			return t
		}
	}
	return s.Time.UTC()
}

func volumeTag(v api.BackupVolume, l link) string {
	return fmt.Sprintf("%s%s:%d:%s:%d:%d:%s:%s:%d:%d:%s:%d:%d:%t:%s:%s", tagVolume, v.Name, v.Bytes, v.Content, v.Time.UnixNano(), v.Added,
		l.piece, l.from, v.DiskSize, l.segmentBytes, v.Generation.Volume, v.Generation.Promotions,
		v.Serial, v.Lone, strings.Join(v.Newer, "+"), formatLoss(v.Loss))
}

// parseVolumeTag reverses volumeTag. A volume with a malformed tag has no piece, and so counts as lost.
func parseVolumeTag(text string) (api.BackupVolume, link) {
	fields := append(strings.Split(text, ":"), make([]string, 14)...)
	number := func(field int) int64 {
		n, _ := strconv.ParseInt(fields[field], 10, 64)
		return n
	}

	v := api.BackupVolume{Name: fields[0], Bytes: uint64(number(1)), Content: fields[2], Time: time.Unix(0, number(3)).UTC(),
		Added: uint64(number(4)), DiskSize: number(7), Generation: api.Generation{Volume: fields[9], Promotions: uint64(number(10))},
		Serial: uint64(number(11)), Lone: fields[12] == "true"}
	if fields[13] != "" {
		v.Newer = strings.Split(fields[13], "+")
	}

	loss, isValid := parseLoss(fields[14])
	if !isValid {
		return v, link{}
	}

	v.Loss = loss
	return v, link{piece: piece(fields[5]), from: fields[6], segmentBytes: min(uint64(number(8)), v.Added)}
}

// entry is a backup and the snapshots that hold it, or else a manifest, a part, a standalone difference or a list of findings.
type entry struct {
	api.Backup
	links       map[string]link // by volume
	definitions string          // see tagDefinitions
	images      []string        // see tagImages
	needs       []string        // see tagNeeds
	// isSuperseded is set if its host had an earlier generation of a volume than the repository.
	isSuperseded bool

	snapshots   map[string]string // IDs by file name
	interrupted bool              // it is not a finished backup
	checkpoint  checkpoint        // zero unless it is a manifest or a standalone difference

	verdicts   map[string]verdict // by file name
	findings   []string           // the tags of its findingsFile
	isDecisive bool               // one of those still stands
}

func (e *entry) definitionsFile() string {
	if e.Full {
		return api.BackupDefinitions
	}
	return workloadsFile
}

func (e *entry) isComplete() bool { return !e.interrupted && len(e.Missing) == 0 }

// catalog lists the backups in a repository, newest first.
type catalog []*entry

func volumeFile(name string) string { return name + ".tar" }

// tags returns the tags of the snapshot that completes a backup.
func (e *entry) tags() []string {
	tags := []string{tagBackup + e.ID, timeTag(tagStarted, e.Time), tagDefinitions + e.definitions}
	if e.Requested {
		tags = append(tags, tagRequested)
	}
	if e.isSuperseded {
		tags = append(tags, tagSuperseded)
	}

	for _, project := range e.Projects {
		tags = append(tags, tagProject+project)
	}

	for _, v := range e.Volumes {
		tags = append(tags, volumeTag(v, e.links[v.Name]))
	}

	for _, id := range e.images {
		tags = append(tags, tagImages+id)
	}

	for _, name := range e.Missing {
		tags = append(tags, tagMissing+name)
	}

	for _, name := range e.Restored {
		tags = append(tags, tagRestored+name)
	}

	for _, need := range e.needs {
		tags = append(tags, tagNeeds+need)
	}

	return tags
}

// parseCatalog reads the output of "restic snapshots --json". It ignores snapshots that Colloid has not made.
func parseCatalog(listing []byte) (catalog, error) {
	var snapshots []snapshot
	if err := json.Unmarshal(listing, &snapshots); err != nil {
		return nil, fmt.Errorf("decode restic's list of snapshots: %w", err)
	}

	var c catalog
	entries := map[string]*entry{}
	originals := map[string]string{}
	for _, s := range snapshots {
		ids := s.values(tagBackup)
		cluster, isOurs := strings.CutPrefix(s.Hostname, hostPrefix)
		if !isOurs || len(ids) != 1 || len(s.Paths) != 1 {
			continue
		}

		e := entries[ids[0]]
		if e == nil {
			e = &entry{ID: ids[0], Cluster: cluster, Time: s.Time, snapshots: map[string]string{}, interrupted: true}
			entries[e.ID] = e
			c = append(c, e)
		}

		file := strings.TrimPrefix(s.Paths[0], "/")
		if originals[e.snapshots[file]] != "" && s.Original == "" {
			continue // a repair has kept the damaged snapshot beside its replacement
		}

		originals[s.ID] = s.Original
		e.snapshots[file] = s.ID
		switch file {
		case findingsFile:
			e.findings = s.Tags
		case differencesFile:
			if len(s.values(tagVolume)) > 0 {
				e.describeUpload(s)
			}
		case manifestFile:
			e.describeUpload(s)
		case api.BackupDefinitions, workloadsFile:
			e.Full = file == api.BackupDefinitions
			e.describe(s)
		}
	}

	for _, e := range c {
		e.noteLostVolumes(entries)
	}

	slices.SortFunc(c, func(a, b *entry) int {
		return cmp.Or(b.Time.Compare(a.Time), b.Finished.Compare(a.Finished), cmp.Compare(a.ID, b.ID))
	})

	c.dropSuperseded()
	for _, e := range c {
		e.Incomplete = e.incompleteProjects()
	}

	c.applyFindings(originals)
	return c, nil
}

// describe reverses tags.
func (e *entry) describe(last snapshot) {
	e.interrupted = false
	e.Finished = last.Time.UTC()
	e.Time = last.timeOf(tagStarted)

	e.Requested = slices.Contains(last.Tags, tagRequested)
	e.isSuperseded = slices.Contains(last.Tags, tagSuperseded)
	e.Projects = last.values(tagProject)
	e.Missing = last.values(tagMissing)
	e.definitions = strings.Join(last.values(tagDefinitions), "")
	e.images = last.values(tagImages)
	e.Restored = last.values(tagRestored)
	e.needs = last.values(tagNeeds)
	e.Volumes = nil
	e.links = map[string]link{}

	for _, text := range last.values(tagVolume) {
		v, l := parseVolumeTag(text)
		e.Volumes = append(e.Volumes, v)
		e.links[v.Name] = l
	}
}

// chain returns the entries that have the pieces of a volume's state, beginning with its archive or its checkpoint, or nil if one
// of the pieces has been removed from the repository.
func (e *entry) chain(name string, byID map[string]*entry) (pieces []*entry) {
	for range len(byID) { // tags could form a cycle
		if e == nil {
			return nil
		}

		l := e.links[name]
		hasDifferences := e.snapshots[differencesFile] != ""
		switch {
		case l.piece == pieceArchive && hasDifferences && e.snapshots[volumeFile(name)] != "",
			l.piece == pieceCheckpoint && e.hasAllParts(byID):
			pieces = append(pieces, e)
			slices.Reverse(pieces)
			return pieces
		case l.piece == pieceDifference && hasDifferences:
			pieces = append(pieces, e)
		case l.piece != pieceNone:
			return nil
		}

		e = byID[l.from]
	}

	return nil
}

// noteLostVolumes moves the volumes whose chains are broken to Missing, and completes the links of the others.
func (e *entry) noteLostVolumes(byID map[string]*entry) {
	if e.isStandalone() {
		e.completeLink(e.checkpoint.Name, byID)
	}

	var intact []api.BackupVolume
	for _, v := range e.Volumes {
		if e.completeLink(v.Name, byID) {
			v.Download = e.links[v.Name].download(v)
			intact = append(intact, v)
		} else {
			e.Missing = append(e.Missing, v.Name)
		}
	}

	e.Volumes = intact
}

// completeLink derives the rest of a volume's link, and reports whether its chain has all pieces.
func (e *entry) completeLink(name string, byID map[string]*entry) bool {
	pieces := e.chain(name, byID)
	if pieces == nil {
		return false
	}

	l := e.links[name]
	l.origin = pieces[0]
	for _, later := range pieces[1:] {
		difference, isInBackup := later.Volume(name)
		if !isInBackup {
			difference = later.checkpoint.BackupVolume
		}
		l.spent += difference.Added - later.links[name].segmentBytes
	}

	e.links[name] = l
	return true
}

// incompleteProjects returns the projects that need a missing part, in order.
func (e *entry) incompleteProjects() (projects []string) {
	for _, need := range e.needs {
		project, name, _ := strings.Cut(need, ":")
		if slices.Contains(e.Missing, name) {
			projects = append(projects, project)
		}
	}

	slices.Sort(projects)
	return slices.Compact(projects)
}

func (c catalog) byID() map[string]*entry {
	entries := map[string]*entry{}
	for _, e := range c {
		entries[e.ID] = e
	}
	return entries
}

// newest returns the newest backup that was finished and meets a condition, or nil.
func (c catalog) newest(condition func(*entry) bool) *entry {
	if i := slices.IndexFunc(c, func(e *entry) bool { return !e.interrupted && condition(e) }); i >= 0 {
		return c[i]
	}
	return nil
}

func isAny(*entry) bool    { return true }
func isFull(e *entry) bool { return e.Full }

// state is a volume in a backup.
type state struct {
	api.BackupVolume
	link
	in *entry
}

// holder returns the ID of the backup that has the state's last piece.
func (s state) holder() string {
	if s.piece == pieceNone {
		return s.from
	}
	return s.in.ID
}

// isChainLong reports whether the volume needs a new archive or checkpoint. A restore downloads every difference since,
// so those may take about twice the data. The chain of a small volume is quick to read anyway.
func (s state) isChainLong() bool {
	const differencesMin = 1 << 30
	return s.spent > max(2*s.Bytes, differencesMin)
}

// states returns the newest state of each volume.
func (c catalog) states() map[string]state {
	states := map[string]state{}
	for _, e := range c {
		for _, v := range e.Volumes {
			if _, isKnown := states[v.Name]; !isKnown {
				states[v.Name] = state{v, e.links[v.Name], e}
			}
		}
	}
	return states
}

// backups returns the backups that can be restored.
func (c catalog) backups() []api.Backup {
	list := []api.Backup{}
	for _, e := range c {
		if !e.interrupted {
			list = append(list, e.Backup)
		}
	}
	return list
}

// of returns a cluster's backups, except for those from the future.
func (c catalog) of(cluster string, now time.Time) catalog {
	return slices.DeleteFunc(slices.Clone(c), func(e *entry) bool {
		return e.Cluster != cluster || e.IsFromTheFuture(now)
	})
}

// last returns the newest backup that was finished, or the zero value.
func (c catalog) last() api.Backup {
	if e := c.newest(isAny); e != nil {
		return e.Backup
	}
	return api.Backup{}
}

// where returns the backups that were finished and meet a condition.
func (c catalog) where(condition func(*entry) bool) catalog {
	return slices.DeleteFunc(slices.Clone(c), func(e *entry) bool { return e.interrupted || !condition(e) })
}

// since returns the time from which every backup has met a condition, or zero if the newest does not.
func (c catalog) since(condition func(*entry) bool) (began time.Time) {
	for _, e := range c.where(isAny) {
		if !condition(e) {
			break
		}
		began = e.Time
	}
	return began
}

// requestedSince counts the backups that were made on request after a time.
func (c catalog) requestedSince(since time.Time) (count int) {
	for _, e := range c {
		if e.Requested && e.Time.After(since) {
			count++
		}
	}
	return count
}

// get returns the backup with an ID.
func (c catalog) get(id string) (*entry, error) {
	if e := c.newest(func(e *entry) bool { return e.ID == id }); e != nil {
		return e, nil
	}
	return nil, fmt.Errorf("there is no backup %.40q\n  See `colloid backups ls`.", id)
}

// withImage returns the backup that holds an image of e, or nil.
func (c catalog) withImage(e *entry, file string) *entry {
	return c.newest(func(other *entry) bool {
		return other.snapshots[file] != "" && (other == e || slices.Contains(e.images, other.ID))
	})
}

// find returns the snapshot and the file that hold an image of a backup, or its api.BackupDefinitions.
func (c catalog) find(id, name string) (snapshotID, file string, err error) {
	e, err := c.get(id)
	if err != nil {
		return "", "", err
	}

	switch holder := c.withImage(e, name); {
	case name == api.BackupDefinitions:
		return e.snapshots[e.definitionsFile()], e.definitionsFile(), nil
	case strings.HasPrefix(name, imagePrefix) && holder != nil:
		return holder.snapshots[name], name, nil
	}

	return "", "", fmt.Errorf("backup %s has no file %.80q", id, name)
}

// findChain is like entry.chain for the backup with an ID.
func (c catalog) findChain(id, name string) ([]*entry, error) {
	e, err := c.get(id)
	if err != nil {
		return nil, err
	}
	if pieces := e.chain(name, c.byID()); pieces != nil {
		return pieces, nil
	}
	return nil, fmt.Errorf("backup %s lacks volume %.80q, or a piece of its chain", id, name)
}
