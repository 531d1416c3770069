package seal

import (
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"fmt"

	"colloid.net/meshd/mesh/wire"
)

// Errors returned by Open, in addition to those of package wire.
var (
	// ErrUnsealed means that the datagram has no authentication trailer, or is a join message, which is never sealed.
	ErrUnsealed = errors.New("seal: datagram is not sealed")
	// ErrForged means that authentication failed: the datagram is corrupt, forged or from another cluster.
	ErrForged = errors.New("seal: datagram failed authentication")
	// ErrReplayed means that the datagram's counter was already seen or is older than the replay window.
	ErrReplayed = errors.New("seal: datagram was seen before or is too old")
)

// floorsPerSender is the ratio of remembered evicted senders to table entries.
const floorsPerSender = 16

// sender holds one peer's ciphers and replay window. The entries form an LRU list.
type sender struct {
	id           wire.CellID
	older, newer int32 // indexes into Opener.senders; -1 for none
	generations  [2]uint32
	ciphers      [2]cipher.AEAD // for the current and the previous cluster key
	preferPrior  bool           // the last datagram used the previous key
	replay       window
}

// Opener authenticates and decrypts datagrams from other cells.
type Opener struct {
	versions   wire.Versions
	current    Key
	keys       [2]*senderKeys // current, previous (nil = none)
	generation [2]uint32      // key versions, for detecting stale cached ciphers
	sendersMax int
	senders    []sender
	index      map[wire.CellID]int32
	oldest     int32
	newest     int32
	floors     map[wire.CellID]floor // highest counter of each evicted sender
	floorsRing []wire.CellID         // in order of eviction
	floorsNext int
	nonce      [nonceSize]byte
	copied     [wire.DatagramMax]byte
}

// NewOpener returns an opener with replay windows for sendersMax senders, which must be at least 1. Only an authentic
// datagram allocates a window. When the table is full, the least recently used sender is evicted and only its highest
// counter is kept, for up to floorsPerSender*sendersMax senders. Beyond that, a sender's old datagrams can be replayed
// until a new one arrives, so size the table for the cluster.
func NewOpener(k Key, sendersMax int) *Opener {
	if sendersMax < 1 || sendersMax > 1<<20 {
		panic(fmt.Sprintf("seal: invalid table size of %d senders", sendersMax))
	}
	return &Opener{
		versions:   wire.Supported,
		current:    k,
		keys:       [2]*senderKeys{newSenderKeys(k), nil},
		generation: [2]uint32{1, 0},
		sendersMax: sendersMax,
		index:      make(map[wire.CellID]int32),
		oldest:     -1,
		newest:     -1,
		floors:     make(map[wire.CellID]floor),
	}
}

// SetVersions sets the accepted protocol versions. The default is wire.Supported.
func (o *Opener) SetVersions(versions wire.Versions) { o.versions = versions }

// Rekey makes k the current key but still accepts the previous one, for datagrams in flight and cells that have not
// switched. Replay windows are preserved. With two keys, Open costs an extra copy. Rekeying to the current key does
// nothing.
func (o *Opener) Rekey(k Key) {
	if k == o.current {
		return
	}
	o.current = k
	o.keys[1], o.generation[1] = o.keys[0], o.generation[0]
	o.keys[0] = newSenderKeys(k)
	o.generation[0]++
}

// Newest returns the highest incarnation seen in a sender's authenticated datagrams, or 0 if it is unknown.
func (o *Opener) Newest(id wire.CellID) uint32 {
	if at, ok := o.index[id]; ok {
		row := &o.senders[at]
		return uint32(max(row.replay.top, row.replay.floor) >> wire.CounterBits)
	}
	return uint32(o.floors[id].counter >> wire.CounterBits)
}

// Open authenticates a datagram, decrypts it in place and returns the payload. On error the Opener is unchanged, the
// datagram's contents are undefined, and the header is suitable only for statistics. It does not allocate for a known
// sender.
func (o *Opener) Open(datagram []byte) (wire.Header, []byte, error) {
	header, payload, hop, err := o.OpenHop(datagram)
	if err == nil && hop != header.Sender {
		return header, nil, ErrUnsealed
	}
	return header, payload, err
}

// OpenHop is like Open but also accepts the output of SealHop. hop is the cell that sealed the datagram: the sender or
// a relay.
func (o *Opener) OpenHop(datagram []byte) (header wire.Header, payload []byte, hop wire.CellID, err error) {
	header, payload, trailer, err := o.versions.ParseHeader(datagram)
	if err != nil {
		return header, nil, 0, err
	}
	hop = header.Sender
	switch len(trailer) {
	case wire.TrailerSize:
	case wire.HopTrailerSize:
		hop = wire.CellID(binary.BigEndian.Uint64(trailer[wire.TrailerSize:]))
		if hop == header.Sender || !hop.Valid() {
			return header, nil, 0, ErrForged
		}
	default: // includes join messages; see ParseHeader
		return header, nil, 0, ErrUnsealed
	}
	counter := binary.BigEndian.Uint64(trailer)
	at, known := o.index[hop]
	if counter == 0 || known && !o.senders[at].replay.fresh(counter) || !known && counter <= o.floors[hop].counter {
		return header, nil, hop, ErrReplayed
	}
	if known {
		if !o.openKnown(datagram, len(payload), counter, &o.senders[at]) {
			return header, nil, 0, ErrForged
		}
		o.touch(at)
	} else {
		ciphers, which := o.openNewSender(datagram, len(payload), counter, hop)
		if which < 0 {
			return header, nil, 0, ErrForged
		}
		at = o.admit(hop)
		row := &o.senders[at]
		row.ciphers, row.generations, row.preferPrior = ciphers, o.generation, which == 1
	}
	o.senders[at].replay.mark(counter)
	return header, payload, hop, nil
}

// openKnown decrypts a datagram from a known sender. It first tries the key that the sender used last, so accepting two
// keys usually costs only a copy.
func (o *Opener) openKnown(datagram []byte, size int, counter uint64, row *sender) bool {
	first := 0
	if row.preferPrior && o.keys[1] != nil {
		first = 1
	}
	for try := range 2 {
		which := first ^ try
		if o.keys[which] == nil {
			continue
		}
		if row.generations[which] != o.generation[which] {
			o.refresh(row)
		}
		if o.try(row.ciphers[which], datagram, size, counter, try == 0 && o.keys[1] != nil) {
			row.preferPrior = which == 1
			return true
		}
	}
	return false
}

// refresh updates a sender's cached ciphers after Rekey.
func (o *Opener) refresh(row *sender) {
	for which, keys := range o.keys {
		if keys != nil {
			row.ciphers[which] = newAEAD(keys.of(row.id))
			row.generations[which] = o.generation[which]
		}
	}
}

// openNewSender tries both keys for a new sender. It returns the ciphers and the index of the one that worked, or -1.
func (o *Opener) openNewSender(datagram []byte, size int, counter uint64, id wire.CellID) (
	ciphers [2]cipher.AEAD, which int) {
	found := -1
	for i, keys := range o.keys {
		if keys == nil {
			continue
		}
		ciphers[i] = newAEAD(keys.of(id))
		if found < 0 && o.try(ciphers[i], datagram, size, counter, i == 0 && o.keys[1] != nil) {
			found = i
		}
	}
	return ciphers, found
}

// try decrypts a datagram in place. A failure overwrites it, so if again is set, it is restored from a copy.
func (o *Opener) try(aead cipher.AEAD, datagram []byte, size int, counter uint64, again bool) bool {
	if again {
		copy(o.copied[:], datagram)
	}
	binary.BigEndian.PutUint64(o.nonce[nonceSize-counterSize:], counter)
	end := wire.HeaderSize + size
	copy(datagram[end:], datagram[end+counterSize:]) // the AEAD expects the tag directly after the payload
	header := datagram[:wire.HeaderSize]
	_, err := aead.Open(header, o.nonce[:], datagram[wire.HeaderSize:end+tagSize], header)
	if err != nil && again {
		copy(datagram, o.copied[:])
	}
	return err == nil
}
