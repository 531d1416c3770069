package api

import "errors"

// EnvironmentRequest is the payload of CodeEnvironment: store u8, key length u8, key, and the plaintext from
// workload.EncodeEnvironment. The reply is the 32-byte digest for the spec. If Store is false, the daemon only computes
// the digest.
type EnvironmentRequest struct {
	Store bool
	Key   string // of the workload
	Plain []byte
}

var errEnvironment = errors.New("api: malformed environment request")

// Append encodes r. The key must have at most 255 bytes.
func (r EnvironmentRequest) Append(dst []byte) []byte {
	store := byte(0)
	if r.Store {
		store = 1
	}
	dst = append(dst, store, byte(len(r.Key)))
	return append(append(dst, r.Key...), r.Plain...)
}

// ParseEnvironmentRequest decodes a request. Plain aliases payload.
func ParseEnvironmentRequest(payload []byte) (EnvironmentRequest, error) {
	if len(payload) < 2 || payload[0] > 1 || len(payload) < 2+int(payload[1]) {
		return EnvironmentRequest{}, errEnvironment
	}
	end := 2 + int(payload[1])
	return EnvironmentRequest{payload[0] == 1, string(payload[2:end]), payload[end:]}, nil
}
