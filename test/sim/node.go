package sim

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/daemon/assembly"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads"
	"colloid.net/meshd/workloads/blobs"
)

// Node is one simulated machine.
type Node struct {
	world   *World
	Index   int
	Address netip.AddrPort // local interface address
	Private netip.AddrPort // address of a second interface, on a network without routers; usually invalid
	NAT     NATKind
	router  *router // nil: none
	// WallError is added to the time of day. It does not affect the monotonic clock.
	WallError time.Duration

	assembly *assembly.Assembly // valid while cell is not nil
	bpfd     bpfd

	cell    *cell.Cell
	disk    *disk
	gateway gateway
	copier  *copier
	host    *host
	volumed *volumed
	blockd  *blockd
	offset  time.Duration // clock offset
	paused  bool
	starved bool          // a fault lets the process run in short slices only
	queue   []func()      // inputs that came while paused
	tick    uint64        // number of the newest tick event
	armed   time.Duration // time of the scheduled tick, or 0
	due     clock.Instant // the cell's deadline after its last input
	ticks   int           // consecutive ticks at tickAt
	tickAt  clock.Instant
	wasIdle bool // the orchestrator had no queued work before the latest tick
	run     int  // counts meshd starts on this machine
	// rebooted is set from a loss of power until meshd starts.
	rebooted bool

	// Time of the last fault affecting the machine, its process or its links.
	disturbed   time.Duration
	outside     bool          // it left the cluster, or forgot it, and has not joined again
	jumped      time.Duration // when its clock last jumped
	booted      time.Duration
	backup      *image // an older copy of its disk
	backupAt    time.Duration
	wasRestored bool
	reserved    bool // down or paused by a fault, so other faults skip it
	joining     bool
	keysMax     uint32        // key limit; 0 uses Options.KeysMax
	machine     Machine       // capacity and policy
	arch        string        // CPU architecture; "" for the native one
	versions    wire.Versions // supported protocol versions
	emptied     bool          // an operator has drained it at some time
	forced      bool          // it was told to leave by force

	hasFullDisk, hasSlowDisk bool // see SetDiskFull and SetDiskSlow

	directories  map[string]string // see blockpb.Directories
	lacksWitness bool              // see CutWitness

	reservations map[slotName]time.Duration // when its cell last reserved each replica
}

// Cell returns the running cell, nil while meshd is down.
func (n *Node) Cell() *cell.Cell { return n.cell }

// Orchestrator returns the workload controller of the running cell.
func (n *Node) Orchestrator() *workloads.Orchestrator { return n.assembly.Orchestrator }

// Up reports whether meshd runs.
func (n *Node) Up() bool { return n.cell != nil }

// Boot starts meshd from the disk's state.
func (n *Node) Boot() {
	if n.cell != nil {
		return
	}

	w := n.world
	if n.disk.full {
		w.Tracef("n%d cannot boot: its disk is full", n.Index)
		return
	}

	n.run++
	n.booted = w.now
	w.disturb(n)
	config := n.disk.load()

	config.Addresses = []schema.Candidate{{Address: n.Address}}
	if n.Private.IsValid() {
		config.Addresses = append(config.Addresses, schema.Candidate{Address: n.Private})
	}

	config.Hostname = fmt.Sprintf("n%d", n.Index)
	config.Software = "sim"
	config.Arch = n.arch
	config.Labels = n.machine.Labels
	config.Random = rand.New(rand.NewPCG(w.random.Uint64(), w.random.Uint64()))

	config.Entropy = func(p []byte) {
		for len(p) > 0 {
			var word [8]byte
			binary.LittleEndian.PutUint64(word[:], w.random.Uint64())
			p = p[copy(p, word[:]):]
		}
	}

	config.Network = (*port)(n)
	config.Storage = n.disk
	config.Logger = (*nodeLogger)(n)
	config.Timing = w.options.Timing
	n.install(&config)

	config.KeysMax = w.options.KeysMax
	if n.keysMax != 0 {
		config.KeysMax = n.keysMax
	}

	config.Authority.TrustStore = loadTrust(n)
	config.JoinToken = &seal.Key{1}
	config.Wall = func() time.Time { return time.Unix(1e9, 0).Add(w.now + n.WallError) }
	if w.options.Configure != nil {
		w.options.Configure(n, &config)
	}

	n.assembly = assembly.New(assembly.Config{
		VIPs:         n.gateway.start(n),
		Volumes:      n.volumed.config(),
		SyncVolumes:  n.blockd.config(),
		Bodies:       blobs.Config{Disk: bodyDisk{n.disk}, Loaded: n.disk.bodies},
		Images:       n.copier.config(),
		Cell:         config,
		Network:      n.bpfd.start(n),
		Orchestrator: workloads.Config{Runner: n.host, Rebooted: n.rebooted, RunnerExpected: n.host.away, Trace: n.stepped},
	})

	n.rebooted = false
	n.cell = n.assembly.Cell
	w.Tracef("n%d %s boots, incarnation %d", n.Index, config.Self, config.Incarnation)
	n.input(func(now clock.Instant) { n.cell.Start(now) })
	n.host.connect()
	n.volumed.connect()
	n.blockd.down = false
}

// Kill kills meshd. Synced data and running instances survive.
func (n *Node) Kill() {
	if n.cell == nil {
		return
	}

	n.world.Tracef("n%d killed", n.Index)
	saveTrust(n)
	n.cell = nil
	n.armed = 0
	n.tick++
	n.run++
	n.world.disturb(n)
	n.paused, n.queue, n.joining = false, nil, false
	n.disk.crash()
}

// PowerOff kills meshd and everything that runs on the machine.
func (n *Node) PowerOff() {
	n.Kill()
	n.rebooted = true
	n.host.crash()
	n.volumed.crash()
	n.blockd.powerOff()
}

// Wipe erases the disk of a machine that is down.
func (n *Node) Wipe() {
	n.disk.wipe()
	clear(n.copier.images)
	n.volumed.groups = nil
	n.blockd.replicas = nil
}

// Pause stops the process without killing it, as SIGSTOP does; the clock goes on.
func (n *Node) Pause() {
	n.paused = true
	n.world.disturb(n)
}

// Resume resumes a paused process and delivers its queued inputs.
func (n *Node) Resume() {
	if !n.paused {
		return
	}

	n.world.disturb(n)
	n.paused = false
	queue := n.queue
	n.queue = nil

	for _, f := range queue {
		f()
	}

	n.rearm()
}

// JumpClock moves the node's clock forward, as a suspended laptop's does.
func (n *Node) JumpClock(d time.Duration) {
	n.world.disturb(n)
	n.offset += d
	n.jumped = n.world.now
	n.armed = 0 // the armed tick would come too late
	n.rearm()
}

// inputsPausedMax limits the inputs queued for a suspended process.
const inputsPausedMax = 1000

// Input runs f as an input to the cell, for inputs that the simulator does not model.
func (n *Node) Input(f func(now clock.Instant)) { n.input(f) }

// input delivers an input, schedules the next tick and runs the checkers.
func (n *Node) input(f func(now clock.Instant)) {
	if n.cell == nil {
		return
	}

	if n.paused {
		if len(n.queue) < inputsPausedMax {
			n.queue = append(n.queue, func() { n.input(f) })
		}
		return
	}

	f(n.instant())
	n.after()
}

func (n *Node) after() {
	if n.cell != nil {
		n.rearm()
	}
	n.world.touched(n)
}

// rearm schedules a tick at the cell's deadline, unless an earlier one is already scheduled.
func (n *Node) rearm() {
	if n.cell == nil || n.paused {
		return
	}
	n.due = n.cell.Deadline()
	n.arm()
}

// arm schedules a tick at the cached deadline.
func (n *Node) arm() {
	if n.due == clock.Never {
		return
	}

	at := max(time.Duration(n.due)-n.offset, n.world.now)
	if n.armed != 0 && n.armed <= at {
		return
	}

	n.tick++
	n.armed = at
	n.world.events.push(at, event{node: n, number: n.tick})
}

// ticked handles a tick event.
func (n *Node) ticked(number uint64) {
	if n.tick != number {
		return
	}

	n.armed = 0
	if n.cell == nil || n.paused {
		return
	}

	now := n.instant()
	if n.due > now { // the deadline has moved since the tick was scheduled
		n.arm()
		return
	}
	if n.tickAt != now {
		n.tickAt, n.ticks = now, 0
	}
	n.ticks++
	if n.ticks > ticksAtOnceMax {
		n.world.fail("BUSY-LOOP", "n%d keeps asking for a tick at once", n.Index)
	}

	n.wasIdle = n.Orchestrator().Idle()
	n.cell.Tick(now)
	n.after()
}

// ticksAtOnceMax is far more ticks than any backlog needs. Virtual time stands still while a cell asks for them.
const ticksAtOnceMax = 5_000

// port is the node's socket.
type port Node

// Send implements transport.Network.
func (p *port) Send(to netip.AddrPort, datagram []byte) {
	p.world.network.send((*Node)(p), p.Address, to, datagram)
}

// SendAlternate implements transport.Alternate.
func (p *port) SendAlternate(to netip.AddrPort, datagram []byte) {
	source := netip.AddrPortFrom(p.Address.Addr(), 40000+uint16(p.world.random.IntN(20000)))
	p.world.network.send((*Node)(p), source, to, datagram)
}

type nodeLogger Node

// Log implements cell.Logger.
func (l *nodeLogger) Log(level cell.Level, text string, fields ...any) {
	if l.world.options.Trace == nil && l.world.options.Debug == nil {
		return
	}

	for i := 0; i+1 < len(fields); i += 2 {
		text += fmt.Sprintf(" %v=%v", fields[i], fields[i+1])
	}

	if level != cell.LevelDebug {
		l.world.Tracef("n%d %s", l.Index, text)
	} else if l.world.options.Debug != nil {
		l.world.options.Debug((*Node)(l), fmt.Sprintf("%12.6f n%d %s", l.world.now.Seconds(), l.Index, text))
	}
}

// Command sends a request to the node's local socket.
func (n *Node) Command(request cell.Request, reply func(cell.Response)) {
	n.world.rebalanced = n.world.rebalanced || request.Code == api.CodeRebalance
	if request.Code == api.CodeRebalance {
		n.world.noteChange()
	}

	n.input(func(now clock.Instant) { n.cell.Command(now, request, reply) })
}

// Connect joins the node to the cluster of another.
func (n *Node) Connect(seed *Node) { n.connect(seed, false, nil) }

func (n *Node) connect(seed *Node, merge bool, done func(cell.Response)) {
	request := cell.Request{Code: api.CodeConnect, Addresses: []netip.AddrPort{seed.Address}, Merge: merge}
	n.Command(request, func(r cell.Response) {
		if r.Status != api.OK {
			n.world.Tracef("n%d connect: %s", n.Index, r.Text)
		}
		if done != nil {
			done(r)
		}
	})
}

// Set writes a key; done gets the outcome.
func (n *Node) Set(key string, value []byte, expect uint64, done func(cell.Response)) {
	write := api.WriteRequest{Expect: expect, Key: key, Value: value}
	n.terminal().write(api.CodeSet, write, func(r cell.Response) {
		n.world.Tracef("n%d set %s: %d %s", n.Index, key, r.Status, r.Text)
		if done != nil {
			done(r)
		}
	})
}

// Delete deletes a key unconditionally.
func (n *Node) Delete(key string) {
	write := api.WriteRequest{Expect: api.ExpectAny, Key: key}
	n.terminal().write(api.CodeDelete, write, func(r cell.Response) {
		n.world.Tracef("n%d delete %s: %d %s", n.Index, key, r.Status, r.Text)
	})
}

// Resolve supersedes all values of a key that the node holds now.
func (n *Node) Resolve(key string, value []byte) {
	register, found := n.desired().Get([]byte(key))
	if !found {
		return
	}
	write := api.WriteRequest{Expect: register.DotDigest(), Key: key, Value: value}
	n.terminal().write(api.CodeResolve, write, func(r cell.Response) {
		n.world.Tracef("n%d resolve %s: %d %s", n.Index, key, r.Status, r.Text)
	})
}

// alarms counts the node's alarms by severity.
func (n *Node) alarms() map[string]int {
	counts := make(map[string]int)
	n.Command(cell.Request{Code: api.CodeStatus}, func(r cell.Response) {
		var status api.Status
		if json.Unmarshal(r.Payload, &status) == nil {
			for _, alarm := range status.Alarms {
				counts[string(alarm.Severity)]++
			}
		}
	})

	return counts
}

// ID returns the id of the machine's cell.
func (n *Node) ID() wire.CellID { return n.disk.self }
