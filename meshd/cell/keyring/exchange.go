package keyring

import (
	"crypto/cipher"
	"encoding/binary"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// A KEY message is the sender's public key, followed by an offer if the sender knows the recipient's:
//
//	public key 32 | nonce 24 | XChaCha20-Poly1305(announced 1 | epoch | revocation records in AE_STATE form)
//
// The epoch names the sender's revocations, and its key is zero if the sender has no key for them. announced is 1 if
// all members are sent this offer. Both the set and the epoch only advance, so a replay changes nothing.
const (
	labelExchange = "colloid v1 key exchange"
	boxAt         = identity.PublicSize + chacha20poly1305.NonceSizeX
	offerHeadSize = 1 + seal.EpochSize
	offerSizeMax  = wire.PayloadMax - boxAt - chacha20poly1305.Overhead

	answerInterval = 100 * time.Millisecond
	answeredMax    = 4096
	// burstMax limits the datagrams sent at once to a peer that lacks revocations. Each holds about four.
	burstMax = 16
	// The first offer to a member costs an X25519 operation, so large clusters are served in batches.
	announceBatch    = 64
	announceInterval = 2 * time.Millisecond
)

// trigger is the unit of rate limiting. Spoofed datagrams cannot use up the allowance of authentic ones.
type trigger struct {
	peer    wire.CellID
	address netip.AddrPort
	cause   byte
}

const (
	causeWrongKey = iota
	causeRequest
	causeOffer
)

func (k *Keyring) mayAnswer(t trigger) bool {
	if last, ok := k.answered[t]; ok && k.host.Now().Sub(last) < answerInterval {
		return false
	}
	if len(k.answered) >= answeredMax {
		clear(k.answered)
	}
	k.answered[t] = k.host.Now()
	return true
}

// box returns the cipher for one direction between this cell and peer, or nil.
func (k *Keyring) box(peer identity.PublicKey, sender wire.CellID) cipher.AEAD {
	records := k.host.Records()
	shared, ok := records.Identity.Shared(peer)
	if !ok {
		return nil
	}
	key := seal.Derive(shared, fmt.Sprintf("%s %016x %v", labelExchange, records.Cluster, sender))
	aead, _ := chacha20poly1305.NewX(key[:]) // fails only for another key size
	return aead
}

// answers reports whether a cell gets any KEY message. A revoked cell gets the record of its revocation.
func (k *Keyring) answers(id wire.CellID) bool {
	self := k.host.Self().ID
	return id != self && !k.Revoked(self) && (k.trusts(id) || k.Revoked(id))
}

// WrongKey starts an exchange with the claimed sender of a datagram that failed authentication.
func (k *Keyring) WrongKey(sender wire.CellID, from netip.AddrPort, size int) {
	if !k.answers(sender) {
		return
	}
	k.host.Received(from, size)
	if !k.mayAnswer(trigger{sender, from, causeWrongKey}) {
		return
	}
	if peer, known := k.host.Records().PublicKey(sender); known {
		k.offer(peer, from, 0, 1)
	} else {
		own := k.host.Records().Identity.Public()
		k.host.SendKey(sender, from, own[:])
	}
}

func (k *Keyring) announce() {
	batch := k.unannounced[:min(len(k.unannounced), announceBatch)]
	for _, id := range batch {
		m, _ := k.host.Member(id)
		if peer, known := k.host.Records().PublicKey(id); known && k.answers(id) && m.Address.IsValid() {
			k.offer(peer, m.Address, 1, 1)
		}
	}
	if k.unannounced = k.unannounced[len(batch):]; len(k.unannounced) > 0 {
		k.due = min(k.due, k.host.Now().Add(announceInterval))
	}
}

// offer sends the epoch and as many revocations as fit in the given number of datagrams.
func (k *Keyring) offer(peer identity.PublicKey, address netip.AddrPort, announced byte, datagrams int) {
	own := k.host.Records().Identity.Public()
	aead := k.box(peer, own.ID())
	if aead == nil {
		return
	}
	epoch, names := k.host.Epoch(), k.sendOrder()
	if k.Revoked(peer.ID()) {
		epoch, names = seal.Epoch{}, []string{k.revoked[peer.ID()]}
	} else if epoch.Excludes != k.revocations() {
		epoch = seal.Epoch{Excludes: k.revocations()}
	} else {
		k.holders[peer.ID()] = true
	}
	for i := 0; i == 0 || i < datagrams && len(names) > 0; i++ {
		plain := epoch.Append([]byte{announced})
		for ; len(names) > 0; names = names[1:] {
			var record wire.Record
			register, _ := k.host.Store().Get([]byte(names[0]))
			if register.Record(&record); len(plain)+wire.RecordSize(&record) > offerSizeMax {
				break
			}
			plain = wire.AppendStateRecord(plain, &record)
		}
		message := make([]byte, boxAt)
		nonce := message[copy(message, own[:]):]
		k.host.Entropy(nonce)
		k.host.SendKey(peer.ID(), address, aead.Seal(message, nonce, plain, nil))
	}
}

// sendOrder returns the newest revocation and then the others from a random start, so that repeated offers cover all.
func (k *Keyring) sendOrder() []string {
	last := len(k.names) - 1
	if last < 1 {
		return k.names
	}
	var random [4]byte
	k.host.Entropy(random[:])
	start := int(binary.BigEndian.Uint32(random[:]) % uint32(last))
	return append(append([]string{k.names[last]}, k.names[start:last]...), k.names[:start]...)
}

// Receive handles the unauthenticated payload of a KEY message.
func (k *Keyring) Receive(from netip.AddrPort, payload []byte) {
	if len(payload) < identity.PublicSize {
		return
	}
	peer := identity.PublicKey(payload)
	if !k.answers(peer.ID()) || !k.host.Records().Matches(peer) {
		return
	}
	k.host.Received(from, wire.HeaderSize+len(payload))
	if len(payload) < boxAt {
		if k.mayAnswer(trigger{peer.ID(), from, causeRequest}) {
			k.offer(peer, from, 0, 1)
		}
		return
	}
	aead := k.box(peer, peer.ID())
	if aead == nil || k.Revoked(peer.ID()) {
		return
	}
	plain, err := aead.Open(nil, payload[identity.PublicSize:boxAt], payload[boxAt:], nil)
	if err != nil || len(plain) < offerHeadSize {
		return
	}
	k.mergeRecords(peer.ID(), plain[offerHeadSize:])
	offered := seal.EpochAt(plain[1:])
	if k.trusts(peer.ID()) && k.prefers(offered) { // the records may have revoked the sender
		k.install(offered, plain[0] == 0)
		k.holders[peer.ID()] = true
	}
	k.reconcile()
	if offered != k.host.Epoch() && k.answers(peer.ID()) && k.mayAnswer(trigger{peer.ID(), from, causeOffer}) {
		datagrams := 1
		if offered.Excludes != k.revocations() {
			datagrams = burstMax
		}
		k.offer(peer, from, 0, datagrams)
	}
}

func (k *Keyring) mergeRecords(from wire.CellID, raw []byte) {
	for len(raw) > 0 {
		var record wire.Record
		var err error
		if raw, err = wire.NextStateRecord(raw, &record); err == nil && schema.FamilyOf(record.Name).ID == schema.FamilyMember {
			k.host.Merge(from, &record)
		}
	}
}

// prefers reports whether an offered key should replace the current one.
func (k *Keyring) prefers(offered seal.Epoch) bool {
	current := k.host.Epoch()
	if offered.Key.IsZero() || offered.Excludes != k.revocations() || offered.Excludes.Count < current.Excludes.Count {
		return false
	}
	return offered.Excludes != current.Excludes || offered.Outranks(current)
}
