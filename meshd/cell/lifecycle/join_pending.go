package lifecycle

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// pendingJoin is the persisted state of a pending join: the new cluster's contacts and, with --merge, the keys to import.
// It is saved before leaving the old cluster and removed once a snapshot of the new one contains the keys.
type pendingJoin struct {
	cluster   uint64 // ID of the new cluster
	from      uint64 // ID of the old cluster
	sequence  uint64 // this cell's last dot before the join
	contacts  []wire.Contact
	admission []byte // this cell's, which other members may not have received
	keys      []importedKey
	merged    bool   // the keys are in the store
	snapshot  uint64 // ticket of an in-flight snapshot with the keys, or 0
}

// neverSynced reports whether the join, which may be nil, has entered a cluster in which the cell knows no member yet. Only
// a booting cell calls the join's contacts, so the cell would never find its cluster if it became active.
func (a *pendingJoin) neverSynced(members *overlay.Members) bool {
	return a != nil && len(a.contacts) > 0 && members.Len() == 0
}

// importedKey is a key to import from the old cluster.
type importedKey struct {
	name  string
	value []byte
	// environment is the spec's plaintext environment, to be sealed with the new cluster's key.
	environment []byte
	// waiting is set if the key is left over from an earlier, unfinished import.
	waiting bool
}

// Limits of the encoding; see joinMergeMax.
const (
	pendingJoinFixed   = 8 + 8 + 8 + 1 + 2
	importedKeyFixed   = 2 + 4 + 4 + 1
	pendingJoinSizeMax = 64 << 20
)

var errPendingJoin = errors.New("malformed data")

// appendPendingJoin encodes a pending join. It omits the contacts that parsePendingJoin would reject. Integers are
// big-endian, and sizes are in bytes:
//
//	cluster 8 | from 8 | sequence 8 | contact count 1 | contacts | admission size 2 | admission | keys
//	key: name size 2 | value size 4 | environment size 4 | waiting 1 | name | value | environment
func appendPendingJoin(dst []byte, a *pendingJoin) []byte {
	dst = binary.BigEndian.AppendUint64(dst, a.cluster)
	dst = binary.BigEndian.AppendUint64(dst, a.from)
	dst = binary.BigEndian.AppendUint64(dst, a.sequence)
	count, countAt := 0, len(dst)

	dst = append(dst, 0)
	for _, contact := range a.contacts {
		if count < PeersMax && contact.Check(wire.Options{Loopback: true}) == nil {
			dst = wire.AppendContact(dst, contact)
			count++
		}
	}

	dst[countAt] = byte(count)
	dst = append(binary.BigEndian.AppendUint16(dst, uint16(len(a.admission))), a.admission...)
	for _, key := range a.keys {
		dst = binary.BigEndian.AppendUint16(dst, uint16(len(key.name)))
		dst = binary.BigEndian.AppendUint32(dst, uint32(len(key.value)))
		dst = binary.BigEndian.AppendUint32(dst, uint32(len(key.environment)))
		waiting := byte(0)
		if key.waiting {
			waiting = 1
		}

		dst = append(dst, waiting)
		dst = append(dst, key.name...)
		dst = append(dst, key.value...)
		dst = append(dst, key.environment...)
	}

	return dst
}

// parsePendingJoin is the inverse of appendPendingJoin. The result aliases raw.
func parsePendingJoin(raw []byte) (*pendingJoin, error) {
	if len(raw) < pendingJoinFixed {
		return nil, errPendingJoin
	}

	a := &pendingJoin{
		cluster: binary.BigEndian.Uint64(raw), from: binary.BigEndian.Uint64(raw[8:]), sequence: binary.BigEndian.Uint64(raw[16:]),
	}
	contacts, raw := int(raw[24]), raw[25:]
	if contacts > PeersMax || contacts*wire.ContactSize+2 > len(raw) {
		return nil, errPendingJoin
	}

	for range contacts {
		contact, err := wire.ParseContact(raw[:wire.ContactSize], wire.Options{Loopback: true})
		if err != nil {
			return nil, err
		}
		a.contacts, raw = append(a.contacts, contact), raw[wire.ContactSize:]
	}

	size, raw := int(binary.BigEndian.Uint16(raw)), raw[2:]
	if size > len(raw) {
		return nil, errPendingJoin
	}

	a.admission, raw = append(a.admission, raw[:size]...), raw[size:]
	for len(raw) > 0 {
		key, rest, ok := parseImportedKey(raw)
		if !ok || len(a.keys) == joinMergeMax {
			return nil, errPendingJoin
		}
		raw = rest
		a.keys = append(a.keys, key)
	}

	return a, nil
}

// parseImportedKey decodes the first key in raw; see appendPendingJoin. ok is false if it is malformed.
func parseImportedKey(raw []byte) (key importedKey, rest []byte, ok bool) {
	if len(raw) < importedKeyFixed {
		return key, nil, false
	}

	nameSize := int(binary.BigEndian.Uint16(raw))
	valueSize := int64(binary.BigEndian.Uint32(raw[2:]))
	environmentSize := int64(binary.BigEndian.Uint32(raw[6:]))
	waiting := raw[10]
	rest = raw[importedKeyFixed:]
	validName := nameSize != 0 && nameSize <= wire.NameMax
	validValue := valueSize != 0 && valueSize <= wire.LargeValueMax

	truncated := int64(nameSize)+valueSize+environmentSize > int64(len(rest))
	if !validName || !validValue || waiting > 1 || truncated {
		return key, nil, false
	}

	key.waiting = waiting == 1
	key.name, rest = string(rest[:nameSize]), rest[nameSize:]
	key.value, rest = rest[:valueSize:valueSize], rest[valueSize:]
	if environmentSize > 0 {
		key.environment, rest = rest[:environmentSize:environmentSize], rest[environmentSize:]
	}

	return key, rest, true
}

// CheckJoining validates data saved by Storage.SaveJoining.
func CheckJoining(data []byte) error {
	_, err := parsePendingJoin(data)
	return err
}

// restorePendingJoin resumes a join begun by a previous run. If that run never entered the new cluster, only keys left over
// from an earlier import remain to be written.
func (l *Lifecycle) restorePendingJoin() {
	if len(l.config.Joining) == 0 {
		return
	}

	a, err := parsePendingJoin(slices.Clone(l.config.Joining))
	l.config.Joining = nil
	switch {
	case err != nil:
		l.host.Log(controller.LevelWarning, "cannot parse the pending join: "+err.Error())
		return
	case a.cluster == l.clusterID: // the previous run has entered the new cluster
		l.pendingJoin = a
	case a.from == l.clusterID: // it exited before that
		a.keys = slices.DeleteFunc(a.keys, func(key importedKey) bool { return !key.waiting })
		a.cluster, a.contacts, a.admission = l.clusterID, nil, nil
		l.pendingJoin = a
		return
	default:
		l.host.Log(controller.LevelWarning, "ignoring a pending join for another cluster")
		l.host.Storage().SaveJoining(l.host.NextTicket(), nil)
		return
	}

	// The saved peers may still be those of the old cluster, so the join's contacts come first.
	for _, contact := range l.config.Peers {
		if !slices.ContainsFunc(a.contacts, func(o wire.Contact) bool { return o.ID == contact.ID }) {
			a.contacts = append(a.contacts, contact)
		}
	}

	l.config.Peers = a.contacts[:min(len(a.contacts), PeersMax)]
	l.host.Log(controller.LevelInfo, fmt.Sprintf("resuming the join of cluster %s with %d keys to import", hex64(a.cluster), len(a.keys)))
}

// CompleteJoin writes the keys that a join brings from the previous cluster, and replies to the connect command. Keys
// that do not fit stay in the pending join and raise an alarm.
func (l *Lifecycle) CompleteJoin() {
	if !l.host.CanWrite() {
		return // called again once the new incarnation is durable
	}

	if a := l.pendingJoin; a != nil && !a.merged {
		// Import each key, and keep those for which the store had no space.
		a.keys = slices.DeleteFunc(a.keys, func(key importedKey) bool { return l.host.Import(key.name, key.value, key.environment, a.sequence) })
		l.host.StateChanged()
		a.merged = len(a.keys) == 0
		if !a.merged {
			l.host.RaiseAlarm(api.AlarmJoinImportFailed.Critical(fmt.Sprintf("%d keys could not be imported because the cluster's "+
				"store is full; the first is %s", len(a.keys), a.keys[0].name),
				"Delete unused workloads, and restart Colloid on this host. The host keeps the keys until then."))
		}
	}

	if l.joining != nil && l.joining.entered {
		l.finishJoin(l.connectReply())
	}
}

// SnapshotStored removes the pending join and the loss marker once a snapshot makes them obsolete. A failed snapshot is
// retried.
func (l *Lifecycle) SnapshotStored(ticket uint64, err error) {
	if err != nil {
		l.host.StateChanged()
		return
	}
	if l.pendingJoin != nil && l.pendingJoin.snapshot == ticket {
		l.dropPendingJoin()
	}
	if l.lossOver {
		l.lossOver = false
		l.host.Storage().SaveRecovered(l.host.NextTicket())
	}
}

func (l *Lifecycle) dropPendingJoin() {
	if l.pendingJoin != nil {
		l.pendingJoin = nil
		l.host.ClearAlarm(api.AlarmJoinImportFailed)
		if !l.Moving() { // otherwise the file belongs to the next join
			l.host.Storage().SaveJoining(l.host.NextTicket(), nil)
		}
	}
}

// operatorKeys returns the operator-written keys, including those still waiting to be imported.
func (l *Lifecycle) operatorKeys() []importedKey {
	var keys []importedKey
	l.host.Verified().Walk("", func(r crdt.Register) bool {
		if schema.CategoryOf(r.Name()) != schema.Operator {
			return true
		}

		if value, live := controller.Prevailing(r); live {
			name := string(r.Name())
			keys = append(keys, importedKey{
				name: name, value: slices.Clone(value), environment: l.host.Export(name, value),
			})
		}

		return len(keys) <= joinMergeMax // one key too many is enough for importRefusal
	})
	if l.pendingJoin != nil && !l.pendingJoin.merged {
		for _, key := range l.pendingJoin.keys {
			if !slices.ContainsFunc(keys, func(o importedKey) bool { return o.name == key.name }) {
				key.waiting = true
				keys = append(keys, key)
			}
		}
	}

	slices.SortFunc(keys, func(a, b importedKey) int { return strings.Compare(a.name, b.name) })
	return keys
}
