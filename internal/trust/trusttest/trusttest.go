// Package trusttest signs statements with keys derived from names, for tests.
package trusttest

import (
	"crypto/ed25519"
	"crypto/sha256"

	"colloid.net/internal/canonjson"
	"colloid.net/internal/trust"
)

// Private returns the private key of a name.
func Private(name string) ed25519.PrivateKey {
	seed := sha256.Sum256([]byte(name))
	return ed25519.NewKeyFromSeed(seed[:])
}

// Key returns the public key of a name.
func Key(name string) trust.Key { return trust.PublicKey(Private(name)) }

// Sign returns a statement that supersedes those in l. edits run before signing.
func Sign(l *trust.Store, signer, subject string, value []byte, edits ...func(*trust.Statement)) *trust.Statement {
	s := &trust.Statement{Subject: subject, Value: value,
		Cluster: l.Cluster, Epoch: l.Epoch, Cell: 1, Revision: 1}
	s.Supersede(l.Heads[subject])
	s.Stamp = trust.ID(s.Revision)

	for _, edit := range edits {
		edit(s)
	}

	if err := s.Sign(Private(signer)); err != nil {
		panic(err)
	}

	return s
}

// Roster returns a roster with the admin "admin". Each of the deployers may use its own name as a prefix.
func Roster(root string, cluster trust.ID, epoch uint64, deployers ...string) []*trust.Statement {
	l := &trust.Store{Cluster: cluster, Epoch: epoch}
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

// ControlRoster is like Roster, with the root "root", the deployer "web" and a control plane of the named members.
func ControlRoster(cluster trust.ID, epoch uint64, plane trust.Digest, members ...string) []*trust.Statement {
	l, all := &trust.Store{Cluster: cluster, Epoch: epoch}, Roster("root", cluster, epoch, "web")
	value, _ := canonjson.Marshal(trust.Control{Plane: plane, Members: len(members)})
	all[0] = Sign(l, "root", trust.SubjectRoster, value)
	for _, name := range members {
		value, _ := canonjson.Marshal(trust.Operator{Name: name, Key: Key(name), Role: trust.RoleControl, Address: name})
		all = append(all, Sign(l, "root", trust.PrefixOperator+name, value))
	}
	return all
}
