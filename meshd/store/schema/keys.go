// Package schema defines the keys of the replicated store and the encoding of their values. All keys are built and
// parsed here, so that each has one canonical form.
package schema

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"math"
	"strconv"
	"strings"

	"colloid.net/meshd/mesh/wire"
)

// Category is the conflict policy of a key.
type Category uint8

// Categories of keys.
const (
	// Operator keys are written by operators. A conflict freezes the key and is shown in status (SAFE-1).
	Operator Category = iota
	// Status keys are max-registers, which cannot conflict.
	Status
	// SingleWriter keys are written by the one cell they name.
	SingleWriter
	// KV keys belong to a Wasm workload, which resolves concurrent values itself.
	KV
	// Derived keys resolve concurrent values with a fixed rule when read.
	Derived
)

// Prefixes of keys.
const (
	PrefixSpread   = "spread."
	PrefixStateful = "stateful."
	PrefixWasm     = "wasm."
	PrefixJob      = "job."
	PrefixHealth   = "health."
	PrefixEndpoint = "ep."
	PrefixDeny     = "deny."
	PrefixVolume   = "volume."
	PrefixGateway  = "gw."
	PrefixTrust    = "trust."
	PrefixDisabled = PrefixTrust + "disabled." // the statements that disable an operator's key
	PrefixKV       = "kv."
	PrefixRollout  = "rollout."
	PrefixCell     = "cell."
	PrefixMember   = "member."
	PrefixJoin     = "join."
)

// cutLastCell splits "<rest><separator><cell>".
func cutLastCell(name []byte, separator string) (rest []byte, cell wire.CellID, ok bool) {
	const digits = 16
	at := len(name) - digits - len(separator)
	if at < 0 || string(name[at:at+len(separator)]) != separator {
		return nil, 0, false
	}
	cell, ok = wire.DecodeCellID(name[at+len(separator):])
	return name[:at], cell, ok
}

// text lets the parsers accept strings and byte slices without allocating.
type text interface{ ~string | ~[]byte }

func hasPrefix[T text](name T, prefix string) bool {
	return len(name) >= len(prefix) && string(name[:len(prefix)]) == prefix
}

// WorkloadNameMax bounds the name of a workload, so that every key about it fits wire.NameMax.
const WorkloadNameMax = 63

// ValidWorkloadName reports whether name consists of 1 to 63 characters from a-z, 0-9 and "-".
func ValidWorkloadName(name string) bool { return validWorkloadName(name) }

func validWorkloadName[T text](name T) bool {
	if len(name) == 0 || len(name) > WorkloadNameMax {
		return false
	}

	for i := range len(name) {
		b := name[i]
		isLetter := 'a' <= b && b <= 'z'
		if !isLetter && !isDigit(b) && b != '-' {
			return false
		}
	}

	return true
}

func isDigit(b byte) bool { return '0' <= b && b <= '9' }

// IsWorkload reports whether the key holds a workload specification: a workload prefix and a valid name.
func IsWorkload(name []byte) bool {
	for _, prefix := range [...]string{PrefixSpread, PrefixStateful, PrefixWasm, PrefixJob} {
		if hasPrefix(name, prefix) {
			return validWorkloadName(name[len(prefix):])
		}
	}
	return false
}

// NeedsSignature reports whether a key is a workload, a volume removal, or the drain flag or labels of a cell. After
// "colloid trust init" their values come from signed statements.
func NeedsSignature(name []byte) bool {
	if hasPrefix(name, PrefixCell) {
		return bytes.HasSuffix(name, []byte(".drain")) || bytes.HasSuffix(name, []byte(".labels"))
	}

	_, _, removal := cutLastCell(name, ".rm.")
	return IsWorkload(name) || (removal && hasPrefix(name, PrefixVolume))
}

// WorkloadName strips the kind from a workload key: "spread.web" becomes "web".
func WorkloadName(key string) string {
	_, name, _ := strings.Cut(key, ".")
	return name
}

const (
	fieldStatus   = "status"
	fieldContact  = "contact"
	fieldCapacity = "capacity"
	fieldRoot     = "root"
)

// StatusKey returns the key of a cell's membership status.
func StatusKey(cell wire.CellID) string { return PrefixHealth + cell.String() + "." + fieldStatus }

// ContactKey returns the key of a cell's contact.
func ContactKey(cell wire.CellID) string { return PrefixHealth + cell.String() + "." + fieldContact }

// CapacityKey returns the key of a cell's allocatable resources.
func CapacityKey(cell wire.CellID) string { return PrefixHealth + cell.String() + "." + fieldCapacity }

// RootKey returns the key that holds the public root key which a cell follows.
func RootKey(cell wire.CellID) string { return PrefixHealth + cell.String() + "." + fieldRoot }

// AppendContactKey is like ContactKey but does not allocate.
func AppendContactKey(dst []byte, cell wire.CellID) []byte {
	return appendHealthKey(dst, cell, fieldContact)
}

// AppendFloorKey appends the key of a cell's floor: the 8-byte sequence below which its deletable records are obsolete.
func AppendFloorKey(dst []byte, cell wire.CellID) []byte { return appendHealthKey(dst, cell, "floor") }

func appendHealthKey(dst []byte, cell wire.CellID, field string) []byte {
	var id [8]byte
	binary.BigEndian.PutUint64(id[:], uint64(cell))
	return append(append(hex.AppendEncode(append(dst, PrefixHealth...), id[:]), '.'), field...)
}

// MemberKey returns the key of an admission or revocation. It contains a hash of the value, so that not even the author
// can change or delete the record.
func MemberKey(author wire.CellID, value []byte) string {
	sum := sha256.Sum256(value)
	return PrefixMember + author.String() + "." + hex.EncodeToString(sum[:20])
}

// kindLetters is how much of a workload's kind an endpoint key has room for.
const kindLetters = 3

// EndpointKey returns the key of a cell's instances of one replica: "ep.<cell>.<name>.<replica>.<kind>", with the kind
// abbreviated. The workload key must be valid.
func EndpointKey(cell wire.CellID, workloadKey string, replica uint16) string {
	return PrefixEndpoint + cell.String() + "." + WorkloadName(workloadKey) + "." + strconv.Itoa(int(replica)) + "." +
		workloadKey[:kindLetters]
}

// DenyKey returns the key of a cell's denial of a workload. The workload name must be valid.
func DenyKey(cell wire.CellID, workload string) string {
	return PrefixDeny + cell.String() + "." + workload
}

// GatewayKey returns the key of a gateway's record. The subject is "pools" or a VIP in hexadecimal.
func GatewayKey(cell wire.CellID, subject string) string {
	return PrefixGateway + cell.String() + "." + subject
}

// HealthKey splits "health.<cell>.<field>".
func HealthKey(name string) (cell wire.CellID, field string, ok bool) {
	return splitCell(name, PrefixHealth)
}

// SplitEndpoint is the inverse of EndpointKey.
func SplitEndpoint(key string) (cell wire.CellID, workloadKey string, replica uint16, ok bool) {
	cell, name, prefix, replica := splitEndpoint(key)
	if cell == 0 {
		return 0, "", 0, false
	}
	return cell, prefix + name, replica, true
}

// splitEndpoint parses "ep.<cell>.<name>.<replica>.<kind>" without allocating. prefix is the workload key prefix that
// kind abbreviates to its first kindLetters letters. The cell is 0 unless the key is in canonical form.
func splitEndpoint[T text](key T) (cell wire.CellID, name T, prefix string, replica uint16) {
	// The key is read from its end: the kind, the replica number, and then the rest.
	end := len(key) - kindLetters - 1
	if end < 0 || key[end] != '.' {
		return 0, name, "", 0
	}

	for _, candidate := range [...]string{PrefixSpread, PrefixStateful, PrefixWasm, PrefixJob} {
		if hasPrefix(key[end+1:], candidate[:kindLetters]) {
			prefix = candidate
		}
	}

	start, number := end, 0 // key[start:end] becomes the replica number, of at most five digits
	for unit := 1; start > 0 && unit <= 10000 && isDigit(key[start-1]); unit *= 10 {
		start--
		number += unit * int(key[start]-'0')
	}

	hasReplicaNumber := start != end && start != 0 && key[start-1] == '.'
	if prefix == "" || !hasReplicaNumber {
		return 0, name, "", 0
	}
	if padded := key[start] == '0' && end-start > 1; padded || number > math.MaxUint16 {
		return 0, name, "", 0
	}

	cell, name, _ = splitCell(key[:start-1], PrefixEndpoint)
	return cell, name, prefix, uint16(number)
}

// SplitDeny splits "deny.<cell>.<workload>".
func SplitDeny(name string) (cell wire.CellID, workload string, ok bool) {
	return splitCell(name, PrefixDeny)
}

// splitCell parses "<prefix><cell>.<tail>" in canonical form. tail must be a valid workload name.
func splitCell[T text](name T, prefix string) (cell wire.CellID, tail T, ok bool) {
	const digits = 16
	var none T
	if !hasPrefix(name, prefix) || len(name) < len(prefix)+digits+1 || name[len(prefix)+digits] != '.' {
		return 0, none, false
	}

	cell, ok = wire.DecodeCellID(name[len(prefix) : len(prefix)+digits])
	tail = name[len(prefix)+digits+1:]
	if !ok || !validWorkloadName(tail) {
		return 0, none, false
	}

	return cell, tail, true
}
