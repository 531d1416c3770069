package trust

import (
	"crypto/sha256"
	"slices"
)

// A statement names its rollback revision only by a digest, so Add cannot check the signer's role against that spec.
// This is harmless if the revision was permitted already. Any other digest of a deploy key is kept as a Claim, and the
// role is checked when the spec is about to start.

// Claim is a rollback revision for which only a deploy key vouches.
type Claim struct {
	Rollback Digest   `json:"rollback"`
	Operator Operator `json:"operator"` // as the roster listed it then
}

// claim returns the operator whose role limits a rollback revision of a workload, if there is one.
func (l *Store) claim(key string, rollback Digest) (Operator, bool) {
	for _, c := range l.Claims[key] {
		if c.Rollback == rollback {
			return c.Operator, true
		}
	}
	return Operator{}, false
}

// noteClaim updates the claims of a workload before s becomes one of its heads. A claim lasts while any head names its
// revision, because an admin who signs the workload again copies the digest without seeing the spec.
func (l *Store) noteClaim(s *Statement) {
	heads := l.Heads[s.Subject]
	isCurrent := func(d Digest) bool {
		return slices.ContainsFunc(heads, func(head *Statement) bool { return sha256.Sum256(head.Value) == d })
	}
	isNamed := func(d Digest) bool {
		return slices.ContainsFunc(heads, func(head *Statement) bool { return head.Rollback == d })
	}

	// A revision that has become a head has passed the role check of its own signer, and needs no claim.
	claims := slices.DeleteFunc(slices.Clone(l.Claims[s.Subject]), func(c Claim) bool {
		return isCurrent(c.Rollback) || !isNamed(c.Rollback)
	})

	// A digest that a head already has or names keeps its standing, so a deploy key can roll back to an admin's
	// revision.
	signer, _ := l.Entry(s.Signer)
	isNew := !s.Rollback.IsZero() && !isCurrent(s.Rollback) && !isNamed(s.Rollback)
	if isNew && signer.Role == RoleDeploy {
		claims = append(claims, Claim{s.Rollback, signer})
	}

	if len(claims) == 0 {
		delete(l.Claims, s.Subject)
		return
	}
	if l.Claims == nil {
		l.Claims = map[string][]Claim{}
	}
	l.Claims[s.Subject] = claims
}

// checkClaim returns the reason why a workload may not roll back to an encoded spec that one of its heads names, or nil.
func (l *Store) checkClaim(key string, raw []byte) error {
	o, isClaimed := l.claim(key, sha256.Sum256(raw))
	if !isClaimed {
		return nil
	}
	return o.maySign(&Statement{Subject: key, Value: raw})
}
