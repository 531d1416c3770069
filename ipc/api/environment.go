package api

import "errors"

// EnvironmentRequestMax replaces RequestMax for CodeEnvironment. Only clients that may write can use it.
const EnvironmentRequestMax = 12<<20 + RequestMax

// EnvironmentRequest is the payload of CodeEnvironment: store u8 (2 for an edit), key length u8, key, base, plaintext. The reply is the
// 32-byte digest for the spec (zero for an empty environment), followed by an optional warning.
type EnvironmentRequest struct {
	Store  bool     // false only computes the digest
	IsEdit bool     // with Store: the environment is for an edit, which has a lower quota
	Key    string   // workload key
	Base   [32]byte // stored environment whose secrets and files are kept, or zero
	Plain  []byte   // from workload.EncodeEnvironment
}

// RequestMax returns the largest payload of a request with this code, in bytes.
func (c Code) RequestMax() int {
	if c == CodeEnvironment {
		return EnvironmentRequestMax
	}
	if c == CodeRecordRelease {
		return releaseRequestMax
	}
	if c == CodeEdgeSync || c == CodeEdgeShare || c == CodeBackupSync {
		return edgeRequestMax
	}
	return RequestMax
}

var errEnvironment = errors.New("api: malformed environment request")

// Append encodes r. The key must have at most 255 bytes.
func (r EnvironmentRequest) Append(dst []byte) []byte {
	store := byte(0)
	if r.Store {
		store = 1
	}
	if r.Store && r.IsEdit {
		store = 2
	}
	dst = append(dst, store, byte(len(r.Key)))
	return append(append(append(dst, r.Key...), r.Base[:]...), r.Plain...)
}

// ParseEnvironmentRequest decodes a request. Plain aliases payload.
func ParseEnvironmentRequest(payload []byte) (EnvironmentRequest, error) {
	if len(payload) < 2 || payload[0] > 2 || len(payload) < 2+int(payload[1])+32 {
		return EnvironmentRequest{}, errEnvironment
	}
	end := 2 + int(payload[1])
	return EnvironmentRequest{
		Store: payload[0] > 0, IsEdit: payload[0] == 2, Key: string(payload[2:end]), Base: [32]byte(payload[end:]), Plain: payload[end+32:],
	}, nil
}
