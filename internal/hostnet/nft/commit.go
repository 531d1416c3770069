package nft

import (
	"errors"
	"reflect"
	"slices"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
)

const (
	// elementsPerMessage keeps a netlink attribute below 64 KiB.
	elementsPerMessage = 400
	// socketBuffer must hold a whole transaction, and the kernel's echo of its rules.
	socketBuffer = 64 << 20
)

// Commit makes the kernel's tables equal to the batch, which must not be changed afterwards. It changes only the set
// elements, counters and chains that differ from previous. A table that previous lacks is replaced, and so is every
// table if the kernel no longer has what previous says.
func (b *Batch) Commit(previous Installed) (Installed, error) {
	err := b.send(previous)
	if err != nil && previous != nil {
		err = b.send(nil)
	}
	if err != nil {
		return nil, err
	}
	return b.tables, nil
}

// transaction collects changes. Its err is the first error.
type transaction struct {
	*nftables.Conn
	err error
}

func (b *Batch) send(previous Installed) error {
	conn, err := nftables.New(nftables.WithSockOptions(func(c *netlink.Conn) error {
		return errors.Join(c.SetWriteBuffer(socketBuffer), c.SetReadBuffer(socketBuffer))
	}))
	if err != nil {
		return err
	}

	tx := &transaction{Conn: conn}
	for _, t := range b.tables {
		old := findTable(previous, t.Table)
		if old == nil || !isCompatible(old, t) {
			tx.DelTable(tx.AddTable(t.Table)) // deleting fails unless the table exists
			tx.AddTable(t.Table)
			old = newTable(t.Table)
		}
		tx.update(old, t)
	}

	if tx.err != nil {
		return tx.err
	}

	return tx.Flush()
}

// isCompatible reports whether the chains and sets that two versions of a table share have the same hooks and types,
// which the kernel cannot change.
func isCompatible(old, next *table) bool {
	for _, c := range next.chains {
		if before := old.findChain(c.Name); before != nil && !reflect.DeepEqual(before.Chain, c.Chain) {
			return false
		}
	}

	for name, s := range next.sets {
		if before := old.sets[name]; before != nil && (before.KeyType != s.KeyType || before.DataType != s.DataType) {
			return false
		}
	}

	return true
}

// update adds the changes from one version of a table to the next. Objects are added before the rules that refer to
// them, and deleted after those.
func (tx *transaction) update(old, next *table) {
	for name := range next.counters {
		if !old.counters[name] {
			tx.AddObj(&nftables.CounterObj{Table: next.Table, Name: name})
		}
	}

	for name, s := range next.sets {
		tx.updateSet(old.sets[name], s)
	}

	tx.updateChains(old, next)
	for name, s := range old.sets {
		if next.sets[name] == nil {
			tx.DelSet(s.Set)
		}
	}

	for name := range old.counters {
		if !next.counters[name] {
			tx.DeleteObject(&nftables.CounterObj{Table: next.Table, Name: name})
		}
	}
}

func (tx *transaction) updateChains(old, next *table) {
	for _, c := range next.chains {
		if old.findChain(c.Name) == nil {
			tx.AddChain(c.Chain)
		}
	}

	for _, c := range next.chains {
		if before := old.findChain(c.Name); before != nil {
			if reflect.DeepEqual(before.rules, c.rules) {
				continue
			}
			tx.FlushChain(c.Chain)
		}

		for _, rule := range c.rules {
			tx.AddRule(&nftables.Rule{Table: c.Table, Chain: c.Chain, Exprs: rule})
		}
	}

	// A branch comes after the chain that leads to it, so nothing refers to it any more when its turn comes.
	for _, c := range old.chains {
		if next.findChain(c.Name) == nil {
			tx.FlushChain(c.Chain)
			tx.DelChain(c.Chain)
		}
	}
}

// updateSet adds the changes to a set. old is nil if the set is new.
func (tx *transaction) updateSet(old, next *set) {
	if old == nil {
		tx.check(tx.AddSet(next.Set, nil))
		old = &set{}
	}

	var removed, added []nftables.SetElement
	for key, value := range old.elements {
		if now, kept := next.elements[key]; !kept || now != value {
			removed = append(removed, nftables.SetElement{Key: []byte(key)})
		}
	}

	for key, value := range next.elements {
		if before, had := old.elements[key]; !had || before != value {
			added = append(added, nftables.SetElement{Key: []byte(key), Val: []byte(value)})
		}
	}

	for part := range slices.Chunk(removed, elementsPerMessage) {
		tx.check(tx.SetDeleteElements(next.Set, part))
	}

	for part := range slices.Chunk(added, elementsPerMessage) {
		tx.check(tx.SetAddElements(next.Set, part))
	}
}

func (tx *transaction) check(err error) {
	if tx.err == nil {
		tx.err = err
	}
}
