package seal

import (
	"errors"

	"golang.org/x/crypto/chacha20poly1305"

	"colloid.net/internal/workload"
)

// Key derivation labels for environments.
const (
	labelEnvironmentDigest = "colloid v1 environment digest"
	labelEnvironment       = "colloid v1 environment"
)

// EnvironmentDigest returns a keyed digest of a workload's environment. Testing guesses against it requires the
// workload's DigestKey.
func EnvironmentDigest(k Key, name string, plain []byte) [32]byte {
	return workload.EnvironmentDigest(DigestKey(k, name), name, plain)
}

// DigestKey returns one workload's key for workload.EnvironmentDigest. It reveals nothing about any other key, so the
// operator who may change that workload can have it.
func DigestKey(k Key, name string) []byte {
	key := Derive(k, labelEnvironmentDigest+" "+name)
	return key[:]
}

// SealEnvironment encrypts an environment for storage. The nonce is a prefix of the keyed digest of the plaintext, so
// equal content has equal ciphertext and different content has different nonces.
// The digest uses the cluster's secret, so it is the same on every cell. The cipher uses the cell's local key.
func SealEnvironment(cluster, local Key, workload string, plain []byte) (digest [32]byte, sealed []byte) {
	digest = EnvironmentDigest(cluster, workload, plain)
	return digest, environmentCipher(local).Seal(nil, digest[:chacha20poly1305.NonceSizeX], plain, digest[:])
}

// ErrEnvironment means that a sealed environment does not match its digest or belongs to another cluster.
var ErrEnvironment = errors.New("seal: cannot decrypt environment")

// OpenEnvironment decrypts the output of SealEnvironment and verifies its digest.
func OpenEnvironment(cluster, local Key, workload string, digest [32]byte, sealed []byte) ([]byte, error) {
	plain, err := environmentCipher(local).Open(nil, digest[:chacha20poly1305.NonceSizeX], sealed, digest[:])
	if err != nil || EnvironmentDigest(cluster, workload, plain) != digest {
		return nil, ErrEnvironment
	}
	return plain, nil
}

type sealing interface {
	Seal(dst, nonce, plain, additional []byte) []byte
	Open(dst, nonce, sealed, additional []byte) ([]byte, error)
}

func environmentCipher(k Key) sealing {
	key := Derive(k, labelEnvironment)
	aead, err := chacha20poly1305.NewX(key[:])
	if err != nil {
		panic("seal: " + err.Error()) // unreachable: the key length is constant
	}
	return aead
}
