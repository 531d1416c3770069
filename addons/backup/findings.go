package backup

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// The repository remembers what the checks have found, so that every host and any later cluster knows it. A finding is a tag of a
// snapshot of findingsFile, which is an entry of its own. The newest finding about a subject stands.
const (
	findingsFile = "findings.txt"

	tagIntact   = "intact="   // the ID of a snapshot whose file has been read
	tagDamaged  = "damaged="  // the ID of one whose file cannot be read
	tagVerified = "verified=" // a volume of which a whole full backup has been read
	tagWrong    = "wrong="    // VOLUME:NANOSECONDS; the backups on the base of that time may differ from what the volume had
)

// storedFile is one file of an entry.
type storedFile struct {
	entry *entry
	name  string
}

func (f storedFile) snapshot() string { return f.entry.snapshots[f.name] }
func (f storedFile) verdict() verdict { return f.entry.verdicts[f.name] }
func (f storedFile) isDamaged() bool  { return f.verdict().isDamaged }

// verdict is what is known about a stored file.
type verdict struct {
	read        time.Time // zero for never
	isDamaged   bool
	isRewritten bool // as by "restic repair snapshots", which leaves out the data that it cannot find
}

func wrongTag(volume string, origin *entry) string {
	return fmt.Sprintf("%s%s:%d", tagWrong, volume, origin.baseTime().UnixNano())
}

// baseTime identifies the base or the archive on which a chain builds that begins with the entry.
func (e *entry) baseTime() time.Time {
	if e.snapshots[manifestFile] != "" {
		return e.checkpoint.based
	}
	return e.Time
}

// filesOf returns the files that the pieces of a volume's chain consist of.
func filesOf(volume string, pieces []*entry, byID map[string]*entry) (files []storedFile) {
	for _, e := range pieces {
		switch e.links[volume].piece {
		case pieceCheckpoint:
			files = append(files, storedFile{e, manifestFile})
			for _, id := range e.checkpoint.parts {
				files = append(files, storedFile{byID[id], segmentsFile})
			}
		case pieceArchive:
			files = append(files, storedFile{e, differencesFile}, storedFile{e, volumeFile(volume)})
		default:
			files = append(files, storedFile{e, differencesFile})
		}
	}
	return files
}

// filesBesideVolumes returns the definitions and the images of a backup.
func (e *entry) filesBesideVolumes(byID map[string]*entry) []storedFile {
	files := []storedFile{{e, e.definitionsFile()}}
	for _, id := range append([]string{e.ID}, e.images...) {
		if byID[id] == nil {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(byID[id].snapshots)) {
			if strings.HasPrefix(name, imagePrefix) {
				files = append(files, storedFile{byID[id], name})
			}
		}
	}
	return files
}

// findings has the newest entry with each tag.
type findings map[string]*entry

// latest returns the newest of some tags and its time, or zero values. It keeps the entry with that finding from expiring.
func (f findings) latest(tags ...string) (newest string, found time.Time) {
	for _, tag := range tags {
		if e := f[tag]; e != nil && e.Time.After(found) {
			newest, found = tag, e.Time
		}
	}

	if newest != "" {
		f[newest].isDecisive = true
	}
	return newest, found
}

// verdictOf judges a snapshot. original is the one that it has replaced, or "".
func (f findings) verdictOf(id, original string) verdict {
	tag, read := f.latest(tagIntact+id, tagDamaged+id)
	if tag == "" && original != "" {
		tag, _ = f.latest(tagIntact+original, tagDamaged+original)
	}
	return verdict{read: read, isDamaged: strings.HasPrefix(tag, tagDamaged), isRewritten: original != ""}
}

// applyFindings judges all files, and then the backups that need them. originals has snapshot.Original by snapshot.ID.
func (c catalog) applyFindings(originals map[string]string) {
	known := findings{}
	for _, e := range slices.Backward(c) {
		for _, tag := range e.findings {
			known[tag] = e
		}
	}

	for _, e := range c {
		e.verdicts = map[string]verdict{}
		for name, id := range e.snapshots {
			e.verdicts[name] = known.verdictOf(id, originals[id])
		}
	}
	if len(known) == 0 {
		return
	}

	byID := c.byID()
	for _, e := range c {
		e.noteDamage(known, byID)
	}
}

func (e *entry) noteDamage(known findings, byID map[string]*entry) {
	for _, volume := range slices.Sorted(maps.Keys(e.links)) {
		pieces := e.chain(volume, byID)
		if pieces == nil {
			continue
		}

		l := e.links[volume]
		_, l.verified = known.latest(tagVerified + volume)
		e.links[volume] = l

		wrong, _ := known.latest(wrongTag(volume, pieces[0]))
		if wrong != "" || slices.ContainsFunc(filesOf(volume, pieces, byID), storedFile.isDamaged) {
			e.Damaged = append(e.Damaged, volume)
		}
	}

	for _, f := range e.filesBesideVolumes(byID) {
		if f.isDamaged() {
			e.Damaged = append(e.Damaged, f.name)
		}
	}
}

func hasDamage(e *entry) bool { return len(e.Damaged) > 0 }

// unforced is a value for the insists argument of needsNewBase.
const unforced = false

// needsNewBase reports whether a volume's next backup must read all its data, because the chain that it would extend is damaged.
//
// restic stores equal data once, so a new base can share the damage until an operator has repaired the repository. Once two bases
// in a row are damaged, there is no third unless the operator insists. Differences go on, and can still be salvaged.
func (c catalog) needsNewBase(volume string, insists bool) bool {
	if !slices.ContainsFunc(c, func(e *entry) bool { return slices.Contains(e.Damaged, volume) }) {
		return false
	}

	byID := c.byID()
	newest := map[int64]*entry{} // by the time of its base
	for _, e := range slices.Backward(c) {
		if pieces := e.chain(volume, byID); pieces != nil {
			newest[pieces[0].baseTime().UnixNano()] = e
		}
	}

	var inARow int
	for _, base := range slices.Backward(slices.Sorted(maps.Keys(newest))) {
		if !slices.Contains(newest[base].Damaged, volume) {
			break
		}
		inARow++
	}
	return inARow == 1 || (inARow > 1 && insists)
}

// describeDamage returns api.BackupHost.Damage and OldDamage for the backups of one cluster.
func (c catalog) describeDamage() (current, old string) {
	damaged := c.where(hasDamage)
	if len(damaged) == 0 {
		return "", ""
	}

	newest := damaged[0]
	text := fmt.Sprintf("%s cannot be restored from backup %s", strings.Join(newest.Damaged, ", "), newest.ID)
	if len(damaged) > 1 {
		text += fmt.Sprintf(", the newest of %d damaged backups", len(damaged))
	}

	// A volume is missing while its new base is uploaded.
	isLacking := func(name string) bool { return slices.Contains(c.last().Missing, name) }
	if newest.ID == c.last().ID || slices.ContainsFunc(newest.Damaged, isLacking) {
		return text, ""
	}
	return "", text
}
