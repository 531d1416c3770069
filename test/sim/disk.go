package sim

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"maps"
	"slices"
	"syscall"
	"time"

	"colloid.net/internal/trust"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/identity"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/workloads/blobs"
	"colloid.net/test/sim/identitytest"
)

// image is the content of a state directory.
type image struct {
	self        wire.CellID
	secretHash  uint64
	identity    identity.Identity
	incarnation uint32
	cluster     cell.Cluster
	peers       []wire.Contact
	snapshot    []byte
	writes      []logged
	appended    uint64 // number of the last log entry
	joining     []byte
	trustStore  *trust.Store // never modified
	bodies      map[blobs.ID][]byte
	lost        string            // detected corruption
	predecessor identity.Identity // readable, but replaced at the next start
	renewed     bool              // the identity is corrupt and is regenerated at the next start
}

// logged is a write log entry. A snapshot removes the entries submitted before it.
type logged struct {
	number uint64
	record []byte
}

func (i *image) records() [][]byte {
	records := make([][]byte, 0, len(i.writes))
	for _, entry := range i.writes {
		records = append(records, bytes.Clone(entry.record))
	}
	return records
}

func (i *image) clone() *image {
	copied := *i
	copied.peers, copied.snapshot, copied.writes = slices.Clone(i.peers), bytes.Clone(i.snapshot), slices.Clone(i.writes)
	copied.bodies = maps.Clone(i.bodies)
	return &copied
}

// disk simulates a state directory. Only synced data is sure to survive a crash.
type disk struct {
	image
	world *World
	node  *Node

	// Sync latency and injected failures.
	latency    time.Duration
	full       bool
	idle       time.Duration // when the queued syncs will have finished
	identities int           // number of IDs this machine has had
	run        int           // incremented to discard the completions of an earlier process
	snapshots  int           // that were begun
	// Injected storage bugs, for testing the checkers.
	keepsIncarnation, forgetsWrites bool
}

func newDisk(w *World, n *Node) *disk {
	d := &disk{world: w, node: n, latency: 2 * time.Millisecond}
	d.wipe()
	return d
}

// wipe erases the disk, including the identity.
func (d *disk) wipe() {
	d.image = image{bodies: map[blobs.ID][]byte{}}
	d.identify()
}

// identify generates a new cell identity.
func (d *disk) identify() {
	d.self = wire.CellID(d.world.random.Uint64()>>1 + 1)
	d.secretHash = d.world.random.Uint64()
	d.identity = identitytest.Identity(d.self)
	if d.world.options.Ed25519 {
		d.identity = identity.New(sha256.Sum256([]byte(d.self.String())))
		d.self = d.identity.Public().ID()
	}

	d.incarnation = 0
	d.identities++
}

// restore replaces the content of the disk, as copying an older state directory does.
func (d *disk) restore(from *image) { d.image = *from.clone() }

// load simulates opening the directory, which raises the incarnation.
func (d *disk) load() cell.Config {
	if d.renewed {
		d.identify()
	}
	if !d.keepsIncarnation {
		d.incarnation++
	}

	renewed, predecessor := d.renewed, d.predecessor
	d.renewed, d.predecessor = false, nil
	return cell.Config{
		Joining: bytes.Clone(d.joining), Lost: d.lost, Renewed: renewed, Identity: d.identity, Predecessor: predecessor,
		Self: d.self, Incarnation: d.incarnation, SecretHash: d.secretHash, Cluster: d.cluster,
		Peers: slices.Clone(d.peers), Snapshot: bytes.Clone(d.snapshot), Writes: d.records(),
	}
}

func (d *disk) crash() {
	d.run++
	d.idle = 0
}

var errFull = errors.Join(errors.New("write"), syscall.ENOSPC)

// later simulates a sync: after the disk latency it runs apply and notifies the cell, unless the process has died.
func (d *disk) later(ticket uint64, apply func()) {
	d.sync(apply, func(now clock.Instant, err error) { d.node.cell.Stored(now, ticket, err) })
}

func (d *disk) sync(apply func(), done func(clock.Instant, error)) {
	run := d.run
	delay := d.latency/2 + time.Duration(d.world.random.Int64N(int64(d.latency)))
	d.idle = max(d.idle, d.world.now) + delay

	d.world.After(d.idle-d.world.now, func() {
		if d.run != run {
			return
		}

		var err error
		if d.full {
			err = errFull
		} else {
			apply()
		}

		d.node.input(func(now clock.Instant) { done(now, err) })
	})
}

// AppendWrite implements cell.Storage.
func (d *disk) AppendWrite(ticket uint64, record []byte) {
	d.world.hash.add(d.world.now, record)
	copied := bytes.Clone(record)
	d.appended++
	number := d.appended
	d.world.written(d.node, copied)
	if d.forgetsWrites {
		d.later(ticket, func() { d.world.syncedWrite(d.node, copied) })
		return
	}

	d.later(ticket, func() {
		d.writes = append(d.writes, logged{number, copied})
		d.world.syncedWrite(d.node, copied)
	})
}

// SaveSnapshot implements cell.Storage.
func (d *disk) SaveSnapshot(ticket uint64, data []byte) {
	copied := bytes.Clone(data)
	d.world.hash.add(d.world.now, data)
	d.snapshots++
	covers := d.appended
	d.later(ticket, func() {
		d.snapshot = copied
		d.writes = slices.DeleteFunc(d.writes, func(entry logged) bool { return entry.number <= covers })
	})
}

// StoreSnapshots returns how often the node has saved its whole store.
func (n *Node) StoreSnapshots() int { return n.disk.snapshots }

// SavePeers implements cell.Storage.
func (d *disk) SavePeers(ticket uint64, peers []wire.Contact) {
	copied := slices.Clone(peers)
	d.later(ticket, func() { d.peers = copied })
}

// SaveCluster implements cell.Storage. As on a real disk, the old cluster's data remains until the next snapshot.
func (d *disk) SaveCluster(ticket uint64, cluster cell.Cluster) {
	d.later(ticket, func() { d.cluster = cluster })
}

// SaveIncarnation implements cell.Storage.
func (d *disk) SaveIncarnation(ticket uint64, incarnation uint32) {
	d.later(ticket, func() { d.incarnation = incarnation })
}

// SaveJoining implements cell.Storage.
func (d *disk) SaveJoining(ticket uint64, data []byte) {
	copied := bytes.Clone(data)
	d.later(ticket, func() { d.joining = copied })
}

// SaveRecovered implements cell.Storage.
func (d *disk) SaveRecovered(ticket uint64) {
	d.later(ticket, func() { d.lost = "" })
}

// lose simulates detected corruption of the snapshot and log.
func (d *disk) lose() { d.snapshot, d.writes, d.lost = nil, nil, "writes.log damaged" }

// DiscardIdentity implements cell.Storage.
func (d *disk) DiscardIdentity(ticket uint64) {
	d.later(ticket, d.identify)
}
