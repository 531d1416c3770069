// Package blobs replicates the parts of workloads that are too large or too sensitive for a register: secrets, files
// and the launch settings of large specs.
//
// A body is encrypted and named by a keyed hash of its plaintext. Apply stores it durably here and on one peer before
// it publishes a spec with that digest. Every cell then fetches the bodies that any current, conflicting or retained
// revision names, and deletes the others after a grace period.
package blobs

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

const (
	// SizeMax bounds one encrypted body, in bytes.
	SizeMax = workload.EnvironmentSizeMax + 64

	// grace protects a body that was stored before its spec.
	grace = 10 * time.Minute
	// alarmAfter is how long the body of a current revision may be missing before status reports it.
	alarmAfter = 30 * time.Second
)

// ErrMissing means that a body is absent or corrupt.
var ErrMissing = errors.New("its secrets, files and settings have not arrived on this host")

// ID names a body.
type ID struct {
	Workload string // workload name without the kind prefix
	Digest   [32]byte
}

func compareIDs(a, b ID) int { return bytes.Compare(a.Digest[:], b.Digest[:]) }

// Disk stores encrypted bodies. Calls do not block and take effect in order.
type Disk interface {
	// Save calls done inside cell.Do once the body is durable or the write has failed.
	Save(id ID, sealed []byte, done func(error))
	Remove(id ID)
}

// Config connects the store to its disk.
type Config struct {
	Disk   Disk
	Loaded map[ID][]byte // the disk's content at startup, unverified
}

type entry struct {
	sealed   []byte
	verified bool // intact and encrypted under the current key
	durable  bool
	used     clock.Instant // last stored or seen referenced
}

// Store is the controller that holds the cell's bodies.
type Store struct {
	controller.Base
	// Arrived is called when a missing body becomes available, unless Claim has returned true for it. Claim may be nil.
	Arrived func()
	Claim   func(ID) bool

	host       controller.Host
	disk       Disk
	entries    map[ID]*entry
	references map[string][]ID // by key
	edits      map[ID]uint64   // numbers the bodies of edits from 1, in the order of their arrival
	lastEdit   uint64
	missing    map[ID]*fetch
	fetching   int
	serving    int
	pushes     []*push
	due        clock.Instant
}

// New returns a store. Pass its Registration to the cell, and streams of kind wire.StreamBody to Serve.
func New(host controller.Host, config Config) *Store {
	s := &Store{host: host, disk: config.Disk, entries: map[ID]*entry{}, edits: map[ID]uint64{}}
	for id, sealed := range config.Loaded {
		s.entries[id] = &entry{sealed: sealed, durable: true}
	}
	return s
}

// Registration describes the store to the cell.
func (s *Store) Registration() controller.Registration {
	return controller.Registration{Controller: s, Families: []schema.FamilyID{
		schema.FamilyWorkload, schema.FamilyRollout, schema.FamilyEdge,
	}}
}

// Reset implements controller.Controller. The bodies stay, but must be verified again, because another cluster has
// other keys.
func (s *Store) Reset() {
	s.references, s.missing, s.due = map[string][]ID{}, map[ID]*fetch{}, s.host.Now()
	for _, e := range s.entries {
		e.verified, e.used = false, s.host.Now()
	}
}

// Has reports whether an intact copy of a body is available.
func (s *Store) Has(id ID) bool {
	e := s.entries[id]
	if e != nil && !e.verified {
		_, err := s.Open(id)
		e.verified = err == nil
	}
	return e != nil && e.verified
}

// Open returns the plaintext of a body, or ErrMissing if the body is absent or corrupt.
func (s *Store) Open(id ID) ([]byte, error) {
	if e := s.entries[id]; e != nil {
		if plain, err := s.host.Open(id.Workload, id.Digest, e.sealed); err == nil {
			return plain, nil
		}
	}
	return nil, ErrMissing
}

// Put stores a result of Host.Seal durably on this cell and on one peer, then calls done. It sets soleCopy
// if the cluster has other cells but none confirmed a copy.
func (s *Store) Put(id ID, sealed []byte, done func(soleCopy bool, err error)) {
	if !s.Has(id) && !s.fits(len(sealed)) {
		done(false, ErrQuota)
		return
	}
	if err := s.CheckDeployQuota(id, len(sealed)); err != nil {
		done(false, err)
		return
	}

	delete(s.edits, id)
	s.store(id, sealed, done)
}

// PutEdit is like Put for the body of an edit, which CheckEditQuota has admitted.
func (s *Store) PutEdit(id ID, sealed []byte, done func(soleCopy bool, err error)) {
	if s.isEdit(id) || !s.Has(id) { // an edit may bring back the files of a release
		delete(s.edits, id)
		s.noteEdit(id)
	}
	s.store(id, sealed, done)
}

func (s *Store) store(id ID, sealed []byte, done func(soleCopy bool, err error)) {
	s.Keep(id, sealed, func(err error) {
		if err != nil {
			done(false, err)
			return
		}
		s.push(id, func(copied bool) { done(!copied, nil) })
	})
}

// Keep makes a result of Host.Seal available at once, ignoring the quota, and calls done when it is durable. Sweep
// retries a failed write.
func (s *Store) Keep(id ID, sealed []byte, done func(error)) {
	if !s.Has(id) {
		s.entries[id] = &entry{sealed: sealed, verified: true}
	}
	if s.missing[id] != nil {
		delete(s.missing, id)
		if s.Claim == nil || !s.Claim(id) {
			s.Arrived()
		}
	}

	e := s.entries[id]
	e.used = s.host.Now()
	if e.durable {
		done(nil)
		return
	}

	s.disk.Save(id, e.sealed, func(err error) {
		e.durable = e.durable || err == nil
		done(err)
	})
}

func (s *Store) referenced() map[ID]bool {
	set := map[ID]bool{}
	for _, ids := range s.references {
		for _, id := range ids {
			set[id] = true
		}
	}
	return set
}

// referencesOf returns the bodies that a key's value names. Only the first is needed to run a workload. If there are two,
// the first is that of an edit.
func referencesOf(name, value []byte) (ids []ID) {
	if schema.FamilyOf(name).ID == schema.FamilyEdge {
		if digest, ok := schema.EdgeSecret(name, value); ok {
			return []ID{{schema.EdgeSecretOwner, digest}}
		}
		return nil
	}

	// A rollout key has further parts after the workload's name.
	owner, _, _ := strings.Cut(schema.WorkloadName(string(name)), ".")
	spec, err := workload.Decode(value)
	if err != nil || !schema.ValidWorkloadName(owner) {
		return nil
	}

	for _, digest := range spec.Environments() {
		ids = append(ids, ID{owner, digest})
	}
	return ids
}

// KeyChanged implements controller.Controller. It records the bodies that the key's concurrent values name, and
// schedules a fetch of those that are missing.
func (s *Store) KeyChanged(_ schema.FamilyID, name []byte) {
	// The files from before an edit have a key of their own, because their absence is no reason for an alarm.
	keys := [...]string{string(name), "release of " + string(name)}
	delete(s.references, keys[0])
	delete(s.references, keys[1])
	register, found := s.host.Store().Get(name)
	if !found {
		return
	}

	for dot, value, rest, ok := wire.NextEntry(register.Entries()); ok; dot, value, rest, ok = wire.NextEntry(rest) {
		ids := referencesOf(name, value)
		for n, id := range ids {
			s.addReference(keys[n], id, dot.Actor)
		}

		if len(ids) > 0 {
			delete(s.edits, ids[len(ids)-1])
		}
		if len(ids) > 1 {
			s.noteEdit(ids[0])
		}
	}
}

// SetReferences replaces the bodies that a key of another family keeps on every cell. A missing one is first requested
// from the key's writer.
func (s *Store) SetReferences(key string, ids []ID, writer wire.CellID) {
	delete(s.references, key)
	for _, id := range ids {
		s.addReference(key, id, writer)
	}
}

func (s *Store) addReference(key string, id ID, writer wire.CellID) {
	s.references[key] = append(s.references[key], id)
	if s.missing[id] == nil && !s.Has(id) {
		s.missing[id] = &fetch{since: s.host.Now(), next: writer}
		s.due = s.host.Now()
	}
}

// Rewrite stores every body again, because the state directory was replaced.
func (s *Store) Rewrite() {
	for _, e := range s.entries {
		e.durable = false
	}
	s.Sweep()
}

// Sweep implements controller.Controller. It deletes the bodies that have been unreferenced or corrupt for the grace
// period.
func (s *Store) Sweep() {
	referenced := s.referenced()
	maps.DeleteFunc(s.missing, func(id ID, _ *fetch) bool { return !referenced[id] })
	for _, id := range slices.SortedFunc(maps.Keys(s.entries), compareIDs) {
		switch e := s.entries[id]; {
		case referenced[id] && s.Has(id):
			s.Keep(id, e.sealed, func(error) {}) // renews the grace period and retries a failed write
		case !s.host.Self().Authoritative:
			e.used = s.host.Now() // the spec that names it may be missing from the store
		case s.host.Now().Sub(e.used) > grace:
			s.remove(id)
		}
	}

	maps.DeleteFunc(s.edits, func(id ID, _ uint64) bool { return s.entries[id] == nil && !referenced[id] })
	for _, id := range slices.SortedFunc(maps.Keys(s.edits), compareIDs) {
		if !referenced[id] {
			s.removeOldEdits(id.Workload, editsKept)
		}
	}
}

func (s *Store) remove(id ID) {
	delete(s.entries, id)
	delete(s.edits, id)
	s.disk.Remove(id)
}

// Status implements controller.Controller. It raises one alarm if any transfer has stalled, and one for each workload
// whose body is overdue.
func (s *Store) Status(status *api.Status) {
	overdue := func(id ID) bool { return s.missing[id] != nil && s.host.Now().Sub(s.missing[id].since) > alarmAfter }
	if len(s.missing) == 0 {
		return
	}

	for _, id := range slices.SortedFunc(maps.Keys(s.missing), compareIDs) {
		if peer := s.missing[id].stalled; peer != 0 && overdue(id) {
			status.Raise(api.AlarmMTUPath.Critical(
				fmt.Sprintf("%v accepts requests for secrets and files, but its data does not arrive, "+
					"perhaps because the network has an MTU too small for packets of %d bytes", peer, wire.DatagramMax),
				"Check the MTU of the links and tunnels between the two hosts.").ForCell(peer))
			break
		}
	}

	for _, key := range slices.Sorted(maps.Keys(s.references)) {
		if schema.IsWorkload([]byte(key)) && slices.ContainsFunc(s.references[key], overdue) {
			status.Raise(api.AlarmWorkloadFilesMissing.Critical(
				key+": "+ErrMissing.Error()+"; running instances keep their current version",
				"Apply the workload again, or bring back the host through which you applied it.").ForWorkload(key))
		}
	}
}
