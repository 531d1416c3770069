package cell

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell/authority"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/store/schema"
)

var errUnsigned = errors.New("this cluster requires an operator's signature")

// reader is the store as controllers and operators see it: where signatures are required, verified registers replace
// the stored ones.
type reader struct{ c *Cell }

func (r reader) signed(name []byte) bool {
	return r.c.authority.Active() && schema.NeedsSignature(name)
}

func (r reader) Hash(name []byte) uint64 { return r.c.store.Hash(name) }

func (r reader) Get(name []byte) (register, bool) {
	if r.signed(name) {
		verified, found := r.c.authority.Registers()[string(name)]
		return verified, found
	}
	return r.c.store.Get(name)
}

// Walk yields the verified registers first, and then the stored ones that need no signature.
func (r reader) Walk(prefix string, yield func(register) bool) {
	verified := r.c.authority.Registers()
	for _, name := range slices.Sorted(maps.Keys(verified)) {
		if strings.HasPrefix(name, prefix) && !yield(verified[name]) {
			return
		}
	}
	r.c.store.Walk(prefix, func(stored register) bool { return r.signed(stored.Name()) || yield(stored) })
}

func (h host) Authority() controller.Authority      { return h.c.authority }
func (h lifecycleHost) Verified() controller.Reader { return reader{h.c} }
func (h host) Reread(name string)                   { h.c.changed([]byte(name), change{}) }

func (h host) MembershipChanged() {
	h.c.membership.Review()
	h.c.membership.Update()
	h.c.controllers.clusterChanged()
}

func (h host) Impersonates(key identity.PublicKey) bool {
	return h.c.authority.Impersonates(key.ID(), [32]byte(key))
}

func (h host) Replacing(key string, value []byte) func() {
	return h.c.controllers.writes(key).Replace(key, value)
}

// Authority returns the controller of operator signatures.
func (c *Cell) Authority() *authority.Controller { return c.authority }

// DigestKey returns the key of a workload's environment digests, which decrypts nothing.
func DigestKey(c *Cell, workload string) []byte {
	return seal.DigestKey(c.lifecycle.Cluster().Key, workload)
}

// openSignedWrite converts a signed write to the plain request that it stands for, and leaves any other write as it
// is. It returns the function that stores the write.
func (c *Cell) openSignedWrite(code *api.Code, write *api.WriteRequest) (store func(done func(error)), err error) {
	if *code != api.CodeSignedWrite {
		return func(done func(error)) { c.operatorWrite(write.Key, slices.Clone(write.Value), done) }, nil
	}

	write.Value, store, err = c.authority.Open(write.Key, write.Value)
	*code = api.CodeSet
	if len(write.Value) == 0 {
		*code = api.CodeDelete
	}

	return store, err
}
