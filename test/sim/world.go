// Package sim runs whole clusters in one goroutine on virtual time. It drives the real cell code with simulated
// networks, disks, clocks and hosts. A seed determines the entire run, so every failure is reproducible.
//
// A [World] executes events in time order. A [Node] is a machine with a cell, a disk and a model of runnerd. [Checker]
// values verify invariants as the world runs.
package sim

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Options configures a World.
type Options struct {
	// Ed25519 selects real signatures instead of checksums.
	Ed25519 bool

	// Pools makes every node a gateway for these prefixes.
	Pools []string

	Seed    uint64
	Cells   int
	Network NetworkOptions
	NAT     []NATKind // per machine; the default is Public
	// Distances has each machine's delay to the middle of the network, one way. The default is 0.
	Distances []time.Duration
	// Version6 gives machines IPv6 addresses. Use it with kinds that do not translate.
	Version6 bool
	// Tracking makes a shared NAT allocate ports as Linux does.
	Tracking bool
	// Synchronous gives each machine a blockd, and makes the volumes of the Write fault synchronous.
	Synchronous bool
	// Witness gives the machines a witness from the start; see World.SetWitness.
	Witness bool
	Timing  cell.Timing
	// Trace, if set, receives one line per notable event, for failure reports.
	Trace func(line string)
	// Debug, if set, receives the cells' debug logs.
	Debug func(n *Node, line string)
	// KeysMax of every cell, 0 = the default.
	KeysMax uint32
	// NetworkRange, if set, runs the cluster network in this IPv4 range.
	NetworkRange string
	// Configure, if set, adjusts a cell's configuration at each boot. By default all cells share a join token.
	Configure func(*Node, *cell.Config)
	// Releases makes the Write fault push its image or module, and record a release.
	Releases bool
}

// World is a simulated cluster with its network and clock.
type World struct {
	options Options
	random  *rand.Rand
	now     time.Duration // virtual time since the beginning
	events  events
	nodes   []*Node
	byAddr  map[netip.AddrPort]*Node
	routers map[netip.Addr]*router // by global address
	network network
	volumes volumeHistory
	signing signing
	witness witness
	Steps   uint64
	hash    runHash
	Failure error  // first violation; Run stops there
	cluster uint64 // ID of the main cluster

	releasedImages map[string][32]byte // by the ID of the release

	changes    int              // faults, their ends and operator commands so far
	changedAt  time.Duration    // the last of them
	lostCells  bool             // a machine has lost its state, or has left
	forgot     bool             // an operator has run forget
	rebalanced bool             // an operator has run rebalance
	faultsEnd  time.Duration    // end of the last fault other than an operator command
	drained    map[int]struct{} // machines that an operator has drained
	faultFree  bool             // the fault phase is over
	flaky      bool             // prefetches fail occasionally

	examinations map[string]int            // by rule, see examined
	started      map[string][]*instance    // every instance of the run, by key
	specs        map[string]*workload.Spec // by encoding, see sharedSpec

	checks     []*Checker
	losesNow   *Node
	lost       []func(n *Node, since time.Duration)
	synced     []func(n *Node, record *wire.Record)
	stepChecks []*Checker
	sendChecks []*Checker

	// isEnding is set during the final shutdown, to which the rules of the Checkers do not apply.
	isEnding bool
}

// New creates a world of machines that are switched off; see Node.Boot and Form.
func New(options Options) *World {
	w := &World{
		options: options,
		random:  rand.New(rand.NewPCG(options.Seed, 0x636f6c6c6f6964)),
		byAddr:  make(map[netip.AddrPort]*Node),
		routers: make(map[netip.Addr]*router),
		drained: make(map[int]struct{}),

		examinations:   make(map[string]int),
		specs:          make(map[string]*workload.Spec),
		started:        make(map[string][]*instance),
		releasedImages: make(map[string][32]byte),
	}

	w.network.init(w, options.Network)
	for range options.Cells {
		w.AddNode()
	}

	return w
}

// AddNode adds one machine, switched off.
func (w *World) AddNode() *Node {
	index := len(w.nodes)
	address := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, byte(index >> 16), byte(index >> 8), byte(index)}), wire.Port)
	n := &Node{world: w, Index: index, Address: address, offset: time.Duration(1 + w.random.Int64N(int64(time.Hour))), versions: wire.Supported}
	n.reservations = map[slotName]time.Duration{}
	n.disk = newDisk(w, n)
	n.host = newHost(n)
	n.copier = &copier{node: n, images: map[[32]byte]bool{}}
	n.volumed = newVolumed(n)
	n.blockd = newBlockd(n)

	w.nodes = append(w.nodes, n)
	if len(w.options.NAT) == 0 { // one private network
		w.byAddr[address] = n
		return n
	}
	if index < len(w.options.NAT) {
		n.NAT = w.options.NAT[index]
	}

	w.place(n)
	return n
}

// Node returns the machine with an index.
func (w *World) Node(i int) *Node { return w.nodes[i] }

// Nodes returns all machines.
func (w *World) Nodes() []*Node { return w.nodes }

// Now returns the virtual time since the beginning.
func (w *World) Now() time.Duration { return w.now }

// Random returns the world's random source.
func (w *World) Random() *rand.Rand { return w.random }

// After schedules f.
func (w *World) After(d time.Duration, f func()) { w.events.push(w.now+d, event{run: f}) }

// Tracef writes a line to the trace.
func (w *World) Tracef(format string, arguments ...any) {
	if w.options.Trace != nil {
		w.options.Trace(fmt.Sprintf("%12.6f ", w.now.Seconds()) + fmt.Sprintf(format, arguments...))
	}
}

// Run advances virtual time by d, stopping early if a checker fails.
func (w *World) Run(d time.Duration) error {
	until := w.now + d
	for w.events.len() > 0 && w.events.next() <= until && w.Failure == nil {
		w.step()
	}
	if w.Failure == nil {
		w.now = until
	}
	return w.Failure
}

// Until runs until done returns true or limit has elapsed, and reports whether and when done succeeded.
func (w *World) Until(limit time.Duration, done func() bool) (time.Duration, bool) {
	begin := w.now
	for !done() {
		if w.now-begin >= limit || w.Failure != nil || w.events.len() == 0 {
			return w.now - begin, false
		}
		w.step()
	}
	return w.now - begin, true
}

func (w *World) step() {
	at, e := w.events.pop()
	w.now = at
	w.Steps++
	switch {
	case e.run != nil:
		e.run()
	case e.datagram != nil:
		w.network.deliver(e)
	default:
		e.node.ticked(e.number)
	}
}

// Form boots every machine and joins them all to the first.
func (w *World) Form(limit time.Duration) error {
	for _, n := range w.nodes {
		n.Boot()
	}

	if err := w.Run(10 * time.Millisecond); err != nil {
		return err
	}

	for _, n := range w.nodes[1:] {
		w.join(n, w.nodes[0])
	}

	took, ok := w.Until(limit, w.Formed)
	if !ok {
		return fmt.Errorf("seed %d: cluster of %d not formed after %v: %v", w.options.Seed, len(w.nodes), took, w.Failure)
	}

	w.cluster = w.nodes[0].cell.ClusterID()
	w.Tracef("cluster formed in %v", took)
	return nil
}

// join connects a node, retrying because seeds limit concurrent joins.
func (w *World) join(n, seed *Node) {
	n.connect(seed, false, func(r cell.Response) {
		if r.Status != api.OK {
			w.After(time.Second, func() { w.join(n, seed) })
		}
	})
}

// Formed reports whether all running cells are active and see each other alive.
func (w *World) Formed() bool {
	up := 0
	for _, n := range w.nodes {
		if n.cell == nil {
			continue
		}
		awaitsJoin := !n.cell.Joined() && len(w.nodes) > 1
		if n.cell.Phase() != cell.Active || awaitsJoin {
			return false
		}
		up++
	}

	for _, n := range w.nodes {
		if n.cell != nil && n.cell.AliveCount() < up {
			return false
		}
	}

	return true
}

// instant translates virtual time to a node's clock.
func (n *Node) instant() clock.Instant { return clock.Instant(n.world.now + n.offset) }
