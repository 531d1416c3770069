package lifecycle

import (
	"cmp"
	"errors"

	"colloid.net/meshd/mesh/seal"
)

// retiredMax limits the retired keys. Secrets are re-encrypted after each rotation, so normally only one is needed.
const retiredMax = 16

var errMoved = errors.New("this cell has changed clusters")

// Current returns the cluster key in use.
func (c Cluster) Current() seal.Key { return cmp.Or(c.Epoch.Key, c.Key) }

// Keys tracks the saving of a new key. Datagrams use it at once. Secrets are encrypted only under a durable key, so
// that a crash cannot make them unreadable.
type Keys struct {
	l               *Lifecycle
	durable, saving seal.Key
	ticket          uint64
	waiting         []func(error)
}

func (k *Keys) finish(err error) {
	waiting := k.waiting
	k.waiting = nil
	for _, done := range waiting {
		done(err)
	}
}

// Rekey switches to another key and saves it.
func (k *Keys) Rekey(epoch seal.Epoch) {
	c := &k.l.cluster
	if old := c.Current(); old == k.durable || old == k.saving {
		c.Retired = string(old[:]) + c.Retired[:min(len(c.Retired), (retiredMax-1)*seal.KeySize)]
	}
	c.Epoch = epoch
	k.l.transport.Rekey(c.Current())
	k.l.boot.attempt, k.l.boot.tries = k.l.host.Now(), 1 // earlier attempts failed because of the key
	k.saveKey()
}

// AfterKeySaved calls done once the current key is durable or could not be saved.
func (k *Keys) AfterKeySaved(done func(error)) {
	k.waiting = append(k.waiting, done)
	k.saveKey()
}

func (k *Keys) saveKey() {
	switch {
	case k.durable == k.l.cluster.Current():
		k.finish(nil)
	case k.ticket == 0 && !k.l.Moving(): // a join is about to replace the file
		k.saving = k.l.cluster.Current()
		k.l.saveCluster(k.l.cluster, &k.ticket)
	}
}

func (k *Keys) keySaved(err error) {
	saved := k.saving
	k.ticket, k.saving = 0, seal.Key{}
	if err != nil {
		k.finish(err) // Sweep retries
		return
	}
	k.durable = saved
	k.l.host.KeySaved()
	k.saveKey()
}

// Seal encrypts a workload's secrets for this cell's disk.
func (k *Keys) Seal(workload string, plain []byte) ([32]byte, []byte) {
	return seal.SealEnvironment(k.l.cluster.Key, k.durable, workload, plain)
}

// Open decrypts a result of Seal, which may predate a rotation.
func (k *Keys) Open(workload string, digest [32]byte, sealed []byte) ([]byte, error) {
	plain, err := seal.OpenEnvironment(k.l.cluster.Key, k.durable, workload, digest, sealed)
	for rest := []byte(k.l.cluster.Retired); err != nil && len(rest) > 0; rest = rest[seal.KeySize:] {
		plain, err = seal.OpenEnvironment(k.l.cluster.Key, seal.Key(rest), workload, digest, sealed)
	}
	return plain, err
}
