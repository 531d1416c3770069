package cell

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell/membership"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Orphans are the records that non-members have written, apart from workloads and the records that belong to them.
//
// A cell stores an orphan like any other record, because the writer's admission may merely be late, and an anti-entropy
// session must not claim to have stored what it has not. It drops orphans only once there is a flood of them, and only
// between sessions. For a while it then drops all that its peers offer again, so that the orphans die out.
const (
	orphansTolerated = 256
	floodDuration    = 5 * time.Minute
	// foreignBytesMax is the room in one register for the entries and dots of cells that are not members. More than that
	// is a flood too. With the default limits, it adds up to half of the store's memory.
	foreignBytesMax = 2048
	// ordinaryEntryMax is the size of the largest entry with a writer's proof whose value is not a large one.
	ordinaryEntryMax = wire.EntryHeaderSize + wire.ValueMax + wire.WriterProofSize
)

type orphanCollector struct {
	c           *Cell
	due         bool          // look for orphans as soon as no session is running
	excessUntil clock.Instant // the same for records that look useful; see excess
	largeUntil  clock.Instant // the same for large values; see noteLargeValues
	floodUntil  clock.Instant // 0 if there has been no flood
}

func (o *orphanCollector) flooded(now clock.Instant) bool { return now < o.floodUntil }

// overQuota reports whether a record would add a key for a writer that has used up its quota. A booting cell has no
// quotas: if the state does not fit, it must find out that its store is full.
func (o *orphanCollector) overQuota(from wire.CellID, record *wire.Record) bool {
	c := o.c
	dot, value, _, _ := wire.NextEntry(record.Entries)
	quota := int(c.config.KeysMax)
	exhausted := c.store.Written(dot.Actor) >= quota && schema.NamesWriter(record.Name)

	// Anyone can make up writers that are not members, so they share one quota. It ends halfway between KeysMax and the
	// store's hard limit, which is twice that.
	crowded := c.store.Len() >= quota+quota/2 && !o.byMember(record.Name, record.Entries)
	limited := exhausted || crowded
	if !limited || c.lifecycle.Phase() == Booting {
		return false
	}
	if _, found := c.store.Get(record.Name); found {
		return false // the record adds no key
	}

	culprit := dot.Actor
	if !exhausted {
		culprit = from // the writer is not a member, so the operator can only revoke the sender
	}

	// A quota must never prevent a revocation.
	if schema.FamilyOf(record.Name).ID == schema.FamilyMember && c.membership.Reserved(value) {
		return false
	}

	if !c.alarms.has(api.AlarmStateQuota) {
		c.alarms.raise(api.AlarmStateQuota.Critical(
			culprit.String()+" has written more keys to the cluster's state than its quota allows, "+
				"or forwards keys of unknown hosts, so its new keys are refused",
			"If you did not cause this, expel that host with `colloid cells revoke`. Otherwise raise --keys-max on every host."))
	}

	return true
}

// byMember reports whether a member has written one of the entries. A status belongs to the cell that it describes.
func (o *orphanCollector) byMember(name, entries []byte) bool {
	c := o.c
	if schema.CategoryOf(name) == schema.Status {
		id, _, _ := schema.HealthKey(string(name))
		return c.membership.Standing(id) == membership.Member
	}

	for len(entries) > 0 {
		var dot wire.Dot
		dot, _, entries, _ = wire.NextEntry(entries)
		if c.membership.Standing(dot.Actor) == membership.Member {
			return true
		}
	}

	return false
}

// suspect reports whether a record that has just been merged may have brought orphans.
func (o *orphanCollector) suspect(record *wire.Record) bool {
	if !o.byMember(record.Name, record.Entries) {
		return true
	}
	r, found := o.c.store.Get(record.Name)
	return found && o.bloated(r)
}

// bloated reports whether cells that are not members take more than foreignBytesMax of a register.
func (o *orphanCollector) bloated(r register) bool {
	if len(r.Entries())+len(r.Context()) <= foreignBytesMax {
		return false
	}
	if schema.FamilyOf(r.Name()).ID == schema.FamilyTrust {
		return false // it is one statement, which counts whichever cell has written it
	}

	size := 0
	r.Dots(func(dot wire.Dot, entrySize int) {
		if o.c.membership.Standing(dot.Actor) != membership.Member {
			size += o.weight(entrySize)
		}
	})

	return size > foreignBytesMax
}

// weight returns how much of foreignBytesMax an entry takes with its dot. A large spec must outlive the cell on which it
// was applied, so it counts as an ordinary one unless there is a flood of large values.
func (o *orphanCollector) weight(entrySize int) int {
	if o.c.now >= o.largeUntil {
		entrySize = min(entrySize, ordinaryEntryMax)
	}

	return wire.DotSize + entrySize
}

// noteLargeValues declares a flood if the large values of unknown signers and of cells that are not members take more
// than half of foreignBytesMax for each key that the store may hold.
func (o *orphanCollector) noteLargeValues() {
	c := o.c
	total := 0
	c.store.Walk("", func(r register) bool {
		if len(r.Entries()) <= foreignBytesMax {
			return true
		}

		if schema.FamilyOf(r.Name()).ID == schema.FamilyTrust {
			if c.authority.UnknownSigner(r.Name()) {
				total += len(r.Entries())
			}
			return true
		}

		r.Dots(func(dot wire.Dot, entrySize int) {
			if entrySize > ordinaryEntryMax && c.membership.Standing(dot.Actor) != membership.Member {
				total += entrySize
			}
		})

		return true
	})

	if total > int(c.config.KeysMax)*foreignBytesMax/2 {
		o.largeUntil = c.now.Add(floodDuration)
		o.floodUntil = o.largeUntil
	}
}

// trim reduces a bloated register to what members have written. The values of revoked cells stay as far as they fit.
func (o *orphanCollector) trim(name string) {
	c := o.c
	room := foreignBytesMax
	c.store.KeepDots([]byte(name), func(dot wire.Dot, entrySize int) bool {
		if c.membership.Standing(dot.Actor) == membership.Member {
			return true
		}

		// Drop dots without a value, and the values of writers that no revocation names.
		if entrySize == 0 || !c.membership.Named(dot.Actor) {
			return false
		}

		room -= o.weight(entrySize)
		return room >= 0
	})

	c.changed([]byte(name), change{})
}

// tick drops the orphans if that is due and there is a flood.
func (o *orphanCollector) tick() {
	c := o.c
	if !o.ready() {
		return
	}

	o.due = false
	o.noteLargeValues()
	names, bloated := o.find()

	// A bloated register is a flood by itself. Without a flood, the orphans stay.
	if len(names) > orphansTolerated || len(bloated) > 0 {
		o.floodUntil = c.now.Add(floodDuration)
	}
	if len(names)+len(bloated) == 0 || !o.flooded(c.now) {
		return
	}

	degraded := c.store.Degraded()
	for _, name := range bloated {
		o.trim(name)
	}

	for _, name := range names {
		c.store.Remove([]byte(name))
		c.changed([]byte(name), change{})
	}

	c.alarms.clear(api.AlarmStateQuota)
	c.schedule.republish = c.schedule.republish || degraded // the contact says whether the store is full
}

// ready also holds for a cell that boots from a full store, which could otherwise never sync.
func (o *orphanCollector) ready() bool {
	c := o.c
	return o.due && c.sessions.Idle() && host{c}.HasState()
}

// find returns the keys that are orphans, and those that are bloated with them. A key that no member has written is an orphan
// unless the allow list depends on it or it is in use.
func (o *orphanCollector) find() (names, bloated []string) {
	c := o.c
	var foreign []register       // written by no member
	volumes := map[string]bool{} // that members have written about
	full := c.store.Len() >= c.keyLimit() || c.now < o.largeUntil

	c.store.Walk("", func(r register) bool {
		if o.bloated(r) {
			bloated = append(bloated, string(r.Name()))
		}

		switch family := schema.FamilyOf(r.Name()).ID; {
		case family == schema.FamilyTrust:
			// A statement does not show which cell wrote it, and some refused ones are history that other hosts need.
			// It is therefore an orphan only if its signer is unknown and its space is needed.
			if full && c.authority.UnknownSigner(r.Name()) {
				names = append(names, string(r.Name()))
			}
		case !o.byMember(r.Name(), r.Entries()):
			foreign = append(foreign, r)
		case family == schema.FamilyVolume:
			volumes[subjectOf(r.Name())] = true
		}

		return true
	})
	if len(foreign) == 0 {
		return names, bloated
	}

	needed := c.membership.Needed()
	var used []register
	for _, r := range foreign {
		switch {
		case needed[string(r.Name())]: // the allow list depends on it
		case o.inUse(r, volumes):
			used = append(used, r)
		default:
			names = append(names, string(r.Name()))
		}
	}

	return append(names, o.excess(used)...), bloated
}

// excess returns the keys to drop if cells that are not members have filled the store with records that look useful.
// Honest cells cannot have written that many, because they stop at the key limit.
//
// The records go in groups of one writer and one subject, until the rest fits in a quarter of the key limit. Groups of
// writers that no revocation names go before those of revoked cells, and large groups before small ones.
func (o *orphanCollector) excess(used []register) (names []string) {
	c := o.c
	keptMax := c.keyLimit() / 4

	// As with other floods, the cell goes on dropping for a while, because its peers offer the records again.
	if len(used) >= c.keyLimit() {
		o.excessUntil = c.now.Add(floodDuration)
	}
	if c.now >= o.excessUntil {
		return nil
	}

	type group struct {
		label   string
		revoked bool
		names   []string
	}

	byLabel := map[string]*group{}
	for _, r := range used {
		dot, _, _ := r.Latest()
		family := schema.FamilyOf(r.Name())
		label := dot.Actor.String() + family.Prefix
		if family.ID != schema.FamilyWorkload { // a writer's workloads of one kind form a single group
			label += subjectOf(r.Name())
		}
		if byLabel[label] == nil {
			byLabel[label] = &group{label: label, revoked: c.membership.Named(dot.Actor)}
		}

		byLabel[label].names = append(byLabel[label].names, string(r.Name()))
	}

	groups := slices.SortedFunc(maps.Values(byLabel), func(a, b *group) int {
		return cmp.Or(cmp.Compare(len(b.names), len(a.names)), cmp.Compare(a.label, b.label))
	})
	for _, revoked := range []bool{false, true} {
		for _, g := range groups {
			if g.revoked == revoked && len(used)-len(names) > keptMax {
				names = append(names, g.names...)
			}
		}
	}

	return names
}

// subjectOf returns the second part of a key's name, which is a workload, a volume or a cell in most families.
func subjectOf(name []byte) string {
	_, rest, _ := strings.Cut(string(name), ".")
	subject, _, _ := strings.Cut(rest, ".")
	return subject
}

// inUse reports whether a register matters although no member has written it. volumes holds the names of the volumes
// that members have written about.
func (o *orphanCollector) inUse(r register, volumes map[string]bool) bool {
	c := o.c
	name, subject := string(r.Name()), subjectOf(r.Name())
	id, _ := wire.DecodeCellID(subject)
	switch family := schema.FamilyOf(r.Name()).ID; {
	case r.Absent():
		return false
	case family == schema.FamilyWorkload:
		// A workload outlives the cell on which it was applied. Once operators sign, these registers are never read.
		return schema.IsWorkload(r.Name()) && !c.authority.Active() && hasValidSpec(r)
	case family == schema.FamilyHealth:
		// Status still lists a revoked cell.
		return c.membership.Named(id) && (name == schema.ContactKey(id) || name == schema.StatusKey(id))
	case family == schema.FamilyCell:
		// An operator has changed a member through a cell that is no longer one.
		return c.membership.Standing(id) == membership.Member && (name == schema.DrainKey(id) || name == schema.LabelsKey(id))
	case family == schema.FamilyVolume && volumes[subject]:
		return true
	case family == schema.FamilyVolume, family == schema.FamilyKV, family == schema.FamilyRollout, family == schema.FamilyService:
		// The record belongs to a workload. A key without a kind makes namesake match every kind.
		return c.namesake("."+subject) != ""
	}

	return false
}

// hasValidSpec reports whether any of a register's concurrent values is a workload spec.
func hasValidSpec(r register) bool {
	for rest := r.Entries(); len(rest) > 0; {
		var value []byte
		_, value, rest, _ = wire.NextEntry(rest)
		if _, err := workload.Decode(value); err == nil {
			return true
		}
	}
	return false
}
