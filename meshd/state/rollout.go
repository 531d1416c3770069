package state

import (
	"encoding/binary"
	"strconv"
	"strings"

	"colloid.net/meshd/wire"
)

// Fields of the rollout.<workload>.<field> keys. Cells write them, and all are Derived.
const (
	// RolloutVerdict holds the RolloutFailure of one write of the workload key.
	RolloutVerdict = "verdict"
	// RolloutGood holds the last spec whose replicas were all ready. The highest dot wins.
	RolloutGood = "good"
	// RolloutPast holds the digests of previous revisions, newest first. Concurrent values are merged.
	RolloutPast = "past"
	// RolloutMarks holds the outcomes of previous revisions. The highest dot wins.
	RolloutMarks = "marks"
	// rolloutPastPrefix, followed by a digest, names the field that holds a previous revision.
	rolloutPastPrefix = "past-"
)

// PastMax limits the previous revisions kept per workload.
const PastMax = 8

const hexDigits = 16

// RolloutKey returns the key of a workload's rollout field.
func RolloutKey(workload, field string) string { return PrefixRollout + workload + "." + field }

// PastField returns the rollout field that holds the revision with the digest.
func PastField(digest uint64) string { return rolloutPastPrefix + hexOf(digest) }

// SplitRollout splits "rollout.<workload>.<field>".
func SplitRollout(name string) (workload, field string, ok bool) { return splitRollout(name) }

func splitRollout[T text](name T) (workload, field T, ok bool) {
	workload, field, ok = cutDot(name, PrefixRollout)
	if !ok {
		return workload, field, false
	}
	switch string(field) {
	case RolloutVerdict, RolloutGood, RolloutPast, RolloutMarks:
		return workload, field, true
	}
	return workload, field, hasPrefix(field, rolloutPastPrefix) && isHex(field[len(rolloutPastPrefix):])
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
		if b := digits[i]; (b < '0' || b > '9') && (b < 'a' || b > 'f') {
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

// SplitDrain splits "cell.<id>.drain".
func SplitDrain(name string) (cell wire.CellID, ok bool) {
	cell, field, ok := splitCell(name, PrefixCell)
	return cell, ok && field == "drain"
}

// RolloutFailure records that the rollout of one write of a workload key failed. It does not apply to other writes.
type Verdict struct {
	Dots   uint64 // digest of the failed write's dots
	Digest uint64 // workload.InstanceDigest of the failed spec
	Cell   wire.CellID
	Reason string
}

const (
	tagVerdictDots   = 1
	tagVerdictDigest = 2
	tagVerdictCell   = 3
	tagVerdictReason = 4

	verdictSingle tags = 1<<tagVerdictDots | 1<<tagVerdictDigest | 1<<tagVerdictCell | 1<<tagVerdictReason
)

// AppendVerdict encodes v; the reason is cut to 200 bytes and made printable.
func AppendVerdict(dst []byte, v Verdict) []byte {
	dst = append(dst, valueVersion)
	dst = appendTLV64(dst, tagVerdictDots, v.Dots)
	dst = appendTLV64(dst, tagVerdictDigest, v.Digest)
	dst = appendTLV64(dst, tagVerdictCell, uint64(v.Cell))
	return appendTLV(dst, tagVerdictReason, Printable(v.Reason, 200))
}

// ParseVerdict is the inverse of AppendVerdict.
func ParseVerdict(value []byte) (Verdict, error) {
	var v Verdict
	err := eachTLV(value, verdictSingle, func(tag byte, field []byte) (err error) {
		var cell uint64
		switch tag {
		case tagVerdictDots:
			v.Dots, err = uint64Of(field)
		case tagVerdictDigest:
			v.Digest, err = uint64Of(field)
		case tagVerdictCell:
			cell, err = uint64Of(field)
			v.Cell = wire.CellID(cell)
		case tagVerdictReason:
			v.Reason, err = textOf(field)
		}
		return err
	})
	if err != nil {
		return Verdict{}, err
	}
	return v, nil
}

// AppendPast encodes at most PastMax revision digests.
func AppendPast(dst []byte, digests []uint64) []byte {
	dst = append(dst, valueVersion)
	for _, digest := range digests[:min(len(digests), PastMax)] {
		dst = binary.BigEndian.AppendUint64(dst, digest)
	}
	return dst
}

// ParsePast is the inverse of AppendPast.
func ParsePast(value []byte) ([]uint64, error) {
	if len(value) == 0 || value[0] != valueVersion || (len(value)-1)%8 != 0 || len(value) > 1+8*PastMax {
		return nil, errTLV
	}
	var digests []uint64
	for rest := value[1:]; len(rest) > 0; rest = rest[8:] {
		digests = append(digests, binary.BigEndian.Uint64(rest))
	}
	return digests, nil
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

// AppendMarks encodes at most PastMax marks.
func AppendMarks(dst []byte, marks []Mark) []byte {
	dst = append(dst, valueVersion)
	for _, mark := range marks[:min(len(marks), PastMax)] {
		dst = append(binary.BigEndian.AppendUint64(dst, mark.Digest), byte(mark.Outcome))
	}
	return dst
}

// ParseMarks is the inverse of AppendMarks.
func ParseMarks(value []byte) ([]Mark, error) {
	if len(value) == 0 || value[0] != valueVersion || (len(value)-1)%markSize != 0 || len(value) > 1+markSize*PastMax {
		return nil, errTLV
	}
	var marks []Mark
	for rest := value[1:]; len(rest) > 0; rest = rest[markSize:] {
		marks = append(marks, Mark{binary.BigEndian.Uint64(rest), Outcome(rest[8])})
	}
	return marks, nil
}
