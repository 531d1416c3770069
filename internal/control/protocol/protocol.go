// Package protocol defines the control plane's API and its client. Every call is an idempotent HTTP POST of a JSON
// document, over mutual TLS.
package protocol

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"

	"colloid.net/internal/trust"
)

// Paths of the API. Each member answers the first three itself, and forwards the others to the leader.
const (
	PathMember  = "/v1/member"  // nothing -> MemberStatus
	PathPrepare = "/v1/prepare" // Signed fsm.Genesis -> nothing
	PathBackup  = "/v1/backup"  // nothing -> Backup
	PathRead    = "/v1/read"    // Query -> Update
	PathCommit  = "/v1/commit"  // Signed Request -> Update
	PathEntries = "/v1/entries" // ledger.Query -> []ledger.Entry
	PathExport  = "/v1/export"  // nothing -> the bytes of ledger.Chains.Export
	PathObserve = "/v1/observe" // ledger.Report -> the cell's last committed sequence number
)

// Size limits in bytes.
const (
	RequestMax = 8 << 20
	StateMax   = 512 << 20 // a reply, or the request of PathPrepare
)

// Kinds of signed documents.
const (
	KindRequest = "control.request"
	KindGenesis = "control.genesis"
	KindBackup  = "control.backup"
)

// Signed is a JSON document with a signature.
type Signed struct {
	Body []byte           `json:"body"`
	Seal *trust.Statement `json:"seal"` // its subject is the kind of document, and its value is Digest
}

// Sign signs a document for a roster's cluster and epoch.
func Sign(key ed25519.PrivateKey, roster *trust.Store, kind string, document any) (*Signed, error) {
	body, err := json.Marshal(document)
	if err != nil {
		return nil, err
	}
	digest := sha256.Sum256(body)
	seal := &trust.Statement{Subject: kind, Value: digest[:],
		Cluster: roster.Cluster, Epoch: roster.Epoch, Revision: 1}
	return &Signed{body, seal}, seal.Sign(key)
}

// Digest returns the SHA-256 of the body.
func (s *Signed) Digest() trust.Digest { return sha256.Sum256(s.Body) }

// Open verifies that a key in the roster signed the document, and decodes it. The caller checks the signer's role.
func (s *Signed) Open(roster *trust.Store, kind string, document any) (trust.Operator, error) {
	if digest := s.Digest(); s.Seal == nil || s.Seal.Subject != kind || !bytes.Equal(s.Seal.Value, digest[:]) ||
		s.Seal.Verify() != nil {
		return trust.Operator{}, errors.New("the document was altered after it was signed")
	}

	signer, listed := roster.Operator(s.Seal.Signer)
	if !listed || s.Seal.Cluster != roster.Cluster {
		return signer, fmt.Errorf("key %.16s is not in the roster", s.Seal.Signer)
	}

	return signer, json.Unmarshal(s.Body, document)
}

// Request is an operator's change of one or more workloads. Either all changes commit or none does.
type Request struct {
	Plane   trust.Digest `json:"plane"`
	Nonce   string       `json:"nonce"` // distinguishes a retry from an equal request
	Cell    trust.ID     `json:"cell"`  // through which the operator works
	Changes []Change     `json:"changes"`
}

// Change replaces one workload.
type Change struct {
	Key      string       `json:"key"`
	Value    []byte       `json:"value,omitempty"` // the encoded spec; empty deletes the workload
	Rollback trust.Digest `json:"rollback,omitzero"`
	Expect   trust.ID     `json:"expect"` // the Stamp of the replaced revision, or 0 if there never was one
}

// Query asks for the committed state. The answer includes every change that was acknowledged before the call.
type Query struct {
	Epoch uint64       `json:"epoch"` // of the caller's roster
	Have  trust.Digest `json:"have"`  // if this equals the bundle's digest, the answer has no workloads
}

// Update carries committed state as statements that any cell accepts: a bundle, and then workloads.
type Update struct {
	Index      uint64             `json:"index"` // of the state that was read, or of the request
	Statements []*trust.Statement `json:"statements"`
}

// MemberStatus is a member's description of itself.
type MemberStatus struct {
	Plane  trust.Digest `json:"plane"`
	State  string       `json:"state"` // see api.ControlMember
	Index  uint64       `json:"index"`
	Voters []string     `json:"voters"` // public keys
}

// Backup is the file of "colloid cluster control backup".
type Backup struct {
	Roster []*trust.Statement `json:"roster"` // certifies the signer
	State  Signed             `json:"state"`  // fsm.State
}
