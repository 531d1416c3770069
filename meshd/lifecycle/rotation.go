package lifecycle

import (
	"cmp"
	"errors"

	"colloid.net/meshd/seal"
)

// retiredMax limits the retired keys. Secrets are re-encrypted after each rotation, so normally only one is needed.
const retiredMax = 16

var errMoved = errors.New("this cell has changed clusters")

// Current returns the cluster key in use.
func (c Cluster) Current() seal.Key { return cmp.Or(c.Epoch.Key, c.Key) }

// rotation tracks the saving of a new key. Datagrams use it at once. Secrets are encrypted only under a durable key, so
// that a crash cannot make them unreadable.
type rotation struct {
	durable, saving seal.Key
	ticket          uint64
	waiting         []func(error)
}

func (r *rotation) finish(err error) {
	waiting := r.waiting
	r.waiting = nil
	for _, done := range waiting {
		done(err)
	}
}

// Rekey switches to another key and saves it.
func (l *Lifecycle) Rekey(epoch seal.Epoch) {
	c := &l.cluster
	if old := c.Current(); old == l.rotation.durable || old == l.rotation.saving {
		c.Retired = string(old[:]) + c.Retired[:min(len(c.Retired), (retiredMax-1)*seal.KeySize)]
	}
	c.Epoch = epoch
	l.transport.Rekey(c.Current())
	l.boot.attempt, l.boot.tries = l.host.Now(), 1 // earlier attempts failed because of the key
	l.saveKey()
}

// AfterKeySaved calls done once the current key is durable or could not be saved.
func (l *Lifecycle) AfterKeySaved(done func(error)) {
	l.rotation.waiting = append(l.rotation.waiting, done)
	l.saveKey()
}

func (l *Lifecycle) saveKey() {
	switch r := &l.rotation; {
	case r.durable == l.cluster.Current():
		r.finish(nil)
	case r.ticket == 0 && !l.Moving(): // a join is about to replace the file
		r.saving = l.cluster.Current()
		l.saveCluster(l.cluster, &r.ticket)
	}
}

func (l *Lifecycle) keySaved(err error) {
	r := &l.rotation
	saved := r.saving
	r.ticket, r.saving = 0, seal.Key{}
	if err != nil {
		r.finish(err) // Sweep retries
		return
	}
	r.durable = saved
	l.host.KeySaved()
	l.saveKey()
}

// Seal encrypts a workload's secrets for this cell's disk.
func (l *Lifecycle) Seal(workload string, plain []byte) ([32]byte, []byte) {
	return seal.SealEnvironment(l.cluster.Key, l.rotation.durable, workload, plain)
}

// Open decrypts a result of Seal, which may predate a rotation.
func (l *Lifecycle) Open(workload string, digest [32]byte, sealed []byte) ([]byte, error) {
	plain, err := seal.OpenEnvironment(l.cluster.Key, l.rotation.durable, workload, digest, sealed)
	for rest := []byte(l.cluster.Retired); err != nil && len(rest) > 0; rest = rest[seal.KeySize:] {
		plain, err = seal.OpenEnvironment(l.cluster.Key, seal.Key(rest), workload, digest, sealed)
	}
	return plain, err
}
