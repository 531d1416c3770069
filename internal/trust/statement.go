// Package trust defines the statements that operators sign and the trust store that decides which of them are in effect.
// The CLI, meshd and runnerd share it. docs/reference/signatures.md specifies the formats.
package trust

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"colloid.net/internal/canonjson"
	"colloid.net/internal/workload"
)

type (
	// Key is an Ed25519 public key.
	Key = canonjson.Bytes32
	// Digest is a SHA-256 hash.
	Digest = canonjson.Bytes32
)

// PublicKey returns the public half of key.
func PublicKey(key ed25519.PrivateKey) Key { return Key(key[ed25519.SeedSize:]) }

// ID is a 64-bit identifier. JSON cannot hold it as a number, so it is written as 16 hexadecimal digits.
type ID uint64

func (id ID) String() string { return fmt.Sprintf("%016x", uint64(id)) }

// MarshalText implements encoding.TextMarshaler.
func (id ID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (id *ID) UnmarshalText(text []byte) error {
	n, err := strconv.ParseUint(string(text), 16, 64)
	*id = ID(n)
	return err
}

// Subjects of statements, besides workload keys and volume removal keys. The root signs the first four.
const (
	SubjectRoot    = "root"      // the value is the next root key
	SubjectRoster  = "roster"    // begins the statement's epoch; the value is a Control, or empty
	PrefixOperator = "operator." // + name; the value is an Operator
	PrefixDisabled = "disabled." // + an operator's key; see Disabling
	SubjectFreeze  = "freeze"    // frozen while the value is not empty
	SubjectBundle  = "bundle"    // the value is a Bundle
	SubjectDeleted = "deleted"   // a Range; the value is its first and last key, with a space between them
	PrefixAdmit    = "admit."    // + cell ID; a value of 32 bytes is the cell's full key
	PrefixRevoke   = "revoke."   // + cell ID
	PrefixForget   = "forget."   // + cell ID; the value is the incarnation of its status, in decimal
	PrefixRestore  = "restore."  // + cell ID; the value is the Unix time until which the cell may overwrite volumes
	PrefixRead     = "read."     // + cell ID; the value is the Unix time until which the cell may read the definitions in backups
	PrefixTransfer = "transfer." // + a volume; the value is the api.Transfer that is filling it, or empty
)

const (
	subjectMax = 96
	seenMax    = 6
	// ProofSize is the length of an encoded statement without its value, in bytes.
	ProofSize = 376
)

// Seen is the latest revision of one writer that a statement supersedes.
type Seen struct {
	Writer   ID     `json:"writer"`
	Revision uint64 `json:"revision"`
}

// Header is the fixed-size part of a statement.
type Header struct {
	// Revision exceeds that of every superseded statement. It comes first because the store ranks proofs by it.
	Revision uint64 `json:"revision"`
	Cluster  ID     `json:"cluster"`
	Epoch    uint64 `json:"epoch"` // of the roster that authorizes Signer
	Signer   Key    `json:"signer"`
	// Cell and Stamp identify the write. They survive signing it again, which therefore restarts no rollout.
	Cell  ID `json:"cell,omitzero"`
	Stamp ID `json:"stamp,omitzero"`
	// Floor supersedes all revisions up to it. A signer that orders all writes, such as a control plane, needs no
	// Seen: it uses its log index as Revision and the previous index as Floor.
	Floor    uint64 `json:"floor,omitzero"`
	Freeze   ID     `json:"freeze,omitzero"`   // the Stamp of the freeze during which this revision stays valid
	Rollback Digest `json:"rollback,omitzero"` // of the spec that replaces this one if its rollout fails
}

// Statement is a signed value of one subject. An empty value is a deletion.
type Statement struct {
	Header
	Subject   string `json:"subject"`
	Value     []byte `json:"value,omitempty"`
	Seen      []Seen `json:"seen,omitempty"`
	Signature []byte `json:"signature,omitempty"`
}

// proof is the binary form of a statement without its value.
type proof struct {
	Header
	Subject   [subjectMax]byte
	Seen      [seenMax]Seen
	Signature [ed25519.SignatureSize]byte
}

var errMalformed = errors.New("malformed statement")

// Message returns the bytes that the signature covers.
func (s *Statement) Message() ([]byte, error) {
	validSubject := len(s.Subject) <= subjectMax && strings.Trim(s.Subject, "abcdefghijklmnopqrstuvwxyz0123456789.-_") == ""
	validHistory := len(s.Seen) <= seenMax && s.Floor < s.Revision
	if !validSubject || !validHistory || len(s.Value) > workload.RegisterSizeMax {
		return nil, errMalformed
	}

	unsigned := *s
	unsigned.Signature = nil
	text, err := canonjson.Marshal(&unsigned)
	return append([]byte("colloid v1 statement\n"), text...), err
}

// Sign sets Signer and Signature.
func (s *Statement) Sign(key ed25519.PrivateKey) error {
	s.Signer = PublicKey(key)
	message, err := s.Message()
	if err == nil {
		s.Signature = ed25519.Sign(key, message)
	}
	return err
}

// Verify checks the signature. Whether the signer is authorized is for a Store to decide.
func (s *Statement) Verify() error {
	message, err := s.Message()
	if err == nil && !ed25519.Verify(s.Signer[:], message, s.Signature) {
		return errors.New("invalid signature")
	}
	return err
}

// Encode returns the binary form of a signed statement: ProofSize bytes, then the value.
func (s *Statement) Encode() []byte {
	p := proof{Header: s.Header}
	copy(p.Subject[:], s.Subject)
	copy(p.Seen[:], s.Seen)
	copy(p.Signature[:], s.Signature)
	raw, _ := binary.Append(nil, binary.BigEndian, &p) // has a fixed size
	return append(raw, s.Value...)
}

// Decode reverses Encode and verifies the signature. The result does not alias raw.
func Decode(raw []byte) (*Statement, error) {
	s, err := DecodeVerified(raw)
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(s.Encode(), raw) {
		return nil, errMalformed
	}
	if err := s.Verify(); err != nil {
		return nil, err
	}

	return s, nil
}

// DecodeVerified is a faster Decode for bytes that Decode has accepted before. It checks no signature.
func DecodeVerified(raw []byte) (*Statement, error) {
	var p proof
	if _, err := binary.Decode(raw, binary.BigEndian, &p); err != nil {
		return nil, errMalformed
	}

	s := &Statement{
		Header: p.Header, Subject: string(bytes.TrimRight(p.Subject[:], "\x00")), Value: slices.Clone(raw[ProofSize:]),
		Seen: slices.DeleteFunc(p.Seen[:], func(s Seen) bool { return s == Seen{} }), Signature: p.Signature[:],
	}
	return s, nil
}

// writer identifies a signer working through one cell. The revisions of one writer are totally ordered.
func (s *Statement) writer() ID {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(s.Signer[:], uint64(s.Cell)))
	return ID(binary.BigEndian.Uint64(sum[:]))
}

// Slot names the statement's place in the replicated store, where only its own writer can replace it.
func (s *Statement) Slot() string {
	place := fmt.Appendf(nil, "%v %v %d %s", s.Signer, s.Cell, s.Epoch, s.Subject)
	if s.Subject == SubjectDeleted { // one writer has many ranges
		place = fmt.Appendf(place, " %d %s", s.Floor, s.Value)
	}

	sum := sha256.Sum256(place)
	if s.Disables() {
		return fmt.Sprintf("%s%x", PrefixDisabled, sum[:16]) // the store exempts it from its limits
	}
	return fmt.Sprintf("%x", sum[:16])
}

// supersedes reports whether s replaces old. If neither replaces the other, they are a conflict.
func (s *Statement) supersedes(old *Statement) bool {
	if s.Subject == SubjectDeleted {
		return s.extent().retires(s.Epoch, old)
	}

	return s.covers(Seen{old.writer(), old.Revision})
}

// covers reports whether s replaces a revision of a writer.
func (s *Statement) covers(old Seen) bool {
	if old.Revision >= s.Revision {
		return false
	}

	// A writer's later revision follows its earlier ones. Another writer's is replaced only if the signer of s has seen
	// it.
	if old.Revision <= s.Floor || old.Writer == s.writer() {
		return true
	}

	return slices.ContainsFunc(s.Seen, func(seen Seen) bool {
		return seen.Writer == old.Writer && old.Revision <= seen.Revision
	})
}

// Forgets reports whether s replaces old, but not everything that old has replaced. That happens if the cell through which
// both were signed has lost old, because its state was restored from a backup.
func (s *Statement) Forgets(old *Statement) bool {
	if s.Epoch != old.Epoch || !s.supersedes(old) {
		return false
	}

	isLeftOut := func(seen Seen) bool { return !s.covers(seen) }
	return old.Floor > s.Floor || slices.ContainsFunc(old.Seen, isLeftOut)
}

// Supersede makes s replace heads and everything that they replaced. It raises Revision if necessary.
//
// A higher revision alone replaces nothing, because its signer may not have seen a concurrent edit, and such an edit must
// become a conflict instead of being lost. So s lists the revisions that it replaces, as a version vector does.
func (s *Statement) Supersede(heads []*Statement) {
	var replaced []Seen
	s.Floor, s.Seen = 0, nil
	for _, head := range heads {
		// A new epoch invalidates all earlier statements, so their revisions need no mention.
		if head.Epoch != s.Epoch {
			continue
		}

		// Statements arrive in any order. A cell may get s without ever getting head, and must still drop the statements
		// that head has replaced, so s inherits them.
		s.Revision = max(s.Revision, head.Revision+1)
		s.Floor = max(s.Floor, head.Floor)
		replaced = append(replaced, Seen{head.writer(), head.Revision})
		replaced = append(replaced, head.Seen...)
	}

	slices.SortStableFunc(replaced, func(a, b Seen) int { return cmp.Compare(b.Revision, a.Revision) })
	for _, seen := range replaced {
		isListed := slices.ContainsFunc(s.Seen, func(other Seen) bool { return other.Writer == seen.Writer })
		switch {
		case seen.Revision >= s.Revision:
			// A statement replaces only lower revisions, so this entry of a head is false. It must not reach Floor, since
			// a statement whose floor is not below its revision cannot be signed.
		case isListed:
			// The revisions of one writer are totally ordered, so its latest one, which came first, covers this one.
		case len(s.Seen) < seenMax:
			s.Seen = append(s.Seen, seen)
		default:
			// A proof has a fixed size. The floor covers the writers that do not fit, but it also hides any concurrent
			// edit up to that revision. Listing the newest writers keeps it as low as possible.
			s.Floor = max(s.Floor, seen.Revision)
		}
	}
}

// IsWorkload reports whether s is a spec or the deletion of one.
func (s *Statement) IsWorkload() bool {
	_, _, ok := workload.SplitKey(s.Subject)
	return ok
}

// A statement's validity depends only on statements of lower levels.
const (
	levelRoot = iota
	levelRoster
	levelOperator
	levelFreeze
	levelDeleted
	levelOther
)

func (s *Statement) level() int {
	switch {
	case s.Subject == SubjectRoot:
		return levelRoot
	case s.Subject == SubjectRoster:
		return levelRoster
	case strings.HasPrefix(s.Subject, PrefixOperator), s.Disables():
		return levelOperator
	case s.Subject == SubjectFreeze:
		return levelFreeze
	case s.Subject == SubjectDeleted:
		return levelDeleted
	}

	return levelOther
}

// NeedsRoot reports whether only the root may sign s.
func (s *Statement) NeedsRoot() bool { return s.level() <= levelOperator }

// Governs reports whether s can change the validity of other statements.
func (s *Statement) Governs() bool { return s.level() < levelOther }

// Compare orders statements for Store.Add: each follows those that authorize it, and the newest epoch comes first.
func Compare(a, b *Statement) int {
	return cmp.Or(cmp.Compare(a.level(), b.level()), cmp.Compare(b.Epoch, a.Epoch), cmp.Compare(a.Revision, b.Revision),
		bytes.Compare(a.Signature, b.Signature))
}
