package sim

import (
	"bytes"
	"encoding/binary"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/volumes/synchronous"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
)

// The device of a synchronous volume holds one counter. The log is small, so that an absent replica soon needs a copy.
const (
	deviceSize  = 4096
	deviceLog   = 512 << 10
	diskLatency = 2 * time.Millisecond
	// writeInterval is the pause between an instance's writes, which are most of the cost of a run.
	writeInterval = 3 * time.Second
)

// memoryFile implements store.File. It loses nothing in a power cut; package replica simulates that by itself.
type memoryFile struct{ content []byte }

func (f *memoryFile) Read(p []byte, offset int64) error {
	clear(p)
	copy(p, f.content[min(int(offset), len(f.content)):])
	return nil
}

func (f *memoryFile) Write(p []byte, offset int64) error {
	f.content = append(f.content, make([]byte, max(0, int(offset)+len(p)-len(f.content)))...)
	copy(f.content[offset:], p)
	return nil
}

func (f *memoryFile) Zero(offset, length int64) error { return f.Write(make([]byte, length), offset) }
func (f *memoryFile) Sync() error                     { return nil }

// blockd runs the real replicas of one machine's synchronous volumes, and models their mounts. Every instance on a
// mount increments the volume's counter for as long as it has a lease.
type blockd struct {
	node     *Node
	replicas []*blockReplica
	down     bool
	run      int           // run number of the connected meshd, or 0
	heard    time.Duration // when meshd last ran

	encoded [2][]byte // buffers of isEqual

	isStopping bool // the machine is shutting down, and its instances have exited
	isRelaying bool // meshd says that another machine needs this one as a relay
}

type blockReplica struct {
	group    string
	history  *groupHistory
	files    store.Files
	identity store.Identity
	process  *replica.Replica // nil while blockd is down
	want     *blockpb.Desired
	peers    []*blockpb.Peer
	sent     *blockpb.Status
	mount    *blockMount

	successor uint64 // takes over once a shutdown has ended the mount
}

type blockMount struct {
	device  *replica.Device
	users   []*instance
	written uint64 // the counter that is being flushed, or 0
	ticket  uint64
	next    time.Duration // of the next write, or of the one in progress

	isDelayed bool // the write in progress, or else the last one, has taken as long as on a slow disk
}

func newBlockd(n *Node) *blockd {
	b := &blockd{node: n}
	if n.world.options.Synchronous {
		// Machines that ticked at the same instants could split the vote in every election.
		n.world.After(time.Duration(n.world.random.Int64N(int64(replica.TickInterval))), b.step)
	}
	return b
}

func (b *blockd) config() synchronous.Config {
	return synchronous.Config{Desire: b.desire, SetRelaying: b.setRelaying, Random: b.node.world.random.Uint64, Overdue: b.overdue}
}

// overdue fails the run, because a volume has missed an event. An orchestrator with queued work had yet to send that event.
func (b *blockd) overdue(volume, before, after string) {
	if n := b.node; n.wasIdle {
		n.world.fail("SETTLED", "only the periodic review on n%d has changed the decision about %s\nfrom %s\nto %s", n.Index, volume, before, after)
	}
}

func (b *blockd) powerOff() {
	b.down = true
	b.run = 0
	b.isStopping = false
	for _, r := range b.replicas {
		r.process = nil
		r.want = nil
		r.successor = 0
		r.mount = nil
	}
}

func (b *blockd) tell(f func(*synchronous.Driver)) {
	if n := b.node; b.run == n.run {
		n.input(func(now clock.Instant) { n.cell.Do(now, func() { f(n.assembly.SyncVolumes) }) })
	}
}

func (b *blockd) setRelaying(isRelaying bool) bool {
	if b.run != b.node.run {
		return false
	}

	b.isRelaying = isRelaying
	return true
}

func (b *blockd) desire(d *blockpb.Desired) bool {
	if b.run != b.node.run {
		return false
	}

	switch r := b.find(d.Group); {
	case r != nil:
		r.want = d
	case d.Action == blockpb.Action_ACTION_CREATE || d.Action == blockpb.Action_ACTION_JOIN:
		b.replicas = append(b.replicas, b.create(d))
	}

	return true
}

func (b *blockd) find(group string) *blockReplica {
	if i := slices.IndexFunc(b.replicas, func(r *blockReplica) bool { return r.group == group }); i >= 0 {
		return b.replicas[i]
	}
	return nil
}

func (b *blockd) create(d *blockpb.Desired) *blockReplica {
	w := b.node.world
	r := &blockReplica{group: d.Group, want: d, history: w.volumes.of(d.Group, d.Volume, b.node.cell.ClusterID())}
	r.files = store.Files{Log: &memoryFile{}, Image: &memoryFile{}, Checksums: &memoryFile{}, Extents: &memoryFile{}, Checkpoint: &memoryFile{}}
	r.identity = store.Identity{Volume: d.Volume, Generation: d.Generation, Replica: w.random.Uint64()>>2 + 1,
		LogSize: deviceLog, ExtentSize: deviceSize}
	var state store.State
	if d.Action == blockpb.Action_ACTION_CREATE {
		state = store.State{Index: 1, Term: 1, Members: []store.Member{{Replica: r.identity.Replica, Cell: d.Cell, Voter: true}}}
	}
	if err := store.Create(r.files, r.identity, state); err != nil {
		w.fail("VOLUME", "n%d cannot create %s: %w", b.node.Index, d.Group, err)
	}

	return r
}

func (b *blockd) open(r *blockReplica) {
	w := b.node.world
	var process *replica.Replica
	background := func(run func() error, done func(error)) {
		latency := diskLatency
		if b.node.hasSlowDisk {
			latency = slowSync
		}
		w.After(latency, func() {
			if r.process == process {
				done(run())
			}
		})
	}

	send := func(m *replica.Message) bool { return b.send(r, m) }
	witness := witnessLink{world: w, node: b.node, isAlive: func() bool { return r.process == process }}
	process, err := replica.Open(replica.Config{Files: r.files, Now: w.Now, Send: send, Background: background, Witnesses: witness})
	if err != nil {
		w.fail("VOLUME", "n%d cannot open %s: %w", b.node.Index, r.group, err)
		return
	}

	r.process = process
}

func (r *blockReplica) hasPeer(id uint64) bool {
	return slices.ContainsFunc(r.peers, func(p *blockpb.Peer) bool { return p.Replica == id })
}

// send models TCP, which hides lost packets but needs both directions.
func (b *blockd) send(from *blockReplica, m *replica.Message) bool {
	w := b.node.world
	raw, err := m.Append(nil)
	if err != nil || !from.hasPeer(m.To) {
		return false
	}

	for _, n := range w.nodes {
		for _, to := range n.blockd.replicas {
			if to.identity.Replica != m.To || !w.Connected(b.node, n) {
				continue
			}

			delay := w.network.options.DelayMin + w.network.distance(b.node.Index) + w.network.distance(n.Index)
			w.After(delay, func() {
				if received, err := replica.DecodeMessage(raw); err == nil && to.process != nil && to.hasPeer(m.From) {
					received.From = m.From
					received.To = m.To
					to.process.Receive(received)
				}
			})
		}
	}

	return true
}

func (b *blockd) step() {
	n := b.node
	n.world.After(replica.TickInterval, b.step)
	if b.down {
		return
	}

	hasMeshd := n.cell != nil && !n.paused
	if hasMeshd {
		b.heard = n.world.now
	}

	isConnecting := hasMeshd && b.run != n.run
	if isConnecting {
		b.run = n.run
		b.isRelaying = false
	}

	for _, r := range slices.Clone(b.replicas) {
		if r.process == nil {
			b.open(r)
		}
		if n.world.Failure != nil {
			return
		}
		if status := b.drive(r); isConnecting || !b.isEqual(status, r.sent) {
			r.sent = status
			b.tell(func(c *synchronous.Driver) { c.HelperStatus(status) })
		}
	}

	if isConnecting {
		b.announce()
	}
}

// isEqual is proto.Equal without the cost of reflection.
func (b *blockd) isEqual(x, y *blockpb.Status) bool {
	for i, status := range [...]*blockpb.Status{x, y} {
		b.encoded[i], _ = proto.MarshalOptions{}.MarshalAppend(b.encoded[i][:0], status) // its strings are valid
	}
	return bytes.Equal(b.encoded[0], b.encoded[1])
}

// announce tells meshd about the machine.
func (b *blockd) announce() {
	host := &blockpb.Host{Port: 1, Stopping: b.isStopping, Witness: b.node.world.describeWitness()}
	host.Directories = &blockpb.Directories{Groups: b.node.directories}
	if b.node.hasFullDisk {
		host.RoomMib = new(uint32(0))
	}
	b.tell(func(c *synchronous.Driver) { c.HelperListed(host) })
}

// drive obeys meshd as the real blockd does, and returns the replica's status.
func (b *blockd) drive(r *blockReplica) *blockpb.Status {
	want, process := r.want, r.process
	if want.GetVolume() != r.identity.Volume {
		want = nil
	}

	if want.GetAction() == blockpb.Action_ACTION_DELETE {
		r.process = nil
		b.replicas = slices.DeleteFunc(b.replicas, func(other *blockReplica) bool { return other == r })
		return &blockpb.Status{Group: r.group, Absent: true}
	}

	if want.GetGeneration() > r.identity.Generation {
		b.beginGeneration(r, want)
		return r.describe(r.process.Status())
	}

	if want != nil {
		r.peers = want.Peers
	}

	want = process.Command(want, b.node.world.now-b.heard)

	var members []store.Member
	for _, m := range want.GetMembers() {
		members = append(members, store.Member{Replica: m.Replica, Cell: m.Cell, Voter: m.Voter})
	}

	process.SetMembers(members)
	process.ExcusePeer(want.GetExcusePeer() || b.hasFullPeer(r)) // the real blockd learns that from its offers of space
	process.Tick()
	if want.GetRequestHandover() {
		process.RequestHandover()
	}
	if want.GetCampaign() {
		process.Campaign()
	}
	if to := want.GetTransfer(); to != 0 {
		process.Transfer(to)
	}

	if b.isStopping && r.successor != 0 {
		process.Transfer(r.successor)
	}

	process.Scrub(want.GetScrub())
	isServing := b.driveMount(r, want)
	if err := process.Err(); err != nil {
		b.node.world.fail("VOLUME", "the replica of %s on n%d has stopped: %w", r.group, b.node.Index, err)
	}

	s := process.Status()
	if s.Notes.Diverged {
		b.node.world.fail("VOLUME", "the replica of %s on n%d has diverged", r.group, b.node.Index)
	}
	if s.Leading && s.State.Formatted && r.history.noteOwner(b.node, s.Generation+s.Term) {
		r.history.ticket = s.State.Ticket
		r.history.members = s.State.Members
	}

	status := r.describe(s)
	status.Serving = isServing
	b.node.describeDisk(status)
	return status
}

// beginGeneration recovers the volume from a replica, or replaces a replica that predates such a recovery.
func (b *blockd) beginGeneration(r *blockReplica, want *blockpb.Desired) {
	w := b.node.world
	if want.Action == blockpb.Action_ACTION_JOIN {
		*r = *b.create(want)
	} else {
		r.identity.Generation = want.Generation
		r.identity.Replica = w.random.Uint64()>>2 + 1
		r.mount = nil
		self := store.Member{Replica: r.identity.Replica, Cell: want.Cell, Voter: true}
		if err := replica.Recover(r.files, self, want.Generation); err != nil {
			w.fail("VOLUME", "n%d cannot recover %s: %w", b.node.Index, r.group, err)
		}
	}

	b.open(r)
}

// driveMount mounts, uses and unmounts the volume, and reports whether it is being served.
func (b *blockd) driveMount(r *blockReplica, want *blockpb.Desired) bool {
	n, w := b.node, b.node.world
	status := r.process.Status()
	m := r.mount
	switch {
	case m != nil:
	case !status.Leading || !want.GetMount() || b.isStopping:
		return false
	case status.State.Size == 0:
		r.process.Grow(deviceSize)
		return false
	default:
		r.mount = &blockMount{next: w.now, device: r.process.Attach(w.random.Uint64()|1, make([]byte, replica.StageSize(deviceLog)))}
		return false
	}

	m.users = slices.DeleteFunc(m.users, func(i *instance) bool { return n.host.instances[i.id] != i || !i.holds() })
	isClosing := b.isStopping || (want != nil && !want.Mount)
	mayEnd := len(m.users) == 0 || want.GetAbort()
	if m.device.Deposed() || (isClosing && mayEnd) {
		r.process.Detach()
		r.mount = nil
		return false
	}

	if m.device.Ready() != nil || status.Lease <= w.now {
		return false
	}
	if !status.State.Formatted {
		r.process.MarkFormatted()
		return false
	}

	for _, i := range n.host.sorted() {
		isNew := i.holds() && !slices.Contains(m.users, i)
		if isNew && !isClosing && i.uses(r.group) {
			m.users = append(m.users, i)
		}
	}

	if len(m.users) > 0 {
		b.increment(r)
	} else {
		m.next = max(m.next, w.now)
	}

	return !isClosing
}

// increment lets the instances write, and checks that they find every increment that any cell has acknowledged.
func (b *blockd) increment(r *blockReplica) {
	w, m, history := b.node.world, r.mount, r.history
	isLate := w.now-m.next >= slowSync
	m.isDelayed = m.isDelayed || isLate
	if m.written != 0 && m.device.Flushed(m.ticket) != nil {
		return
	}

	if m.written != 0 {
		history.acknowledged = max(history.acknowledged, m.written)
		history.at = w.now
		m.written = 0
		m.isDelayed = isLate
		m.next = w.now
		if !isLate { // otherwise further writes have queued up
			m.next += writeInterval
		}
	}
	if w.now < m.next || b.lacksSpace(r) {
		return
	}

	var sector [store.SectorSize]byte
	reading, err := m.device.BeginRead(sector[:], 0)
	if err != nil {
		return
	}

	reading.Run()
	if m.device.FinishRead(reading) != nil {
		return
	}

	w.examined("VOLUME")
	counter := binary.LittleEndian.Uint64(sector[:])
	if counter < history.acknowledged {
		w.fail("VOLUME", "n%d reads %d from %s, but %d was acknowledged", b.node.Index, counter, r.group, history.acknowledged)
	}

	binary.LittleEndian.PutUint64(sector[:], counter+1)
	if m.device.Write(sector[:], 0) != nil {
		return
	}
	if ticket, err := m.device.Flush(); err == nil {
		m.written = counter + 1
		m.ticket = ticket
	}
}

func (w *World) isOnFullDisk(m *blockpb.Member) bool {
	return slices.ContainsFunc(w.nodes, func(n *Node) bool { return n.hasFullDisk && uint64(n.ID()) == m.Cell })
}

func (b *blockd) hasFullPeer(r *blockReplica) bool {
	return !b.node.hasFullDisk && slices.ContainsFunc(r.sent.GetMembers(), b.node.world.isOnFullDisk)
}

// lacksSpace reports whether an owner's writes wait for its own full disk, or for one that its majority needs.
func (b *blockd) lacksSpace(r *blockReplica) bool {
	if !b.hasFullPeer(r) || r.sent.GetCastingVote().GetHeld() {
		return b.node.hasFullDisk
	}

	balance := 0
	for _, m := range r.sent.Members {
		switch {
		case !m.Voter:
		case m.Responding && !b.node.world.isOnFullDisk(m):
			balance++
		default:
			balance--
		}
	}
	return balance <= 0
}

func (r *blockReplica) describe(s replica.Status) *blockpb.Status {
	status := &blockpb.Status{
		Group: r.group, Volume: s.Volume, Generation: s.Generation, Replica: s.Replica, Term: s.Term, Leading: s.Leading,
		HasLeader: s.HasLeader, MembersIndex: s.State.MembersIndex, Formatted: s.State.Formatted, Complete: s.Complete,
		Size: s.State.Size, Attached: r.mount != nil, Slow: s.SlowFor > 0, SyncMicroseconds: uint32(s.SyncTime.Microseconds()),
	}
	if s.Leading {
		status.Committed = s.State.Index
	}
	if !s.HasLeader {
		status.LastTerm = s.LastTerm
		status.LastIndex = s.LastIndex
	}

	status.CastingVote = s.Casting.Report()
	if s.Scrub.Index != 0 {
		status.Scrub = &blockpb.Scrub{Index: s.Scrub.Index, Sum: s.Scrub.Sum}
	}

	for i, m := range s.State.Members {
		member := &blockpb.Member{Replica: m.Replica, Cell: m.Cell, Voter: m.Voter}
		if s.Leading {
			member.Responding = s.Progress[i].Responding
			member.Current = s.Progress[i].Current
		}
		status.Members = append(status.Members, member)
	}

	return status
}
