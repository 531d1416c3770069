package schema

import (
	"encoding/binary"
	"strconv"
	"strings"

	"colloid.net/meshd/mesh/wire"
)

// Fields of the rollout.<workload>.<field> keys. Cells write them, and all are Derived.
const (
	// RolloutFailed holds the RolloutFailure of one write of the workload key.
	RolloutFailed = "verdict"
	// RolloutGood holds the last spec that passed its probation in every placed replica. The highest dot wins.
	RolloutGood = "good"
	// RolloutSuperseded holds the spec that the latest edit has replaced. A deploy that followed at once may have named it for
	// its rollback.
	RolloutSuperseded = "superseded"
	// RolloutRevisions holds the digests of previous revisions, newest first. Concurrent values are merged.
	RolloutRevisions = "past"
	// RolloutMarks holds the outcomes of previous revisions. The highest dot wins.
	RolloutMarks = "marks"
	// RolloutMoves holds the Assignments requested by "colloid cluster rebalance". Concurrent values are merged.
	RolloutMoves = "moves"
	// RolloutRun holds a scheduled job's latest run as "<minutes since 1970> <digest>". The latest concurrent value
	// wins.
	RolloutRun = "run"
	// RolloutBorn holds the lowest EndpointInstance.Since of the workload's present life, in decimal. It is written only
	// if a deleted workload of the same name has left records. The highest concurrent value wins.
	RolloutBorn = "born"
	// RolloutAttended changes while a command works on the restore of the workload's project. Its value has no meaning.
	RolloutAttended = "attended"
	// RolloutFetched, followed by a cell ID, holds an Assignment for each instance whose image that cell has fetched:
	// one whose volumes are moving there, or a reservation that still lacks the image. To is 0 if the fetch has failed.
	RolloutFetched = "fetched-"
	// RolloutCrashed, followed by a cell ID, holds the CrashMark of that cell.
	RolloutCrashed = "crashed-"
	// RolloutDone, followed by a replica number as 16 hex digits, holds a CellEndpoint with the instance that completed
	// the replica, or else the one whose revision last had its volumes. With "replicas all" the cell ID takes the place of the number. The key outlives the cell.
	RolloutDone = "done-"
	// RolloutLive, followed by an instance digest, holds a spec that still runs but is stored under no other key.
	RolloutLive = "live-"
	// revisionPrefix, followed by a digest, names the field that holds a previous revision.
	revisionPrefix = "past-"
)

// RevisionsMax limits the previous revisions kept per workload.
const RevisionsMax = 8

const hexDigits = 16

// RolloutKey returns the key of a workload's rollout field.
func RolloutKey(workload, field string) string { return PrefixRollout + workload + "." + field }

// RevisionField returns the rollout field that holds the revision with the digest.
func RevisionField(digest uint64) string { return revisionPrefix + hexOf(digest) }

// SplitRollout splits "rollout.<workload>.<field>".
func SplitRollout(name string) (workload, field string, ok bool) { return splitRollout(name) }

// splitRollout implements SplitRollout. ok is false unless the field is a known one, or a known prefix and 16 hex
// digits.
func splitRollout[T text](name T) (workload, field T, ok bool) {
	workload, field, ok = cutDot(name, PrefixRollout)
	if !ok {
		return workload, field, false
	}

	switch string(field) {
	case RolloutFailed, RolloutGood, RolloutRevisions, RolloutMarks, RolloutMoves, RolloutRun, RolloutBorn, RolloutAttended, RolloutSuperseded:
		return workload, field, true
	}

	for _, prefix := range [...]string{revisionPrefix, RolloutFetched, RolloutCrashed, RolloutDone, RolloutLive} {
		if hasPrefix(field, prefix) {
			return workload, field, isHex(field[len(prefix):])
		}
	}

	return workload, field, false
}

// cutDot splits "<prefix><workload>.<tail>".
func cutDot[T text](name T, prefix string) (workload, tail T, ok bool) {
	if !hasPrefix(name, prefix) {
		return workload, tail, false
	}

	rest := name[len(prefix):]
	for i := range len(rest) {
		if rest[i] == '.' {
			return rest[:i], rest[i+1:], validWorkloadName(rest[:i])
		}
	}

	return workload, tail, false
}

// isHex reports whether digits is exactly 16 lowercase hexadecimal digits.
func isHex[T text](digits T) bool {
	if len(digits) != hexDigits {
		return false
	}

	for i := range len(digits) {
		b := digits[i]
		isHexLetter := 'a' <= b && b <= 'f'
		if !isDigit(b) && !isHexLetter {
			return false
		}
	}

	return true
}

func hexOf(digest uint64) string {
	text := strconv.FormatUint(digest, 16)
	return strings.Repeat("0", hexDigits-len(text)) + text
}

// DrainKey returns the key that marks a cell as drained. Any value means drained.
func DrainKey(cell wire.CellID) string { return PrefixCell + cell.String() + ".drain" }

// LabelsKey returns the key of an operator's changes to a cell's labels: "NAME=VALUE" pairs, separated by spaces.
func LabelsKey(cell wire.CellID) string { return PrefixCell + cell.String() + ".labels" }

// SplitDrain splits "cell.<id>.drain".
func SplitDrain(name string) (cell wire.CellID, ok bool) {
	cell, field, ok := splitCell(name, PrefixCell)
	return cell, ok && field == "drain"
}

// RolloutFailure records that the rollout of one write of a workload key failed. It does not apply to other writes.
type RolloutFailure struct {
	Dots   uint64 // digest of the failed write's dots
	Digest uint64 // workload.InstanceDigest of the failed spec
	Cell   wire.CellID
	Kind   FailureKind
	Reason string
}

// FailureKind is the stage at which a rollout failed.
type FailureKind uint32

// Kinds of rollout failure.
const (
	FailedToRun     FailureKind = 0 // an instance kept exiting or did not become ready
	FailedToPlace   FailureKind = 1 // no cell can take the revision
	FailedToPrepare FailureKind = 2 // its image or module could not be fetched
)

const (
	tagFailureDots   = 1
	tagFailureDigest = 2
	tagFailureCell   = 3
	tagFailureReason = 4
	tagFailureKind   = 5

	failureSingle tags = 1<<tagFailureDots | 1<<tagFailureDigest | 1<<tagFailureCell | 1<<tagFailureReason | 1<<tagFailureKind
)

// AppendRolloutFailure encodes v; the reason is cut to 200 bytes and made printable.
func AppendRolloutFailure(dst []byte, v RolloutFailure) []byte {
	dst = append(dst, valueVersion)
	dst = appendTLV64(dst, tagFailureDots, v.Dots)
	dst = appendTLV64(dst, tagFailureDigest, v.Digest)
	dst = appendTLV64(dst, tagFailureCell, uint64(v.Cell))

	dst = appendTLV(dst, tagFailureReason, Printable(v.Reason, 200))
	if v.Kind != FailedToRun {
		dst = appendTLV32(dst, tagFailureKind, uint32(v.Kind))
	}

	return dst
}

// ParseRolloutFailure is the inverse of AppendRolloutFailure.
func ParseRolloutFailure(value []byte) (RolloutFailure, error) {
	var v RolloutFailure
	err := eachTLV(value, failureSingle, func(tag byte, field []byte) (err error) {
		var cell uint64
		switch tag {
		case tagFailureDots:
			v.Dots, err = uint64Of(field)
		case tagFailureDigest:
			v.Digest, err = uint64Of(field)
		case tagFailureCell:
			cell, err = uint64Of(field)
			v.Cell = wire.CellID(cell)
		case tagFailureReason:
			v.Reason, err = textOf(field)
		case tagFailureKind:
			var kind uint32
			kind, err = uint32Of(field)
			v.Kind = FailureKind(kind)
		}

		return err
	})
	if err != nil {
		return RolloutFailure{}, err
	}

	return v, nil
}

// AppendRevisions encodes at most RevisionsMax revision digests.
func AppendRevisions(dst []byte, digests []uint64) []byte {
	dst = append(dst, valueVersion)
	for _, digest := range digests[:min(len(digests), RevisionsMax)] {
		dst = binary.BigEndian.AppendUint64(dst, digest)
	}
	return dst
}

// ParseRevisions is the inverse of AppendRevisions.
func ParseRevisions(value []byte) ([]uint64, error) {
	if !isRevisionList(value, 8) {
		return nil, errTLV
	}
	var digests []uint64
	for rest := value[1:]; len(rest) > 0; rest = rest[8:] {
		digests = append(digests, binary.BigEndian.Uint64(rest))
	}
	return digests, nil
}

// isRevisionList reports whether value is a version byte followed by at most RevisionsMax items of the given size.
func isRevisionList(value []byte, itemSize int) bool {
	if len(value) == 0 || value[0] != valueVersion {
		return false
	}
	items := value[1:]
	return len(items)%itemSize == 0 && len(items) <= itemSize*RevisionsMax
}

// Outcome is the result of a revision's rollout.
type Outcome uint8

// Outcomes. A revision that was replaced mid-rollout has none.
const (
	OutcomeGood   Outcome = 1 // all replicas became ready
	OutcomeFailed Outcome = 2 // a cell reported a rollout failure
)

// String returns the name used in output, "" for an outcome that this version does not know.
func (o Outcome) String() string {
	switch o {
	case OutcomeGood:
		return "good"
	case OutcomeFailed:
		return "failed"
	}
	return ""
}

// Mark is the outcome of a revision, identified by the digest of its whole spec.
type Mark struct {
	Digest  uint64
	Outcome Outcome
}

const markSize = 9

// AppendMarks encodes at most RevisionsMax marks.
func AppendMarks(dst []byte, marks []Mark) []byte {
	dst = append(dst, valueVersion)
	for _, mark := range marks[:min(len(marks), RevisionsMax)] {
		dst = append(binary.BigEndian.AppendUint64(dst, mark.Digest), byte(mark.Outcome))
	}
	return dst
}

// ParseMarks is the inverse of AppendMarks.
func ParseMarks(value []byte) ([]Mark, error) {
	if !isRevisionList(value, markSize) {
		return nil, errTLV
	}
	var marks []Mark
	for rest := value[1:]; len(rest) > 0; rest = rest[markSize:] {
		marks = append(marks, Mark{binary.BigEndian.Uint64(rest), Outcome(rest[8])})
	}
	return marks, nil
}

// CrashMark records that a service with volumes kept exiting on a cell, although its configuration has been good.
type CrashMark struct {
	Digest uint64 // workload.Spec.LayerDigest, which a restart does not change
	Time   int64  // in Unix seconds, by the clock of that cell
}

// AppendCrashMark encodes m.
func AppendCrashMark(dst []byte, m CrashMark) []byte {
	dst = binary.BigEndian.AppendUint64(append(dst, valueVersion), m.Digest)
	return binary.BigEndian.AppendUint64(dst, uint64(m.Time))
}

// ParseCrashMark is the inverse of AppendCrashMark. It ignores further bytes.
func ParseCrashMark(value []byte) (m CrashMark, ok bool) {
	if len(value) < 1+8+8 || value[0] != valueVersion {
		return CrashMark{}, false
	}
	return CrashMark{Digest: binary.BigEndian.Uint64(value[1:]), Time: int64(binary.BigEndian.Uint64(value[9:]))}, true
}
