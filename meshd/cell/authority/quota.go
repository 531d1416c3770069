package authority

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"colloid.net/internal/trust"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

const (
	// statementShare divides the key limit to give a deploy key's quota of statements. It is small because removing
	// the key signs them all again.
	statementShare = 16
	// bytesPerKey is the memory that the store has for each key. A larger statement counts as several.
	bytesPerKey = 4096
)

// footprint summarizes one stored statement.
type footprint struct {
	subject string
	signer  trust.Key
	epoch   uint64
	keys    int // taken from the signer's quota
}

func footprintOf(s *trust.Statement) footprint {
	return footprint{s.Subject, s.Signer, s.Epoch, 1 + len(s.Value)/bytesPerKey}
}

// checkSigner refuses a command of a disabled key.
func (c *Controller) checkSigner(s *trust.Statement) error {
	if c.trustStore.IsDisabled(s.Signer) {
		return errors.New("this operator key is disabled\n  Ask an admin to add a new one.")
	}
	return nil
}

// IsDisabled reports whether an encoded statement comes from a disabled key.
func (c *Controller) IsDisabled(statement []byte) bool {
	s, err := trust.DecodeVerified(statement)
	return err == nil && c.checkSigner(s) != nil
}

// checkQuota bounds the statements of a deploy key. It counts places in the store and not workloads, because the signer
// chooses the cell that is part of a place's name.
func (c *Controller) checkQuota(s *trust.Statement) error {
	o, _ := c.trustStore.Operator(s.Signer)
	added := footprintOf(s).keys - c.footprints[s.Slot()].keys
	if o.Role != trust.RoleDeploy || added <= 0 {
		return nil
	}

	used := 0
	for _, f := range c.footprints {
		if f.signer == s.Signer && f.epoch >= c.trustStore.Epoch {
			used += f.keys
		}
	}

	_, limit := c.host.KeyQuota()
	quota := limit / statementShare
	allowed := quota
	if freesRoom := len(s.Value) == 0 || s.Subject == trust.SubjectDeleted; freesRoom {
		allowed *= 2
	}

	if used+added > allowed {
		return fmt.Errorf("operator %s has used up its quota of %d keys in the store\n"+
			"  Delete unused workloads, or raise --keys-max on every host.", o.Name, quota)
	}
	return nil
}

// checkStorable reports why the command that stores any statement refuses s. A full store never prevents a change of
// the roster or a revocation, and leaves some space for the range tombstones that free it.
func (c *Controller) checkStorable(s *trust.Statement) error {
	if err := c.checkSigner(s); err != nil {
		return err
	}
	if err := c.checkQuota(s); err != nil {
		return err
	}

	// A workload of a later epoch is one that is signed again. The store's hard limit has room for a copy of each.
	isNewWorkload := s.IsWorkload() && s.Epoch <= c.trustStore.Epoch
	isRange := s.Subject == trust.SubjectDeleted

	used, limit := c.host.KeyQuota()
	switch {
	case isNewWorkload && used >= limit, isRange && used >= limit+limit/2:
		return errors.New("the cluster's store is full\n  Raise --keys-max.")
	case isRange, s.Disables():
		return c.trustStore.Authorize(s)
	}
	return nil
}

// Reserved reports whether a peer's record is the root's disabling of a key, which is stored even in a full store.
func (c *Controller) Reserved(name []byte, e crdt.Entry) bool {
	return strings.HasPrefix(string(name), schema.PrefixDisabled) && c.Authorizes(e)
}

// QuotaOf implements controller.Authority.
func (c *Controller) QuotaOf(name string) (counts func(name string) bool) {
	owners := slices.DeleteFunc(c.trustStore.Operators(), func(o trust.Operator) bool { return !o.Owns(name) })
	if len(owners) == 0 {
		return nil
	}

	return func(other string) bool {
		return slices.ContainsFunc(owners, func(o trust.Operator) bool { return o.Owns(other) })
	}
}
