// Package seal authenticates and encrypts datagrams with the shared cluster key.
//
//	header 16 | encrypted payload | counter 8 | tag 16
//
// The cipher is ChaCha20-Poly1305 with the per-sender key HKDF-SHA256(cluster key, sender ID). The nonce is four zero
// bytes and the counter, and the header is the associated data. payload_len excludes the trailer. The counter is
// incarnation<<40 | n. The incarnation is persisted and raised at every start, so nonces repeat only if the cell's
// state is cloned or restored. A process uses one [Sealer] throughout, and Rekey preserves its counter.
//
// An [Opener] accepts each counter once, and only from a holder of the cluster key. The limitations are:
//
//   - Any member can impersonate any other. Sensitive operations need their own signatures.
//   - The recipient is not authenticated, so a datagram for B can be delivered to C once. Nonces bind replies to
//     requests.
//   - Replay windows are empty after a restart, so a recorded datagram may be accepted once. Handlers must be
//     idempotent or use a handshake.
//
// Neither type is safe for concurrent use. An Opener uses about 1.4 KiB per sender, plus 16 bytes per evicted sender.
package seal
