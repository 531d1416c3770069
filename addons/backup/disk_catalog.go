package backup

import (
	"slices"
	"strconv"
	"time"

	"colloid.net/ipc/api"
)

// A checkpoint can take hours, during which backups go on. So its manifest and each of its parts is an entry of the catalog with
// an ID of its own, and belongs to no backup. The manifest is written last. It has tagStarted, tagVolume and these tags.
const (
	tagPart     = "part="  // the ID of a part that it needs
	tagBasePart = "base="  // instead of tagPart for a part of the base
	tagBased    = "based=" // when the base began, in RFC 3339
)

// checkpoint describes a manifest, or a standalone difference, which has no parts.
type checkpoint struct {
	api.BackupVolume
	parts     []string // all that it needs
	baseParts []string // those that later checkpoints may use
	based     time.Time
	outdated  uint64 // the bytes of the segments that the base lacks
}

// isBase reports whether the checkpoint, which began at the given time, has read all of its segments itself.
func (c *checkpoint) isBase(began time.Time) bool { return c.based.Equal(began) }

func (c *checkpoint) isBaseDue(now time.Time) bool { return now.Sub(c.based) >= baseInterval }

func (c *checkpoint) tags(id string, kind piece, began time.Time) []string {
	tags := []string{tagBackup + id, timeTag(tagStarted, began), timeTag(tagBased, c.based), volumeTag(c.BackupVolume, link{piece: kind})}
	for _, part := range c.parts {
		if slices.Contains(c.baseParts, part) {
			tags = append(tags, tagBasePart+part)
		} else {
			tags = append(tags, tagPart+part)
		}
	}
	return tags
}

// describeUpload reverses checkpoint.tags.
func (e *entry) describeUpload(s snapshot) {
	e.Time = s.timeOf(tagStarted)
	e.Finished = s.Time.UTC()

	for _, text := range s.values(tagVolume) {
		v, l := parseVolumeTag(text)
		e.links = map[string]link{v.Name: l}
		e.checkpoint = checkpoint{BackupVolume: v, baseParts: s.values(tagBasePart), based: s.timeOf(tagBased)}
		e.checkpoint.parts = slices.Concat(e.checkpoint.baseParts, s.values(tagPart))
	}

	if !e.checkpoint.isBase(e.Time) {
		e.checkpoint.outdated = e.checkpoint.Added
	}
	for _, text := range s.values(tagOutdated) {
		e.checkpoint.outdated, _ = strconv.ParseUint(text, 10, 64) // it is only an estimate
	}
}

// isUploaded reports whether the entry is a manifest, a part or a standalone difference, rather than a backup.
func (e *entry) isUploaded() bool {
	return e.snapshots[manifestFile] != "" || e.snapshots[segmentsFile] != "" || e.isStandalone()
}

// hasAllParts reports whether the entry is a manifest none of whose parts has been removed.
func (e *entry) hasAllParts(byID map[string]*entry) bool {
	isLost := func(id string) bool { return byID[id] == nil || byID[id].snapshots[segmentsFile] == "" }
	return e.snapshots[manifestFile] != "" && !slices.ContainsFunc(e.checkpoint.parts, isLost)
}

// newestManifest returns a volume's newest checkpoint or draft that has all its parts, or nil.
func (c catalog) newestManifest(volume string, kind piece) *entry {
	byID := c.byID()
	for _, e := range c {
		if e.links[volume].piece == kind && e.hasAllParts(byID) {
			return e
		}
	}
	return nil
}

// checkpointState returns the state in a volume's newest checkpoint, or the zero value.
func (c catalog) checkpointState(volume string) state {
	e := c.newestManifest(volume, pieceCheckpoint)
	if e == nil {
		return state{}
	}
	return state{e.checkpoint.BackupVolume, link{piece: pieceCheckpoint, origin: e}, e}
}

// fallback returns the ID of the newest backup before another whose state of a volume does not need a damaged entry, or "".
func (c catalog) fallback(failed *entry, volume string, damaged *entry) string {
	byID := c.byID()
	found := c.newest(func(e *entry) bool {
		if e.Cluster != failed.Cluster || !e.Time.Before(failed.Time) {
			return false
		}
		pieces := e.chain(volume, byID)
		return pieces != nil && !slices.Contains(pieces, damaged) && !slices.Contains(pieces[0].checkpoint.parts, damaged.ID)
	})

	if found == nil {
		return ""
	}
	return found.ID
}
