package cell

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

// arrival is the persisted state of a pending join: the new cluster's contacts and, with --merge, the keys to import.
// It is saved before leaving the old cluster and removed once a snapshot of the new one contains the keys.
type arrival struct {
	cluster  uint64 // ID of the new cluster
	from     uint64 // ID of the old cluster
	sequence uint64 // this cell's last dot before the join
	contacts []wire.Contact
	keys     []carriedKey
	merged   bool   // the keys are in the store
	snapshot uint64 // ticket of an in-flight snapshot with the keys, or 0
}

// carriedKey is a key to import from the old cluster.
type carriedKey struct {
	name  string
	value []byte
	// environment is the spec's plaintext environment, to be sealed with the new cluster's key.
	environment []byte
	// waiting is set if the key is left over from an earlier, unfinished import.
	waiting bool
}

// Limits of the encoding; see joinMergeMax.
const (
	arrivalFixed   = 8 + 8 + 8 + 1
	carriedFixed   = 2 + 4 + 4 + 1
	arrivalSizeMax = 64 << 20
)

var errArrival = errors.New("malformed data")

func appendArrival(dst []byte, a *arrival) []byte {
	dst = binary.BigEndian.AppendUint64(dst, a.cluster)
	dst = binary.BigEndian.AppendUint64(dst, a.from)
	dst = binary.BigEndian.AppendUint64(dst, a.sequence)
	count, at := 0, len(dst)
	dst = append(dst, 0)
	for _, contact := range a.contacts {
		if count < peersMax && contact.Check(wire.Options{Loopback: true}) == nil {
			dst = wire.AppendContact(dst, contact)
			count++
		}
	}
	dst[at] = byte(count)
	for _, key := range a.keys {
		dst = binary.BigEndian.AppendUint16(dst, uint16(len(key.name)))
		dst = binary.BigEndian.AppendUint32(dst, uint32(len(key.value)))
		dst = binary.BigEndian.AppendUint32(dst, uint32(len(key.environment)))
		waiting := byte(0)
		if key.waiting {
			waiting = 1
		}
		dst = append(append(append(append(dst, waiting), key.name...), key.value...), key.environment...)
	}
	return dst
}

// parseArrival is the inverse of appendArrival. The result aliases raw.
func parseArrival(raw []byte) (*arrival, error) {
	if len(raw) < arrivalFixed {
		return nil, errArrival
	}
	a := &arrival{
		cluster: binary.BigEndian.Uint64(raw), from: binary.BigEndian.Uint64(raw[8:]), sequence: binary.BigEndian.Uint64(raw[16:]),
	}
	contacts, raw := int(raw[24]), raw[25:]
	if contacts > peersMax || contacts*wire.ContactSize > len(raw) {
		return nil, errArrival
	}
	for range contacts {
		contact, err := wire.ParseContact(raw[:wire.ContactSize], wire.Options{Loopback: true})
		if err != nil {
			return nil, err
		}
		a.contacts, raw = append(a.contacts, contact), raw[wire.ContactSize:]
	}
	for len(raw) > 0 {
		if len(raw) < carriedFixed || raw[10] > 1 || len(a.keys) == joinMergeMax {
			return nil, errArrival
		}
		name, value := int(binary.BigEndian.Uint16(raw)), int64(binary.BigEndian.Uint32(raw[2:]))
		environment := int64(binary.BigEndian.Uint32(raw[6:]))
		key := carriedKey{waiting: raw[10] == 1}
		raw = raw[carriedFixed:]
		if name == 0 || name > wire.NameMax || value == 0 || value > wire.ValueMax ||
			int64(name)+value+environment > int64(len(raw)) {
			return nil, errArrival
		}
		key.name, raw = string(raw[:name]), raw[name:]
		key.value, raw = raw[:value:value], raw[value:]
		if environment > 0 {
			key.environment, raw = raw[:environment:environment], raw[environment:]
		}
		a.keys = append(a.keys, key)
	}
	return a, nil
}

// CheckJoining validates data saved by Storage.SaveJoining.
func CheckJoining(data []byte) error {
	_, err := parseArrival(data)
	return err
}

// restoreArrival resumes a join begun by a previous run. If that run never entered the new cluster, only keys left over
// from an earlier import remain to be written.
func (c *Cell) restoreArrival() {
	if len(c.config.Joining) == 0 {
		return
	}
	a, err := parseArrival(slices.Clone(c.config.Joining))
	c.config.Joining = nil
	switch {
	case err != nil:
		c.log(LevelWarning, "cannot parse the pending join: "+err.Error())
		return
	case a.cluster == c.clusterID:
		c.arrival = a
	case a.from == c.clusterID:
		a.keys = slices.DeleteFunc(a.keys, func(key carriedKey) bool { return !key.waiting })
		a.cluster, a.contacts = c.clusterID, nil
		c.arrival = a
		return
	default:
		c.log(LevelWarning, "ignoring a pending join for another cluster")
		c.config.Storage.SaveJoining(c.nextTicket(), nil)
		return
	}
	for _, contact := range c.config.Peers {
		if !slices.ContainsFunc(a.contacts, func(o wire.Contact) bool { return o.ID == contact.ID }) {
			a.contacts = append(a.contacts, contact)
		}
	}
	c.config.Peers = a.contacts[:min(len(a.contacts), peersMax)]
	c.log(LevelInfo, fmt.Sprintf("resuming the join of cluster %s with %d keys to import", hex64(a.cluster), len(a.keys)))
}

// arrive writes the imported keys and completes the connect command.
func (c *Cell) arrive() {
	if c.writes.raising != 0 {
		return // called again once the new incarnation is durable
	}
	if a := c.arrival; a != nil && !a.merged {
		a.keys = slices.DeleteFunc(a.keys, func(key carriedKey) bool { return c.mergeCarried(key, a.sequence) })
		if a.merged, c.persist.stateDirty = len(a.keys) == 0, true; !a.merged {
			c.alarms.raise(alarmArrival, "critical", fmt.Sprintf("%d keys could not be imported because the cluster's "+
				"store is full; the first is %s", len(a.keys), a.keys[0].name), "delete unused keys, then restart colloid "+
				"on this machine; the keys are kept in its state directory")
		}
	}
	if c.joining != nil && c.joining.entered {
		c.finishJoin(c.connectReply())
	}
}

// snapshotStored removes the pending join and the loss marker once a snapshot makes them obsolete. A failed snapshot is
// retried.
func (c *Cell) snapshotStored(ticket uint64, err error) {
	if err != nil {
		c.persist.stateDirty = true
		return
	}
	if c.arrival != nil && c.arrival.snapshot == ticket {
		c.dropArrival()
	}
	if c.lossOver {
		c.lossOver = false
		c.config.Storage.SaveRecovered(c.nextTicket())
	}
}

func (c *Cell) dropArrival() {
	if c.arrival != nil {
		c.arrival = nil
		c.alarms.clear(alarmArrival)
		if !c.moving() { // otherwise the file belongs to the next join
			c.config.Storage.SaveJoining(c.nextTicket(), nil)
		}
	}
}

// mergeCarried imports a key with an empty causal context, so that a differing value causes a conflict instead of being
// overwritten (SAFE-4). A local dot after since means that a previous run already imported it. It returns false if the
// store is full.
func (c *Cell) mergeCarried(key carriedKey, since uint64) bool {
	if register, found := c.store.Get([]byte(key.name)); found {
		if wire.ContextLookup(register.Context(), c.config.Self) > since {
			return true
		}
		if value, live := register.Live(); live && string(value) == string(key.value) {
			return true
		}
	}
	key.value = c.controllers.writes(key.name).Import(key.name, key.value, key.environment)
	dot := c.nextDot()
	record := wire.Record{
		KeyHash: c.store.Hash([]byte(key.name)), Name: []byte(key.name), EntryCount: 1,
		Entries: wire.AppendEntry(nil, dot, key.value), Context: wire.AppendDot(nil, dot),
	}
	if c.store.Merge(&record).Rejected {
		c.counters.rejected++
		return false
	}
	c.config.Storage.AppendWrite(c.nextTicket(), wire.AppendStateRecord(nil, &record))
	c.ownStable()
	c.changed(record.Name, change{spread: true})
	return true
}

// operatorKeys returns the operator-written keys, including those still waiting to be imported.
func (c *Cell) operatorKeys() []carriedKey {
	var keys []carriedKey
	c.store.Walk("", func(r register) bool {
		if state.CategoryOf(r.Name()) != state.Operator {
			return true
		}
		if value, live := r.Live(); live {
			name := string(r.Name())
			keys = append(keys, carriedKey{name, slices.Clone(value), c.controllers.writes(name).Export(name, value), false})
		}
		return len(keys) <= joinMergeMax
	})
	if c.arrival != nil && !c.arrival.merged {
		for _, key := range c.arrival.keys {
			if !slices.ContainsFunc(keys, func(o carriedKey) bool { return o.name == key.name }) {
				key.waiting = true
				keys = append(keys, key)
			}
		}
	}
	slices.SortFunc(keys, func(a, b carriedKey) int {
		if a.name < b.name {
			return -1
		}
		return 1
	})
	return keys
}

// conflictedKey returns the first key in conflict, or "". Such a key cannot be imported.
func (c *Cell) conflictedKey() (first string) {
	for key := range c.views.conflicts {
		if state.CategoryOf([]byte(key)) == state.Operator && (first == "" || key < first) {
			first = key
		}
	}
	return first
}
