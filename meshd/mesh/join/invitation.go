package join

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"

	"colloid.net/meshd/mesh/seal"
)

const (
	labelInvitation  = "colloid v1 join invitation"
	invitationSigned = requestHeadSize + 8
)

// AppendInvitation appends a JOIN payload that asks a holder of key to join the sender, which is in the cluster with
// the given ID. An invitation grants nothing: the recipient goes through normal admission.
func AppendInvitation(dst []byte, key seal.Key, cluster uint64) []byte {
	dst = binary.BigEndian.AppendUint64(append(dst, joinVersion, modeInvitation), cluster)
	secret := seal.Derive(key, labelInvitation)
	mac := hmac.New(sha256.New, secret[:])
	mac.Write(dst[len(dst)-invitationSigned:])
	return mac.Sum(dst)
}

// IsInvitation reports whether a JOIN payload has the form of an invitation.
func IsInvitation(payload []byte) bool {
	return len(payload) == invitationSigned+sha256.Size && payload[1] == modeInvitation
}

// ParseInvitation returns the sender's cluster ID if payload is an invitation made with key.
func ParseInvitation(payload []byte, key seal.Key) (cluster uint64, ok bool) {
	if !IsInvitation(payload) {
		return 0, false
	}
	cluster = binary.BigEndian.Uint64(payload[requestHeadSize:])
	return cluster, hmac.Equal(payload, AppendInvitation(nil, key, cluster))
}
