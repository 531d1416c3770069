package nft

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// Counter adds a named counter, unless it exists, and returns the statement that increments it.
func (b *Batch) Counter(t *nftables.Table, name string) Expr {
	b.conn.AddObj(&nftables.CounterObj{Table: t, Name: name})
	return Expr{&expr.Objref{Type: int(nftables.ObjTypeCounter), Name: name}}
}

// Counters returns the packet counts of the named counters that can be read.
func (installed Installed) Counters() map[string]uint64 {
	counts := map[string]uint64{}
	for table := range installed {
		objects, _ := new(nftables.Conn).GetObjects(table)
		for _, object := range objects {
			if counter, ok := object.(*nftables.CounterObj); ok {
				counts[counter.Name] = counter.Packets
			}
		}
	}
	return counts
}
