package workload

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"strings"

	"colloid.net/internal/workload/syntax"
)

// Volume is a named directory that outlives the workload's instances and is replicated to other cells.
type Volume struct {
	Name, MountPath string
	VolumeOptions
	VolumeOrigin
	ReadOnly bool
	NoCopy   bool // an empty volume does not get the files of the image
	// AwaitData is the number of replicas, counting from the first, whose volume is never created empty. Their instances
	// wait until "colloid apply" has filled it or "colloid volumes import" has replaced it.
	AwaitData uint16
	// OnlyImport keeps "colloid apply" from filling a volume that awaits data, because an import is to provide it.
	OnlyImport bool
	// Subpath is the directory or file of the volume that is mounted in place of the whole, or "".
	Subpath string
	// IsFile is set if the volume stands for one file, which it keeps under the name [SingleFile].
	IsFile bool
}

// SingleFile is the only entry of a volume with [Volume.IsFile]. Containers mount that entry in place of the volume.
// The specs of format 1 lack that mark, so a filled volume that has nothing else counts as a file too.
const SingleFile = ".colloid-file"

// Fill names a directory or a file that becomes the first content of a volume. The caller must copy them, because
// this package does no I/O.
type Fill struct {
	Volume    string
	Directory string // may be relative to the workload file
	IsOnHost  bool   // Directory is on one of the hosts, and not on the operator's machine
	IsFile    bool   // if Directory is missing, it stands for a file
}

// WritesData reports whether the workload has a volume or a host directory that is not read-only.
func (s *Spec) WritesData() bool {
	return slices.ContainsFunc(s.Volumes, func(v Volume) bool { return !v.ReadOnly }) ||
		slices.ContainsFunc(s.HostMounts, func(m HostMount) bool { return !m.ReadOnly })
}

// VolumeOptions control the snapshots and the replication of a volume. Zero selects the default.
type VolumeOptions struct {
	EverySeconds       uint16 // interval between snapshots
	Keep               uint8  // newest snapshots retained
	FreezeMilliseconds uint32 // longest pause of the workload for one snapshot
	SizeMiB            uint32 // a quota if synchronous, otherwise the size above which an alarm is raised; 0 means none
	HistoryHours       uint16 // how far back hourly and daily snapshots are retained
	NoWriteBack        bool   // a synchronous volume leaves unsynced data to the kernel's own schedule
}

// Defaults and limits of volume options.
const (
	VolumeEveryDefault       = 60     // seconds
	VolumeKeepDefault        = 4      // snapshots
	VolumeFreezeDefault      = 5000   // milliseconds
	VolumeHistoryDefault     = 7 * 24 // hours
	ReplicationFactorDefault = 3

	VolumeEveryMax   = 3600
	VolumeFreezeMax  = 300_000
	VolumeHistoryMax = 30 * 24
)

const volumeUsage = "NAME /PATH [every=60s] [keep=4] [history=168h] [size=10gb] [freeze=5s] [read_only=true] " +
	"[write_back=false] [copy=false] [subpath=PATH] [from=PATH|import=/HOST-PATH] [file=true] [await_data=REPLICAS|await_import=REPLICAS] " +
	"[anonymous=file|image] [alias=NAME]"

// GroupName returns the group of the workload stored under key: Group, or else the workload's own name.
func (s *Spec) GroupName(key string) string {
	_, name, _ := strings.Cut(key, ".")
	return cmp.Or(s.Group, name)
}

// ProjectName returns the project of the workload stored under key. One without Project is a project of one.
func (s *Spec) ProjectName(key string) string {
	_, name, _ := strings.Cut(key, ".")
	return cmp.Or(s.Project, name)
}

// WrittenProject returns the name with which a Compose file or -p selects the workload's project, or "" if it has none.
func (s *Spec) WrittenProject() string { return cmp.Or(s.ProjectSpelling, s.Project) }

// VolumeGroup names the volumes of one replica, for example "db-0". They have one owner and are snapshotted together.
func (s *Spec) VolumeGroup(key string, slot uint16) string {
	return s.GroupName(key) + "-" + strconv.Itoa(int(slot))
}

// IsVolumeGroup reports whether name is the VolumeGroup of any slot of the workload, however many replicas it has now.
func (s *Spec) IsVolumeGroup(key, name string) bool {
	group, _ := SplitVolumeGroup(name)
	return len(s.Volumes) > 0 && group == s.GroupName(key)
}

// SplitVolumeGroup returns the group and the slot in a name that satisfies ValidVolumeGroup.
func SplitVolumeGroup(name string) (group string, slot uint16) {
	dash := strings.LastIndexByte(name, '-')
	number, _ := strconv.ParseUint(name[dash+1:], 10, 16)
	return name[:max(dash, 0)], uint16(number)
}

// ValidVolumeGroup reports whether name could have come from VolumeGroup. Such a name is safe as a file name.
func ValidVolumeGroup(name string) bool {
	dash := strings.LastIndexByte(name, '-')
	slot, err := strconv.ParseUint(name[dash+1:], 10, 16)
	validSlot := err == nil && name[dash+1:] == strconv.Itoa(int(slot))
	return dash > 0 && validSlot && ValidName(name[:dash])
}

func readVolume(r *blockReader, s *syntax.Statement) {
	r.place(s)
	v := Volume{Name: s.Arguments[0].Text, MountPath: s.Arguments[1].Text}
	fill := Fill{Volume: v.Name}
	r.options(s.Arguments[2:], volumeUsage, func(name string, value syntax.Word) bool {
		switch name {
		case "every":
			v.EverySeconds = uint16(r.seconds(value, 1, VolumeEveryMax))
		case "keep":
			v.Keep = uint8(r.number(value, 1, math.MaxUint8, "a number from 1 to 255"))
		case "history":
			seconds := r.seconds(value, 3600, VolumeHistoryMax*3600)
			if seconds%3600 != 0 {
				r.expected(value, "whole hours, as in 48h")
			}
			v.HistoryHours = uint16(seconds / 3600)
		case "freeze":
			v.FreezeMilliseconds = r.milliseconds(value, 1, VolumeFreezeMax)
		case "write_back":
			v.NoWriteBack = !r.boolean(value)
		case "read_only":
			v.ReadOnly = r.boolean(value)
		case "copy":
			v.NoCopy = !r.boolean(value)
		case "subpath":
			v.Subpath = value.Text
		case "from":
			fill.Directory, fill.IsOnHost = value.Text, false
			return value.Text != ""
		case "import":
			fill.Directory, fill.IsOnHost = value.Text, true
			return ValidFilePath(value.Text)
		case "file":
			fill.IsFile = r.boolean(value)
		case "await_data", "await_import":
			v.OnlyImport = name == "await_import"
			v.AwaitData = uint16(r.number(value, 1, math.MaxUint16, "a number of replicas from 1 to 65535"))
		case "anonymous":
			v.Anonymous = r.anonymity(value)
		case "alias":
			v.Alias = value.Text
		case "size":
			v.SizeMiB = r.mebibytes(value)
		default:
			return false
		}

		return true
	})

	if fill.Directory != "" {
		r.fills = append(r.fills, fill)
	} else {
		v.IsFile = fill.IsFile // with a source, "colloid apply" decides
	}
	r.spec.Volumes = append(r.spec.Volumes, v)
}

func readGroup(r *blockReader, s *syntax.Statement) {
	r.spec.Group = s.Arguments[0].Text
	if r.spec.Group == "" {
		r.expected(s.Arguments[0], "the name of a group")
	}
}

// words returns the arguments of the volume's statement.
func (v Volume) words() []string {
	words := []string{v.Name, syntax.Quote(v.MountPath)}
	if v.EverySeconds != 0 {
		words = append(words, "every="+formatUnits(uint32(v.EverySeconds)*1000, durationUnits))
	}
	if v.Keep != 0 {
		words = append(words, "keep="+strconv.Itoa(int(v.Keep)))
	}
	if v.HistoryHours != 0 {
		words = append(words, "history="+strconv.Itoa(int(v.HistoryHours))+"h")
	}

	if v.SizeMiB != 0 {
		words = append(words, "size="+formatUnits(v.SizeMiB, memoryUnits))
	}
	if v.FreezeMilliseconds != 0 {
		words = append(words, "freeze="+formatUnits(v.FreezeMilliseconds, durationUnits))
	}
	if v.NoWriteBack {
		words = append(words, "write_back=false")
	}
	if v.ReadOnly {
		words = append(words, "read_only=true")
	}
	if v.NoCopy {
		words = append(words, "copy=false")
	}
	if v.Subpath != "" {
		words = append(words, syntax.Quote("subpath="+v.Subpath))
	}
	if v.IsFile {
		words = append(words, "file=true")
	}

	if v.OnlyImport {
		words = append(words, "await_import="+strconv.Itoa(int(v.AwaitData)))
	} else if v.AwaitData != 0 {
		words = append(words, "await_data="+strconv.Itoa(int(v.AwaitData)))
	}

	return append(words, v.VolumeOrigin.words()...)
}

func (s *Spec) checkVolumeOptions(l *problems) {
	s.checkReplication(l)
	s.checkFailover(l)
	s.checkVolumeOrigins(l)
	l.need(s.Group == "" || ValidName(s.Group), "group", "invalid name %q, expected 1 to %d of a-z, 0-9 and -",
		s.Group, NameLengthMax)
	l.need(s.Group == "" || len(s.Volumes) > 0, "group", "a group shares volumes, expected at least one volume")

	for i, v := range s.Volumes {
		l.need(!v.ReadOnly || s.Runtime == RuntimeOCI, "volume", "read_only applies only to containers; remove it or "+
			"use image")
		l.need(!v.NoWriteBack || s.IsSync(), "volume", "write_back applies only to synchronous volumes; remove it or "+
			"add `replication sync`")

		if v.AwaitData != 0 && s.EveryCell {
			l.add("volume", i, "volume %s cannot wait for its data, expected a fixed number of replicas", v.Name)
		}
		if v.EverySeconds > VolumeEveryMax || v.FreezeMilliseconds > VolumeFreezeMax || v.HistoryHours > VolumeHistoryMax {
			l.add("volume", i, "an option of volume %s is too large, expected at most every=1h, history=720h and freeze=5m",
				v.Name)
		}
	}
}

// clearReplication removes the settings that can change without restarting an instance.
func (s *Spec) clearReplication() {
	s.Replication = ReplicationDefault
	s.ReplicationFactor, s.Failover, s.Volumes = 0, FailoverDefault, slices.Clone(s.Volumes)

	if len(s.Volumes) > 0 && !s.Job { // a job's run keeps the setting with which it began
		s.NoFailover = false
	}

	s.FailoverAfterSeconds, s.MaxLossSeconds = 0, 0
	for i := range s.Volumes {
		s.Volumes[i].VolumeOptions = VolumeOptions{}
		s.Volumes[i].VolumeOrigin = VolumeOrigin{}
	}
}

func encodeVolumeOptions(w *tlvWriter, kind byte, s *Spec) {
	for i, v := range s.Volumes {
		options := numbers(uint32(i), uint32(v.EverySeconds), uint32(v.Keep), v.FreezeMilliseconds, v.SizeMiB,
			uint32(v.HistoryHours))
		if v.NoWriteBack {
			options = append(options, 1)
		}
		w.putIf(v.VolumeOptions != (VolumeOptions{}), kind, options...)
	}
}

func decodeVolumeOptions(r *reader, s *Spec) {
	if i := r.uvarint(); i < uint64(len(s.Volumes)) {
		s.Volumes[i].VolumeOptions = VolumeOptions{
			EverySeconds:       uint16(r.uvarint()),
			Keep:               uint8(r.uvarint()),
			FreezeMilliseconds: uint32(r.uvarint()),
			SizeMiB:            uint32(r.uvarint()),
			HistoryHours:       uint16(r.uvarint()),
		}
		s.Volumes[i].NoWriteBack = len(r.rest) > 0 && r.byte() != 0
	}
}

func encodeNoCopy(w *tlvWriter, kind byte, s *Spec) {
	for i, v := range s.Volumes {
		w.putIf(v.NoCopy, kind, byte(i))
	}
}

func decodeNoCopy(r *reader, s *Spec) {
	if i := int(r.byte()); i < len(s.Volumes) {
		s.Volumes[i].NoCopy = true
	}
}

func encodeFileVolumes(w *tlvWriter, kind byte, s *Spec) {
	for i, v := range s.Volumes {
		w.putIf(v.IsFile, kind, byte(i))
	}
}

func decodeFileVolume(r *reader, s *Spec) {
	if i := int(r.byte()); i < len(s.Volumes) {
		s.Volumes[i].IsFile = true
	}
}

func encodeSubpaths(w *tlvWriter, kind byte, s *Spec) {
	for i, v := range s.Volumes {
		w.putIf(v.Subpath != "", kind, append([]byte{byte(i)}, v.Subpath...)...)
	}
}

func decodeSubpath(r *reader, s *Spec) {
	if i := int(r.byte()); i < len(s.Volumes) {
		s.Volumes[i].Subpath = r.remainder()
	}
}

func encodeAwaitedData(w *tlvWriter, kind byte, s *Spec) {
	for i, v := range s.Volumes {
		w.putIf(v.AwaitData != 0, kind, numbers(uint16(i), v.AwaitData, uint16(boolByte(v.OnlyImport)))...)
	}
}

func decodeAwaitedData(r *reader, s *Spec) {
	if i := r.uvarint(); i < uint64(len(s.Volumes)) {
		s.Volumes[i].AwaitData = uint16(r.uvarint())
		s.Volumes[i].OnlyImport = r.uvarint() != 0
	}
}

// checkFills rejects from= where "colloid apply" could not copy the directory to exactly one volume.
func (r *blockReader) checkFills() {
	if len(r.fills) > 0 && (r.spec.Replicas > 1 || r.spec.EveryCell) {
		r.fail(r.first["volume"], "a local directory can fill the volume of only one replica; run one, or use "+
			"`colloid volumes import` for each")
	}
}
