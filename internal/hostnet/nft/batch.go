// Package nft builds nftables rule sets for the helpers. A Batch describes whole tables, and Commit sends the kernel
// what has changed in one transaction. A killed helper thus never leaves half a rule set, and tracked connections keep
// their translation.
package nft

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Batch is the desired content of some tables.
type Batch struct{ tables []*table }

// Installed is what a Batch has put in the kernel. It is nil if that is unknown.
type Installed []*table

type table struct {
	*nftables.Table
	chains   []*chain
	sets     map[string]*set
	counters map[string]bool

	verified atomic.Uint32 // the generation of the rule set in which Lost last found all rules, or 0
}

type chain struct {
	*nftables.Chain
	rules []Expr
}

type set struct {
	*nftables.Set
	elements map[string]string // values by key
}

// NewBatch returns a batch without tables.
func NewBatch() *Batch { return new(Batch) }

func newTable(t *nftables.Table) *table {
	return &table{Table: t, sets: map[string]*set{}, counters: map[string]bool{}}
}

// findTable returns the table with the family and name of t, or nil.
func findTable(tables []*table, t *nftables.Table) *table {
	for _, other := range tables {
		if other.Family == t.Family && other.Name == t.Name {
			return other
		}
	}
	return nil
}

// findChain returns a chain, or nil.
func (t *table) findChain(name string) *chain {
	for _, c := range t.chains {
		if c.Name == name {
			return c
		}
	}
	return nil
}

// Table adds an empty table.
func (b *Batch) Table(family nftables.TableFamily, name string) *nftables.Table {
	t := &nftables.Table{Name: name, Family: family}
	b.tables = append(b.tables, newTable(t))
	return t
}

// Chain adds a base chain that accepts by default.
func (b *Batch) Chain(t *nftables.Table, name string, kind nftables.ChainType, hook *nftables.ChainHook,
	priority nftables.ChainPriority) *nftables.Chain {
	return b.addChain(&nftables.Chain{Table: t, Name: name, Type: kind, Hooknum: hook, Priority: &priority})
}

// Branch adds a regular chain unless it exists, and a rule that continues there if its parts match.
func (b *Batch) Branch(from *nftables.Chain, name string, parts ...Expr) *nftables.Chain {
	b.Rule(from, slices.Concat(parts...), Expr{&expr.Verdict{Kind: expr.VerdictGoto, Chain: name}})
	return b.addChain(&nftables.Chain{Table: from.Table, Name: name})
}

func (b *Batch) addChain(c *nftables.Chain) *nftables.Chain {
	if t := findTable(b.tables, c.Table); t.findChain(c.Name) == nil {
		t.chains = append(t.chains, &chain{Chain: c})
	}
	return c
}

// Rule appends a rule to a chain.
func (b *Batch) Rule(c *nftables.Chain, parts ...Expr) {
	target := findTable(b.tables, c.Table).findChain(c.Name)
	target.rules = append(target.rules, slices.Concat(parts...))
}

// Set adds a set, or a map if data is not nil. Several key types form a concatenation.
func (b *Batch) Set(t *nftables.Table, name string, elements []nftables.SetElement, data *nftables.SetDatatype,
	key ...nftables.SetDatatype) *nftables.Set {
	s := &set{Set: &nftables.Set{Table: t, Name: name, KeyType: key[0]}, elements: make(map[string]string, len(elements))}
	if len(key) > 1 {
		s.KeyType, s.Concatenation = nftables.MustConcatSetType(key...), true
	}
	if data != nil {
		s.IsMap, s.DataType = true, *data
	}

	for _, e := range elements {
		s.elements[string(e.Key)] = string(e.Val)
	}

	findTable(b.tables, t).sets[name] = s
	return s.Set
}

// Lost reports whether another program removed rules, as "nft flush ruleset" does. It does not detect edited rules.
func (installed Installed) Lost() (bool, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return false, err
	}
	defer conn.Close()

	// Reading the rules is costly, and callers check every second.
	current := generation(conn)
	for _, table := range installed {
		if current != 0 && table.verified.Load() == current {
			continue
		}

		count := 0
		for _, c := range table.chains {
			count += len(c.rules)
		}

		// The rules are counted without decoding them, which package nftables cannot do for every expression.
		name, _ := netlink.MarshalAttributes([]netlink.Attribute{
			{Type: unix.NFTA_RULE_TABLE, Data: []byte(table.Name + "\x00")},
		})

		rules, err := conn.Execute(netlink.Message{
			Header: netlink.Header{
				Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_GETRULE, Flags: netlink.Request | netlink.Dump,
			},
			Data: append([]byte{byte(table.Family), unix.NFNETLINK_V0, 0, 0}, name...),
		})
		if err != nil {
			return false, fmt.Errorf("read nftables table %s: %w", table.Name, err)
		}
		if len(rules) < count {
			return true, nil
		}

		table.verified.Store(current)
	}

	return false, nil
}

// generation returns the number that the kernel raises with each change of any table, or 0 if it is unknown.
func generation(conn *netlink.Conn) uint32 {
	header := []byte{unix.AF_UNSPEC, unix.NFNETLINK_V0, 0, 0}
	replies, err := conn.Execute(netlink.Message{
		Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_GETGEN, Flags: netlink.Request},
		Data:   header,
	})
	if err != nil || len(replies) == 0 || len(replies[0].Data) < len(header) {
		return 0
	}

	attributes, _ := netlink.UnmarshalAttributes(replies[0].Data[len(header):]) // a malformed reply has none
	for _, attribute := range attributes {
		if attribute.Type == unix.NFTA_GEN_ID && len(attribute.Data) == 4 {
			return binary.BigEndian.Uint32(attribute.Data)
		}
	}

	return 0
}

// RemoveTable deletes a table if it exists.
func RemoveTable(family nftables.TableFamily, name string) error {
	var conn nftables.Conn
	conn.DelTable(&nftables.Table{Name: name, Family: family})
	if err := conn.Flush(); err != nil && !Missing(err) {
		return fmt.Errorf("remove nftables table %s: %w", name, err)
	}
	return nil
}

// RemoveTables deletes the tables with these names in all families. One transaction is faster than several, because each
// waits for an RCU grace period.
func RemoveTables(names ...string) error {
	var conn nftables.Conn
	tables, err := conn.ListTables()
	for _, t := range tables {
		if slices.Contains(names, t.Name) {
			conn.DelTable(conn.AddTable(&nftables.Table{Name: t.Name, Family: t.Family})) // succeeds even if it is gone by now
		}
	}

	err = errors.Join(err, conn.Flush())
	if err != nil && !Missing(err) {
		return fmt.Errorf("remove nftables tables %v: %w", names, err)
	}

	return nil
}

// Missing reports whether err means that an object or a kernel feature does not exist.
func Missing(err error) bool {
	return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP)
}
