package cell

import (
	"errors"
	"slices"
	"strings"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// valuesPendingMax limits pending writes by workloads, reserving the rest of the queue for operators.
const valuesPendingMax = writesPendingMax / 2

// Errors returned by the workload key-value store.
var (
	ErrValueAbsent = errors.New("the key has no value")
	ErrValueKey    = errors.New("the key is empty, too long or not printable ASCII")
	ErrValueQuota  = errors.New("the key limit of the workload or cluster has been reached")
	ErrValueLater  = errors.New("the host is busy")
)

// Value is one of the concurrent values of a workload's key.
type Value struct {
	Data     []byte
	Siblings int // number of concurrent values
	// Seen is the causal context of the read. Pass it to WriteValue to supersede exactly these values.
	Seen []byte
}

// valueName returns the store key for a workload's key. Keys have no path syntax, so the result cannot escape the
// workload's prefix.
func valueName(workload, key string) (string, error) {
	name := schema.PrefixKV + workload + "." + key
	if !schema.ValidWorkloadName(workload) || key == "" || !wire.ValidName([]byte(name)) {
		return "", ErrValueKey
	}
	return name, nil
}

// splitValue parses "kv.<workload>.<key>".
func splitValue(name string) (workload, key string, ok bool) {
	workload, key, ok = strings.Cut(strings.TrimPrefix(name, schema.PrefixKV), ".")
	return workload, key, ok && schema.ValidWorkloadName(workload) && key != ""
}

// viewValue maintains the per-workload key index.
func (c *Cell) viewValue(name string) {
	workload, key, ok := splitValue(name)
	if !ok {
		return
	}

	register, found := c.store.Get([]byte(name))
	keys := c.views.values[workload]
	if !found || register.Absent() {
		delete(keys, key)
		if len(keys) == 0 {
			delete(c.views.values, workload)
		}
		return
	}

	if keys == nil {
		keys = make(map[string]struct{})
		c.views.values[workload] = keys
	}

	keys[key] = struct{}{}
}

// ReadValue returns the index'th concurrent value of a workload's key, in descending dot order. Callers that ignore
// conflicts use index 0.
func (c *Cell) ReadValue(workload, key string, index int) (Value, error) {
	name, err := valueName(workload, key)
	if err != nil {
		return Value{}, err
	}

	register, found := c.store.Get([]byte(name))
	if !found {
		return Value{}, ErrValueAbsent
	}

	type sibling struct {
		dot   wire.Dot
		value []byte
	}

	var siblings []sibling
	for raw := register.Entries(); len(raw) > 0; {
		dot, value, rest, ok := wire.NextEntry(raw)
		if !ok {
			break
		}
		raw = rest
		if len(value) > 0 {
			siblings = append(siblings, sibling{dot, value})
		}
	}

	slices.SortFunc(siblings, func(a, b sibling) int {
		if a.dot.Sequence != b.dot.Sequence {
			return -compare(a.dot.Sequence, b.dot.Sequence)
		}
		return -compare(uint64(a.dot.Actor), uint64(b.dot.Actor))
	})

	// An absent value still has a context, with which a write supersedes the deletions.
	seen := slices.Clone(register.Context())
	if index < 0 || index >= len(siblings) {
		return Value{Siblings: len(siblings), Seen: seen}, ErrValueAbsent
	}

	return Value{Data: slices.Clone(siblings[index].value), Siblings: len(siblings), Seen: seen}, nil
}

func compare(a, b uint64) int {
	switch {
	case a < b:
		return -1
	case a > b:
		return 1
	}
	return 0
}

// ReadValues calls yield for each of a workload's keys, in sorted order.
func (c *Cell) ReadValues(workload string, yield func(key string, value Value)) {
	keys := make([]string, 0, len(c.views.values[workload]))
	for key := range c.views.values[workload] {
		keys = append(keys, key)
	}

	slices.Sort(keys)
	for _, key := range keys {
		if value, err := c.ReadValue(workload, key, 0); err == nil {
			yield(key, value)
		}
	}
}

// WriteValue sets a workload's key, or deletes it if value is empty. keysMax limits the workload's keys. The write
// supersedes the values covered by seen and this cell's earlier writes; others remain as siblings. done is called
// exactly once, when the write is durable and visible or has failed.
func (c *Cell) WriteValue(now clock.Instant, workload, key string, value, seen []byte, keysMax int,
	done func(error),
) {
	c.now = now
	c.writeValue(workload, key, value, seen, keysMax, done)
	c.processChanges()
}

// writeValue implements WriteValue. It reports the refusals that a retry may overcome as ErrValueLater, and any lack of
// space as ErrValueQuota. seen is the causal context from ReadValue, and keysMax the workload's quota of keys.
func (c *Cell) writeValue(workload, key string, value, seen []byte, keysMax int, done func(error)) {
	name, err := valueName(workload, key)
	if err != nil || len(value) > wire.ValueMax {
		done(ErrValueKey)
		return
	}
	if c.lifecycle.Phase() != Active || len(c.writes.pending)+len(c.writes.held) >= valuesPendingMax {
		done(ErrValueLater)
		return
	}

	_, present := c.views.values[workload][key]
	if len(value) == 0 && !present {
		done(ErrValueAbsent)
		return
	}

	// A deleted key no longer counts for its workload, but its tombstone keeps its place in the store.
	_, found := c.store.Get([]byte(name))
	workloadFull := !present && len(c.views.values[workload]) >= keysMax
	if workloadFull || (!found && c.store.Len() >= c.keyLimit()) {
		done(ErrValueQuota)
		return
	}

	value, seen = slices.Clone(value), slices.Clone(seen)
	compose := func(dot wire.Dot) []byte { return c.composeOver([]byte(name), value, dot, seen) }
	c.durableWrite(name, compose, func(err error) {
		switch {
		case err == errPending, err == errWritesFull, err == errMoving, err == errLeft:
			err = ErrValueLater
		case err == errStoreFull || isNoSpace(err):
			err = ErrValueQuota
		}
		done(err)
	})
}
