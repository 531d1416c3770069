package filesnapshot

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/volumepb"
)

// A workload can store things that no archive can hold. They must not keep the rest of a volume from being exported or backed up,
// so an archive omits them and says so.

// These limits, in bytes, keep a header within the megabyte that package tar reads. A header can have a path twice.
const (
	archivePathMax   = 128 << 10
	archiveXattrsMax = 512 << 10
)

// omission is a kind of thing that an archive lacks, in the plural.
type omission string

const (
	omittedPrivileged omission = "device nodes or file capabilities"
	omittedDeep       omission = "files or directories that are nested too deeply"
	omittedScattered  omission = "extremely sparse files"
	omittedLinks      omission = "hard links to omitted files"
	omittedXattrs     omission = "oversized sets of extended attributes"
	omittedDamaged    omission = "damaged files"
	omittedTimes      omission = "modification times before 1678 or after 2262"
)

// Omissions is the error of an export whose archive is valid, but lacks some files or attributes.
type Omissions struct {
	counts    map[omission]int
	examples  map[omission]string // the first path of each kind
	scattered map[string]bool     // the paths of all omittedScattered files
	damaged   Loss
}

func newOmissions() *Omissions {
	return &Omissions{counts: map[omission]int{}, examples: map[omission]string{}, scattered: map[string]bool{}}
}

func (o *Omissions) Error() string {
	var parts []string
	for _, what := range slices.Sorted(maps.Keys(o.counts)) {
		if what == omittedDamaged {
			parts = append(parts, "the files that have lost data to damaged sectors: "+o.damaged.Files())
			continue
		}
		parts = append(parts, fmt.Sprintf("%d %s, including %.200q", o.counts[what], what, o.examples[what]))
	}
	return strings.Join(parts, "; ")
}

func (o *Omissions) note(what omission, e *volumepb.Entry) {
	o.counts[what]++
	if o.counts[what] == 1 {
		o.examples[what] = string(e.Path)
	}
}

// skips reports whether an archive has no member for an entry, and notes that. It must see all entries in their order. data has
// the regions of a regular file of the given size. Chains are read by the same rule, so it is a part of their format.
func (o *Omissions) skips(e *volumepb.Entry, data []region, size int64) bool {
	switch {
	case isDevice(e.Mode):
		o.note(omittedPrivileged, e)
	case len(e.Path) > archivePathMax:
		o.note(omittedDeep, e)
	case hardLink(e) && (o.scattered[string(e.Link)] || len(e.Link) > archivePathMax):
		o.note(omittedLinks, e)
	case isScattered(data, size):
		o.note(omittedScattered, e)
		o.scattered[string(e.Path)] = true
	default:
		return false
	}
	return true
}

// skipsStored is like skips for an entry of a manifest.
func (o *Omissions) skipsStored(e *volumepb.Entry) bool {
	size, _ := Extents(e.Extents).size()
	return o.skips(e, Extents(e.Extents).regions(), size)
}

// xattrRecords returns the PAX records for the extended attributes of an entry, and notes those that an archive cannot hold.
func (o *Omissions) xattrRecords(e *volumepb.Entry) map[string]string {
	const recordOverhead = 16 // the length and the separators

	records := map[string]string{}
	var size int
	for _, x := range e.Xattrs {
		name := string(x.Name)
		if name == xattrCapability {
			o.note(omittedPrivileged, e)
		}
		if allowedXattr(name) {
			key := volumepb.XattrKey(name)
			records[key] = string(x.Value)
			size += len(key) + len(x.Value) + recordOverhead
		}
	}

	// The ACLs stay, because a file without them could be open to more users.
	if size > archiveXattrsMax {
		o.note(omittedXattrs, e)
		maps.DeleteFunc(records, func(key, _ string) bool { return strings.HasPrefix(key, volumepb.XattrKey("user.")) })
	}
	return records
}

// entryTime returns the value of volumepb.Entry.Mtime. A time outside its range becomes the nearest one within.
func entryTime(t time.Time) int64 { return int64(t.Sub(time.Unix(0, 0))) }

// isClamped reports whether entryTime had to change a time.
func isClamped(mtime int64) bool { return mtime == math.MinInt64 || mtime == math.MaxInt64 }
