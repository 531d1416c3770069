package stream

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"errors"

	"colloid.net/meshd/mesh/wire"
	"golang.org/x/crypto/chacha20poly1305"
)

// Streams are encrypted end to end. The ends exchange ephemeral X25519 keys in STREAM_OPEN and STREAM_ACK 0. Each
// direction's key is derived from that exchange, one between the two cells' identities, and the handshake transcript
// (the full unified model of NIST SP 800-56A). Only those two cells can read or write data, even if a relay replaces the
// ephemeral keys. The nonce is the sequence number; retransmissions reuse the same ciphertext.

const (
	publicSize = 32
	tagSize    = wire.StreamTagSize
	// dataMax is the maximum stream data per datagram, in bytes.
	dataMax    = wire.StreamDataMax - tagSize
	labelKeys  = "colloid v1 stream keys"
	privateTry = 4
)

// The associated data distinguishes a CLOSE from an empty DATA.
var (
	associatedData = []byte{0}
	associatedFin  = []byte{1}
)

// cipherAES selects AES-256-GCM, which is about twice as fast as ChaCha20-Poly1305 with CPU support. Without it AES is
// slow and leaks timing, so both ends must have it. The negotiation is part of the transcript, which prevents
// tampering.
const cipherAES uint8 = 1

var errKey = errors.New("stream: unusable public key")

// keys is one end's key agreement state.
type keys struct {
	private *ecdh.PrivateKey
	public  [publicSize]byte
	other   [publicSize]byte
	seal    cipher.AEAD
	open    cipher.AEAD
	offered uint8 // ExtensionCipher of STREAM_OPEN
	chosen  uint8 // ExtensionCipher of STREAM_ACK 0
	nonce   [chacha20poly1305.NonceSize]byte
}

// generate creates the private key.
func (k *keys) generate(entropy func([]byte)) {
	var seed [32]byte
	for range privateTry {
		entropy(seed[:])
		private, err := ecdh.X25519().NewPrivateKey(seed[:])
		if err == nil {
			k.private = private
			copy(k.public[:], private.PublicKey().Bytes())
			return
		}
	}

	panic("stream: cannot generate a key from the entropy source")
}

// agree derives the keys of both directions and forgets the private one.
func (k *keys) agree(secret []byte, transcript []byte, initiator bool) error {
	other, err := ecdh.X25519().NewPublicKey(k.other[:])
	if err != nil {
		return errKey
	}

	shared, err := k.private.ECDH(other)
	if err != nil {
		return errKey // a point of small order: the result would not be secret
	}

	sum := sha256.Sum256(transcript)
	raw, err := hkdf.Key(sha256.New, shared, secret, labelKeys+string(sum[:]), 64)
	if err != nil {
		panic("stream: " + err.Error()) // unreachable: the lengths are constant
	}

	first, second := newAEAD(k.chosen, raw[:32]), newAEAD(k.chosen, raw[32:])
	if initiator {
		k.seal, k.open = first, second
	} else {
		k.seal, k.open = second, first
	}

	k.private = nil
	return nil
}

func newAEAD(chosen uint8, key []byte) (aead cipher.AEAD) {
	var err error
	if chosen == cipherAES {
		var block cipher.Block
		block, err = aes.NewCipher(key)
		if err == nil {
			aead, err = cipher.NewGCM(block)
		}
	} else {
		aead, err = chacha20poly1305.New(key)
	}

	if err != nil {
		panic("stream: " + err.Error())
	}

	return aead
}

// sealData encrypts the first size bytes of a chunk in place, which grow by tagSize.
func (k *keys) sealData(c *chunk, size int, sequence uint32) {
	binary.BigEndian.PutUint32(k.nonce[8:], sequence)
	k.seal.Seal(c[:0], k.nonce[:], c[:size], associatedData)
}

// openData decrypts into a chunk and returns the size, -1 if it is not authentic.
func (k *keys) openData(c *chunk, sealed []byte, sequence uint32) int {
	binary.BigEndian.PutUint32(k.nonce[8:], sequence)
	plain, err := k.open.Open(c[:0], k.nonce[:], sealed, associatedData)
	if err != nil {
		return -1
	}
	return len(plain)
}

// sealFin computes the authentication tag of a CLOSE.
func (k *keys) sealFin(tag *[tagSize]byte, sequence uint32) {
	binary.BigEndian.PutUint32(k.nonce[8:], sequence)
	k.seal.Seal(tag[:0], k.nonce[:], nil, associatedFin)
}

// openFin reports whether a CLOSE is authentic.
func (k *keys) openFin(tag *[tagSize]byte, sequence uint32) bool {
	binary.BigEndian.PutUint32(k.nonce[8:], sequence)
	_, err := k.open.Open(tag[:0], k.nonce[:], tag[:], associatedFin)
	return err == nil
}

func (s *Stream) agree() error {
	secret, ok := s.mux.options.Secret(s.peer)
	if !ok {
		return errKey
	}
	return s.keys.agree(secret[:], s.transcript(), s.initiator)
}

// transcript returns the handshake fields that are bound into the keys.
func (s *Stream) transcript() []byte {
	initiator, responder := s.mux.options.Self, s.peer
	first, second := s.keys.public, s.keys.other
	if !s.initiator {
		initiator, responder = responder, initiator
		first, second = second, first
	}

	t := binary.BigEndian.AppendUint64(nil, uint64(initiator))
	t = binary.BigEndian.AppendUint64(t, uint64(responder))
	t = binary.BigEndian.AppendUint32(t, s.id)
	t = append(t, byte(s.kind), byte(len(s.name)))
	t = append(t, s.name...)
	t = append(t, s.keys.offered, s.keys.chosen)
	t = append(t, first[:]...)
	return append(t, second[:]...)
}
