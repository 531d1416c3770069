package schema

import "colloid.net/meshd/mesh/wire"

// PrefixEdge starts the keys that package ingress publishes for an edge.
const PrefixEdge = "edge."

// An edge key whose subject starts with EdgeSecretPrefix holds the digest of a body that belongs to EdgeSecretOwner.
// No workload may have that name, or it could name such a body as its environment.
const (
	EdgeSecretPrefix = "secret-"
	EdgeSecretOwner  = "colloid-ingress"
)

// EdgeKey returns the key of one of an edge's records.
func EdgeKey(cell wire.CellID, subject string) string {
	return PrefixEdge + cell.String() + "." + subject
}

// EdgeSecret returns the digest of the body that a key names, if it is the key of an edge's secret.
func EdgeSecret(name, value []byte) (digest [32]byte, ok bool) {
	if !hasPrefix(name, PrefixEdge) || len(value) != len(digest) {
		return digest, false
	}
	_, subject, ok := splitCell(name, PrefixEdge)
	return [32]byte(value), ok && hasPrefix(subject, EdgeSecretPrefix)
}
