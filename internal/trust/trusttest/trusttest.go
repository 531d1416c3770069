// Package trusttest signs statements with keys derived from names, for tests.
package trusttest

import (
	"crypto/ed25519"
	"crypto/sha256"

	"colloid.net/internal/canonjson"
	"colloid.net/internal/trust"
)

func private(name string) ed25519.PrivateKey {
	seed := sha256.Sum256([]byte(name))
	return ed25519.NewKeyFromSeed(seed[:])
}

// Key returns the public key of a name.
func Key(name string) trust.Key { return trust.PublicKey(private(name)) }

// Sign returns a statement that supersedes those in l. edits run before signing.
func Sign(l *trust.Ledger, signer, subject string, value []byte, edits ...func(*trust.Statement)) *trust.Statement {
	s := &trust.Statement{Subject: subject, Value: value,
		Header: trust.Header{Cluster: l.Cluster, Epoch: l.Epoch, Cell: 1, Revision: 1}}
	s.Supersede(l.Heads[subject])
	s.Stamp = trust.ID(s.Revision)
	for _, edit := range edits {
		edit(s)
	}
	if err := s.Sign(private(signer)); err != nil {
		panic(err)
	}
	return s
}

// Roster returns a roster with the admin "admin". Each of the deployers may use its own name as a prefix.
func Roster(root string, cluster trust.ID, epoch uint64, deployers ...string) []*trust.Statement {
	l := &trust.Ledger{Cluster: cluster, Epoch: epoch}
	operators := []trust.Operator{{Name: "admin", Role: trust.RoleAdmin}}
	for _, name := range deployers {
		operators = append(operators, trust.Operator{Name: name, Role: trust.RoleDeploy, Prefixes: []string{name}})
	}
	all := []*trust.Statement{Sign(l, root, trust.SubjectRoster, nil)}
	for _, o := range operators {
		o.Key = Key(o.Name)
		value, _ := canonjson.Marshal(o)
		all = append(all, Sign(l, root, trust.PrefixOperator+o.Name, value))
	}
	return all
}
