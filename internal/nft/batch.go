// Package nft builds nftables rule sets for the helpers. A Batch replaces whole tables in one transaction, so a killed
// helper never leaves half a rule set, and tracked connections keep their translation.
package nft

import (
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

const (
	// elementsPerMessage keeps a netlink attribute below 64 KiB.
	elementsPerMessage = 400
	// socketBuffer must hold a whole transaction, and all its acknowledgements.
	socketBuffer = 64 << 20
)

// Batch is one transaction. Commit reports the errors of all other methods.
type Batch struct {
	conn  *nftables.Conn
	rules Installed
	err   error
}

// Installed is the number of rules that a Batch put in each table.
type Installed map[*nftables.Table]int

// NewBatch starts a transaction.
func NewBatch() *Batch {
	conn, err := nftables.New(nftables.WithSockOptions(func(c *netlink.Conn) error {
		return errors.Join(c.SetWriteBuffer(socketBuffer), c.SetReadBuffer(socketBuffer))
	}))
	return &Batch{conn: conn, rules: Installed{}, err: err}
}

// Table replaces a table with an empty one.
func (b *Batch) Table(family nftables.TableFamily, name string) *nftables.Table {
	t := &nftables.Table{Name: name, Family: family}
	b.conn.DelTable(b.conn.AddTable(t))
	return b.conn.AddTable(t)
}

// Chain adds a base chain that accepts by default.
func (b *Batch) Chain(t *nftables.Table, name string, kind nftables.ChainType, hook *nftables.ChainHook,
	priority nftables.ChainPriority) *nftables.Chain {
	return b.conn.AddChain(&nftables.Chain{Table: t, Name: name, Type: kind, Hooknum: hook, Priority: &priority})
}

// Branch adds a regular chain, and a rule that continues there if its parts match.
func (b *Batch) Branch(from *nftables.Chain, name string, parts ...Expr) *nftables.Chain {
	c := b.conn.AddChain(&nftables.Chain{Table: from.Table, Name: name})
	b.Rule(from, slices.Concat(parts...), Expr{&expr.Verdict{Kind: expr.VerdictGoto, Chain: name}})
	return c
}

// Rule appends a rule to a chain.
func (b *Batch) Rule(c *nftables.Chain, parts ...Expr) {
	b.rules[c.Table]++
	b.conn.AddRule(&nftables.Rule{Table: c.Table, Chain: c, Exprs: slices.Concat(parts...)})
}

// Set adds a set, or a map if data is not nil. Several key types form a concatenation.
func (b *Batch) Set(t *nftables.Table, name string, elements []nftables.SetElement, data *nftables.SetDatatype,
	key ...nftables.SetDatatype) *nftables.Set {
	s := &nftables.Set{Table: t, Name: name, KeyType: key[0]}
	if len(key) > 1 {
		s.KeyType, s.Concatenation = nftables.MustConcatSetType(key...), true
	}
	if data != nil {
		s.IsMap, s.DataType = true, *data
	}
	b.err = errors.Join(b.err, b.conn.AddSet(s, nil))
	for part := range slices.Chunk(elements, elementsPerMessage) {
		b.err = errors.Join(b.err, b.conn.SetAddElements(s, part))
	}
	return s
}

// Commit applies the transaction.
func (b *Batch) Commit() (Installed, error) {
	if b.err == nil {
		b.err = b.conn.Flush()
	}
	if b.err != nil {
		return nil, b.err
	}
	return b.rules, nil
}

// Lost reports whether another program removed rules, as "nft flush ruleset" does. It does not detect edited rules.
func (installed Installed) Lost() (bool, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return false, err
	}
	defer conn.Close()
	for table, count := range installed {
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
	}
	return false, nil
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

// Missing reports whether err means that an object or a kernel feature does not exist.
func Missing(err error) bool {
	return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP)
}
