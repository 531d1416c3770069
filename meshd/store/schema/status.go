package schema

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"colloid.net/meshd/mesh/wire"
)

// MemberState is a cell's membership state. Within one incarnation, the higher value wins.
type MemberState uint8

// Membership states.
const (
	Alive   MemberState = 1
	Leaving MemberState = 2
	Suspect MemberState = 3
	Dead    MemberState = 4
	Gone    MemberState = 5
)

var memberStateNames = [...]string{"unknown", "alive", "leaving", "suspect", "dead", "gone"}

// String returns the name used in status output.
func (l MemberState) String() string {
	if int(l) < len(memberStateNames) {
		return memberStateNames[l]
	}
	return "invalid"
}

// ClaimantsMax limits the reporters in a status. Keeping the highest IDs makes the truncated union associative,
// commutative and idempotent.
const ClaimantsMax = 4

// CellStatus is the value of health.<id>.status. Claimants are the cells that reported the state, sorted and unique. A
// cell that announces its own state is the only claimant.
type CellStatus struct {
	MemberState MemberState
	Incarnation uint32 // raised only by the cell itself
	Claimants   []wire.CellID
}

// statusVersion must never change, because cells that disagreed on which values are valid would diverge. Add new fields
// to the contact instead.
const statusVersion = 1

var errStatus = errors.New("state: malformed cell status")

// AppendCellStatus appends the encoding of s to dst: version (1 byte), state (1), incarnation (4), count (1) and
// sorted, unique claimants (8 each). It panics on too many claimants, a reserved ID or an unknown state. It allocates
// only to grow dst.
func AppendCellStatus(dst []byte, s CellStatus) []byte {
	if len(s.Claimants) > ClaimantsMax || s.MemberState < Alive || s.MemberState > Gone {
		panic(fmt.Sprintf("state: invalid member status %d with %d reporters", s.MemberState, len(s.Claimants)))
	}

	var sorted [ClaimantsMax]wire.CellID
	claimants := append(sorted[:0], s.Claimants...)
	slices.Sort(claimants)
	dst = append(dst, statusVersion, byte(s.MemberState))
	dst = binary.BigEndian.AppendUint32(dst, s.Incarnation)
	return appendClaimantList(dst, slices.Compact(claimants))
}

func appendClaimantList(dst []byte, claimants []wire.CellID) []byte {
	dst = append(dst, byte(len(claimants)))
	for _, c := range claimants {
		if !c.Valid() {
			panic("state: status reported by reserved cell ID " + c.String())
		}
		dst = binary.BigEndian.AppendUint64(dst, uint64(c))
	}
	return dst
}

// ParseCellStatus is the inverse of AppendCellStatus. It accepts only the canonical encoding.
func ParseCellStatus(value []byte) (CellStatus, error) {
	if statusRank(value) == 0 {
		return CellStatus{}, errStatus
	}
	s := CellStatus{MemberState: MemberState(value[1]), Incarnation: binary.BigEndian.Uint32(value[2:])}
	s.Claimants = appendClaimants(s.Claimants, value)
	return s, nil
}

// Outranks reports whether s is greater than other, ordered by incarnation and then state.
func (s CellStatus) Outranks(other CellStatus) bool {
	if s.Incarnation != other.Incarnation {
		return s.Incarnation > other.Incarnation
	}
	return s.MemberState > other.MemberState
}

// JoinStatusValues appends the least upper bound of two encoded statuses to dst. The greater (incarnation, state) wins,
// and equal ones merge their claimants. To keep the join total, malformed values rank below valid ones and are ordered
// bytewise. It allocates only to grow dst, which may be a[:0].
func JoinStatusValues(dst, a, b []byte) []byte {
	rankA, rankB := statusRank(a), statusRank(b)
	switch {
	case rankA > rankB:
		return append(dst, a...)
	case rankB > rankA:
		return append(dst, b...)
	case rankA == 0: // both are malformed
		if bytes.Compare(a, b) >= 0 {
			return append(dst, a...)
		}
		return append(dst, b...)
	}

	var united [2 * ClaimantsMax]wire.CellID
	all := appendClaimants(appendClaimants(united[:0], a), b)
	slices.Sort(all)
	all = slices.Compact(all)
	if len(all) > ClaimantsMax {
		all = all[len(all)-ClaimantsMax:]
	}

	dst = append(dst, a[:StatusHeadSize]...)
	return appendClaimantList(dst, all)
}

// StatusHeadSize is the size of the part of an encoded status that each claimant signs: version, state and incarnation.
const StatusHeadSize = 6

// Claimants appends the claimants of an encoded status to dst. A malformed status has none.
func Claimants(dst []wire.CellID, value []byte) []wire.CellID {
	if statusRank(value) == 0 {
		return dst
	}
	return appendClaimants(dst, value)
}

// statusRank orders values by (incarnation, state) and returns 0 for malformed ones. It must accept only the canonical
// encoding: with unsorted claimants the join would not be idempotent.
func statusRank(value []byte) uint64 {
	// AppendCellStatus describes the layout. The claimants begin at byte 7.
	if len(value) < 7 || value[0] != statusVersion {
		return 0
	}

	validState := byte(Alive) <= value[1] && value[1] <= byte(Gone)
	validClaimants := value[6] <= ClaimantsMax && len(value) == 7+8*int(value[6])
	if !validState || !validClaimants {
		return 0
	}

	last := wire.CellID(0)
	for raw := value[7:]; len(raw) > 0; raw = raw[8:] {
		c := wire.CellID(binary.BigEndian.Uint64(raw))
		if c <= last || !c.Valid() {
			return 0
		}
		last = c
	}

	return uint64(binary.BigEndian.Uint32(value[2:]))<<8 | uint64(value[1])
}

func appendClaimants(dst []wire.CellID, value []byte) []wire.CellID {
	for raw := value[7:]; len(raw) > 0; raw = raw[8:] {
		dst = append(dst, wire.CellID(binary.BigEndian.Uint64(raw)))
	}
	return dst
}

// StatusIncarnationShift reserves the low bits of the status incarnation for refutations, so that a restarted cell
// outranks all statuses of its earlier runs.
const StatusIncarnationShift = 8

// StatusRun returns the cell that a status record describes, and the incarnation of that cell's run.
func StatusRun(name, value []byte) (wire.CellID, uint32) {
	cell, _, _ := splitCell(name, PrefixHealth)
	return cell, uint32(statusRank(value)>>8) >> StatusIncarnationShift
}
