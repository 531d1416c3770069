package nft

import (
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// Counter adds a named counter, unless it exists, and returns the statement that increments it.
func (b *Batch) Counter(t *nftables.Table, name string) Expr {
	findTable(b.tables, t).counters[name] = true
	return Expr{&expr.Objref{Type: int(nftables.ObjTypeCounter), Name: name}}
}

// Counters returns the named counters that can be read.
func (installed Installed) Counters() map[string]expr.Counter {
	counts := map[string]expr.Counter{}
	for _, table := range installed {
		objects, _ := new(nftables.Conn).GetObjects(table.Table)
		for _, object := range objects {
			if counter, ok := object.(*nftables.CounterObj); ok {
				counts[counter.Name] = expr.Counter{Packets: counter.Packets, Bytes: counter.Bytes}
			}
		}
	}

	return counts
}
