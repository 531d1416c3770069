package blobs

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/controller/controllertest"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
)

var (
	// secret needs several datagrams.
	secret      = bytes.Repeat([]byte("hunter2 "), 1000)
	errDiskFull = errors.New("the disk is full")
)

// testCell is a cell with a store, a disk and streams to the other cells of its cluster.
type testCell struct {
	*controllertest.Host
	store     *Store
	mux       *stream.Mux
	inbox     []*stream.Datagram
	disk      map[ID][]byte
	diskError error
	unplugged bool
	arrivals  int
}

func (c *testCell) Streams() *stream.Mux { return c.mux }
func (c *testCell) Remove(id ID)         { delete(c.disk, id) }

func (c *testCell) Save(id ID, sealed []byte, done func(error)) {
	if c.diskError == nil {
		c.disk[id] = bytes.Clone(sealed)
	}
	done(c.diskError)
}

// start starts the store with the content of the disk.
func (c *testCell) start() {
	c.store = New(c, Config{Disk: c, Loaded: c.disk})
	c.store.Arrived = func() { c.arrivals++ }
	c.Register(c.store.Registration())
}

// testCluster holds the cell with ID n at index n-1.
type testCluster []*testCell

func newCluster(ids ...wire.CellID) testCluster {
	cluster := make(testCluster, len(ids))
	for i, id := range ids {
		c := &testCell{Host: controllertest.New(id, ids...), disk: map[ID][]byte{}}
		random := rand.NewChaCha8([32]byte{byte(id)})
		c.mux = stream.New(stream.Options{
			Self: id, Random: rand.New(random), Entropy: func(p []byte) { random.Read(p) },
			Secret:   func(wire.CellID) ([32]byte, bool) { return [32]byte{1}, true },
			Route:    func(target wire.CellID, _ int) wire.CellID { return target },
			Home:     func(_, _ wire.CellID) bool { return false },
			Member:   func(wire.CellID) bool { return true },
			Incoming: func(s *stream.Stream) { c.store.Serve(s) },
			Send: func(to wire.CellID, kind wire.Type, nonce uint32, payload []byte) {
				if peer := cluster[to-1]; !peer.unplugged {
					header := wire.Header{Type: kind, Sender: id, Nonce: nonce}
					peer.inbox = append(peer.inbox, &stream.Datagram{Header: header, Payload: bytes.Clone(payload), Hop: id, Validated: true})
				}
			},
		})

		c.mux.Tick(c.Now())
		c.start()
		cluster[i] = c
	}

	return cluster
}

func (cluster testCluster) run(d time.Duration) {
	const step = 10 * time.Millisecond
	for range d / step {
		for _, c := range cluster {
			c.Run(step)
			inbox := c.inbox
			c.inbox = nil
			for _, datagram := range inbox {
				c.mux.Receive(c.Now(), datagram)
			}
			c.mux.Tick(c.Now())
		}
	}
}

// keep stores plain on this cell only.
func (c *testCell) keep(plain []byte) ID {
	digest, sealed := c.Seal("db", plain)
	id := ID{"db", digest}
	c.store.Keep(id, sealed, func(error) {})
	return id
}

// refer stores a spec that names a body.
func (c *testCell) refer(t *testing.T, id ID) {
	t.Helper()
	spec, err := workload.Encode(&workload.Spec{Runtime: workload.RuntimeOCI, Image: "docker.io/library/db:1", Replicas: 1,
		EnvironmentDigest: id.Digest})
	if err != nil {
		t.Fatal(err)
	}
	c.Publish("spread.db", spec)
	c.Run(0)
}

// Apply warns that a secret has only one copy, so the result of Put must describe the disks.
func TestPutReportsWhetherAPeerHasADurableCopy(t *testing.T) {
	for name, test := range map[string]struct {
		fault    func(local, peer *testCell)
		soleCopy bool
		err      error
	}{
		"healthy peer":    {fault: func(_, _ *testCell) {}},
		"silent peer":     {fault: func(_, peer *testCell) { peer.unplugged = true }, soleCopy: true},
		"dead peer":       {fault: func(local, _ *testCell) { local.Cells[2].InService = false }, soleCopy: true},
		"peer's disk":     {fault: func(_, peer *testCell) { peer.diskError = errDiskFull }, soleCopy: true},
		"full local disk": {fault: func(local, _ *testCell) { local.diskError = errDiskFull }, err: errDiskFull},
	} {
		t.Run(name, func(t *testing.T) {
			cluster := newCluster(1, 2)
			local, peer := cluster[0], cluster[1]
			test.fault(local, peer)
			digest, sealed := local.Seal("db", secret)
			id, calls := ID{"db", digest}, 0

			local.store.Put(id, sealed, func(soleCopy bool, err error) {
				calls++
				if soleCopy != test.soleCopy || err != test.err {
					t.Errorf("Put reported %v, %v; want %v, %v", soleCopy, err, test.soleCopy, test.err)
				}
				if err == nil && !soleCopy && peer.disk[id] == nil {
					t.Error("Put reported a copy that is not on the peer's disk")
				}
			})

			cluster.run(pushTimeout + time.Second)
			if calls != 1 {
				t.Errorf("Put reported %d times, want once", calls)
			}
		})
	}
}

func TestFetchSkipsPeersWithoutTheRightBody(t *testing.T) {
	cluster := newCluster(1, 2, 3, 4)
	local, liar, holder := cluster[0], cluster[1], cluster[3]
	id := holder.keep(secret)
	liar.store.host = forgingHost{liar}
	liar.store.entries[id] = &entry{verified: true}

	local.refer(t, id)
	cluster.run(2 * time.Second)
	if plain, err := local.store.Open(id); err != nil || !bytes.Equal(plain, secret) {
		t.Fatalf("Open returned %.20q, %v; want the secret", plain, err)
	}
	if local.arrivals != 1 {
		t.Errorf("%d arrivals were reported, want 1", local.arrivals)
	}
	if onDisk := local.disk[id]; onDisk == nil || bytes.Contains(onDisk, []byte("hunter2")) {
		t.Errorf("the disk has %.20q, want the encrypted secret", onDisk)
	}
}

// forgingHost makes a store answer every fetch with another body.
type forgingHost struct{ *testCell }

func (forgingHost) Open(string, [32]byte, []byte) ([]byte, error) { return []byte("forged"), nil }

func TestCorruptBodyRaisesAnAlarmUntilItIsFetchedAgain(t *testing.T) {
	cluster := newCluster(1, 2)
	local, peer := cluster[0], cluster[1]
	id := local.keep(secret)
	local.disk[id][100] ^= 1
	local.start()
	local.refer(t, id)
	if _, err := local.store.Open(id); err != ErrMissing {
		t.Fatalf("Open of a corrupt body returned %v, want ErrMissing", err)
	}

	cluster.run(alarmAfter + time.Second)
	if alarms := local.Alarms(); !strings.HasPrefix(alarms, "critical: spread.db: ") {
		t.Errorf("alarms: %q, want one that names the workload", alarms)
	}

	peer.keep(secret)
	cluster.run(retryMax + time.Second)
	if _, err := local.Open("db", id.Digest, local.disk[id]); err != nil || local.Alarms() != "" {
		t.Errorf("the disk's copy: %v; alarms: %q", err, local.Alarms())
	}
}

func TestSweepRemovesOnlyBodiesThatNothingCanNeed(t *testing.T) {
	c := newCluster(1)[0]
	used, unused := c.keep(secret), c.keep([]byte("old"))
	c.refer(t, used)

	sweepAfter := func(d time.Duration, situation string, wantUnused bool) {
		t.Helper()
		c.Instant = c.Instant.Add(d)
		c.store.Sweep()
		if c.disk[used] == nil || (c.disk[unused] != nil) != wantUnused {
			t.Fatalf("%s: the disk has the used body: %v, and the unused one: %v", situation, c.disk[used] != nil, c.disk[unused] != nil)
		}
	}

	sweepAfter(grace/2, "before its spec can have arrived", true)
	c.Local.Authoritative = false
	sweepAfter(2*grace, "while the store is incomplete", true)
	c.Local.Authoritative = true
	sweepAfter(2*grace, "after the grace period", false)
}

func TestSweepRetriesAFailedWrite(t *testing.T) {
	c := newCluster(1)[0]
	c.diskError = errDiskFull
	id := c.keep(secret)
	c.refer(t, id)
	c.diskError = nil
	c.store.Sweep()
	if c.disk[id] == nil {
		t.Error("the body is still only in memory")
	}
}
