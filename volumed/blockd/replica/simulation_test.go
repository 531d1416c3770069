package replica

import (
	"bytes"
	"container/heap"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/internal/testenv"
	"colloid.net/volumed/blockd/store"
)

var (
	firstSeed = flag.Uint64("seed", 1, "first seed of the simulation")
	seedCount = flag.Uint64("seeds", 0, "number of seeds; 0 selects a number by test tier")
)

// The log is small, so that it wraps every few dozen flushes and followers often need a copy.
const (
	simLogSize    = 512 << 10
	simExtentSize = 4 * sectorSize
	simSectors    = 256
	simCells      = 5
)

type event struct {
	at     time.Duration
	number int
	run    func()
}

type eventQueue []event

func (q eventQueue) Len() int      { return len(q) }
func (q eventQueue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *eventQueue) Push(e any)   { *q = append(*q, e.(event)) }

func (q eventQueue) Less(i, j int) bool {
	if q[i].at != q[j].at {
		return q[i].at < q[j].at
	}
	return q[i].number < q[j].number
}

func (q *eventQueue) Pop() any {
	last := (*q)[len(*q)-1]
	*q = (*q)[:len(*q)-1]
	return last
}

// world is a cluster in virtual time. It checks one property: a new mount finds the contents that the previous mount
// had produced after some prefix of its writes, and that prefix includes every acknowledged flush.
type world struct {
	random       *rand.Rand
	now          time.Duration
	queue        eventQueue
	events       int
	ignoreSync   bool
	calm         bool
	noScrubs     bool
	isIdle       bool // the workload is stopped
	mayRest      bool // idle replicas exchange beats instead of ticking
	fixedMembers bool
	mayDiverge   bool // a witness or a disk breaks its promise, so flushes can be lost
	discards     int  // one in so many requests discards a large range; 0 for none
	failure      error
	counts       map[string]int

	sizes     []int // the numbers of replicas that a change of members chooses from
	witnesses simWitnesses

	cells   []*cell
	blocked [simCells][simCells]bool
	loss    float64
	wanted  []*cell
	mounts  []*mount // those that have read the volume, in the order of their terms
	stamp   uint64
	sums    map[uint64]uint64 // by the index of a scrub
	undo    *undoWorld        // nil unless the volume has an undo log
}

type cell struct {
	*world
	number      int
	disk        *simDisk
	id          uint64
	replica     *Replica // nil while the process is down
	space       *Space
	mount       *mount
	pausedUntil time.Duration
	hungUntil   time.Duration // of the disk
	offUntil    time.Duration
	reverted    bool // the disk has gone back in time, so the replica may find itself damaged
	rotten      bool // the disk has changed data

	longLease      time.Duration // the end of the last one
	longLeaseIndex uint64        // the last applied entry when it was given

	linkRate int           // bytes per second that the cell can receive, in order; 0 for no limit
	linkFree time.Duration // when the link has delivered all that was sent
}

type contents [simSectors]uint64

type write struct {
	first, count int
	stamp        uint64 // 0 for zeros
}

func (c *contents) apply(w write) {
	for i := range w.count {
		c[w.first+i] = w.stamp
	}
}

// mount is a client that writes, reads and flushes.
type mount struct {
	writer  uint64
	stage   []byte
	device  *Device
	term    uint64 // in which it first read the volume; 0 before that
	initial contents
	current contents
	writes  []write
	flushed int // writes that an acknowledged flush covers
	needed  int // writes that a later mount has seen; -1 if there is none

	flushing int // writes that the flush in progress covers, plus one
	ticket   uint64
}

func (w *world) failf(format string, arguments ...any) {
	if w.failure == nil {
		w.failure = fmt.Errorf("at %v: %s", w.now, fmt.Sprintf(format, arguments...))
	}
}

func (w *world) after(delay time.Duration, run func()) {
	w.events++
	heap.Push(&w.queue, event{w.now + delay, w.events, run})
}

func (w *world) upTo(limit time.Duration) time.Duration {
	return time.Duration(w.random.Int64N(int64(limit)))
}

// latency is usually short and sometimes very long.
func (w *world) latency() time.Duration {
	if !w.calm && w.random.IntN(200) == 0 {
		return w.upTo(3 * time.Second)
	}
	return w.upTo(8 * time.Millisecond)
}

func (w *world) runFor(duration time.Duration) {
	end := w.now + duration
	for w.failure == nil && len(w.queue) > 0 && w.queue[0].at < end {
		e := heap.Pop(&w.queue).(event)
		w.now = e.at
		e.run()
	}
	w.now = end
}

// later runs f in the cell's current process, unless that has exited by then.
func (c *cell) later(delay time.Duration, f func()) {
	process := c.replica
	c.after(delay, func() {
		switch {
		case c.replica != process || process == nil:
		case c.now < c.pausedUntil:
			c.later(c.pausedUntil-c.now, f)
		default:
			c.disk.isLocked = true
			f()
			c.disk.isLocked = false
			c.checkProcess()
			c.checkLongLeases()
		}
	})
}

func (c *cell) checkProcess() {
	switch {
	case c.replica == nil:
	case c.disk.blown:
		c.stop(c.random.IntN(2) == 0)
	case c.reverted && errors.Is(c.replica.Err(), store.ErrDamaged):
		c.counts["detected reverts"]++
		c.reverted = false
		c.wipe()
	case c.survivesSickDisk(c.replica.Err()):
	case c.replica.Err() != nil && c.ignoreSync:
		c.stop(false)
	case c.replica.Err() != nil:
		c.failf("cell %d stopped: %v", c.number, c.replica.Err())
	case c.replica.hasDiverged() && !c.mayDiverge && !c.ignoreSync:
		c.failf("cell %d has diverged:%s", c.number, c.describe())
	}
}

func (c *cell) format(state store.State) {
	c.disk = newSimDisk(c.ignoreSync)
	identity := store.Identity{Volume: 1, Replica: c.id, LogSize: simLogSize, ExtentSize: simExtentSize}
	if err := store.Create(c.disk.Files(), identity, state); err != nil {
		c.failf("create: %v", err)
	}
}

func (c *cell) start() {
	if c.replica != nil {
		return
	}
	if c.now < c.offUntil {
		c.after(c.offUntil-c.now, c.start)
		return
	}

	var started []func()
	background := func(run func() error, done func(error)) {
		begin := func() {
			c.later(max(c.latency(), c.hungUntil-c.now, c.disk.delay), func() {
				var err error
				c.disk.unlocked(func() { err = run() })
				c.later(c.latency(), func() { done(err) })
			})
		}
		if c.replica == nil {
			started = append(started, begin)
		} else {
			begin()
		}
	}

	r, err := Open(Config{Files: c.disk.Files(), Now: func() time.Duration { return c.now }, Send: c.send, Background: background,
		Witnesses: witnessLink{c}, Compresses: c.compresses})
	if c.disk.blown {
		c.stop(true)
		return
	} else if c.survivesSickDisk(err) {
		return
	} else if err != nil {
		c.failf("open cell %d: %v", c.number, err)
		return
	}

	c.replica = r
	c.space = NewSpace(r, c.disk, func() {})
	if r.starved != nil {
		c.counts["starved replays"]++
	}
	for _, begin := range started {
		begin()
	}

	if m := c.mount; m != nil {
		// The holder reconnects at some later time, possibly after the replica has followed another leader.
		m.device = nil
		c.later(min(c.latency()*50, 30*time.Second), func() { m.device = r.Attach(m.writer, m.stage) })
	}

	c.later(c.upTo(TickInterval), c.tick)
	c.later(0, c.work)
}

func (c *cell) stop(powerCut bool) {
	c.replica = nil
	c.disk.fuse = 0
	c.disk.blown = false
	c.disk.hasLostWrite = false
	if powerCut {
		c.counts["power cuts"]++
		c.counts["lost sectors"] += c.disk.cutPower(c.random)
		c.longLease = 0
		c.mount = nil
	}

	if c.random.IntN(2) == 0 {
		c.after(c.upTo(300*time.Millisecond), c.start)
	} else {
		c.after(c.upTo(8*time.Second), c.start)
	}
}

func (c *cell) send(m *Message) bool {
	i := slices.IndexFunc(c.cells, func(other *cell) bool { return other.id == m.To })
	if i < 0 {
		return false
	}
	if c.blocked[c.number][i] || c.random.Float64() < c.loss {
		return true
	}

	raw, err := m.Append(nil)
	if err != nil {
		c.failf("encode: %v", err)
	}
	c.countCopy(m)
	if m.Raft.GetType() == pb.MsgTimeoutNow {
		c.counts["transfers"]++
	}

	for _, e := range m.Raft.GetEntries() {
		switch {
		case e.GetType() == pb.EntryConfChange:
			c.counts["membership changes"]++
		case isPacked(operationsOf(e)):
			c.counts["packed batches"]++
		case len(e.Data) > sectorSize && c.compresses():
			c.counts["incompressible batches"]++
		}
	}

	to := c.cells[i]
	to.later(to.deliveryTime(m, len(raw)), func() {
		received, err := DecodeMessage(raw)
		if err != nil {
			c.failf("decode: %v", err)
			return
		}
		received.From = m.From
		received.To = m.To
		if received.Heartbeat != nil {
			to.hear(received)
		} else {
			to.space.Receive(received)
		}
	})

	return true
}

func (w *world) countCopy(m *Message) {
	switch {
	case m.RepairReply != nil:
		w.counts["repair replies"]++
	case m.Reply == nil:
	case m.Reply.Plan && m.Reply.Cursor > 0:
		w.counts["resumed copies"]++
	case m.Reply.IsPlan:
		w.counts["copy plans"]++
		w.counts["discards in plans"] += min(1, len(m.Reply.Discarded))
	default:
		w.counts["copied extents"] += len(m.Reply.Extents)
		w.counts["copied entries"] += len(m.Reply.Entries)
	}
}

// deliveryTime returns how long a message takes to reach the cell. Heartbeats have a connection of their own.
func (c *cell) deliveryTime(m *Message, bytes int) time.Duration {
	if c.linkRate == 0 || m.IsHeartbeat() {
		return c.latency()
	}
	c.linkFree = max(c.linkFree, c.now) + time.Duration(bytes)*time.Second/time.Duration(c.linkRate)
	return c.linkFree - c.now
}

// tick also plays the part of meshd.
func (c *cell) tick() {
	r := c.replica
	if c.rest() {
		return
	}

	if !c.calm && r.hearsLeader() && c.random.IntN(4) == 0 {
		c.later(IdleTickInterval, c.tick)
	} else {
		c.later(TickInterval, c.tick)
	}

	var members []store.Member
	for _, other := range c.wanted {
		members = append(members, store.Member{Replica: other.id, Cell: uint64(other.number), Voter: true})
	}

	isWanted := slices.Contains(c.wanted, c)
	if !isWanted {
		members = append(members, store.Member{Replica: c.id, Cell: uint64(c.number), Voter: true})
	}

	r.SetMembers(members)
	r.Tick()
	status := r.Status()
	c.scrub(&status)
	c.maintainSpace()

	switch {
	case !status.HasLeader && c.random.IntN(3) == 0:
		r.Campaign()
	case !status.Leading:
	case c.undo != nil && !status.State.HasHistory():
		r.AddHistory(simLayout.HistoryEnd)
	case status.State.Size < simSectors*sectorSize:
		r.Grow(simSectors * sectorSize)
	case !isWanted:
		c.unmount()
		r.Transfer(c.wanted[c.random.IntN(len(c.wanted))].id)
	case c.mount == nil:
		m := &mount{writer: c.random.Uint64() | 1, stage: make([]byte, StageSize(simLogSize)), needed: -1}
		m.device = r.Attach(m.writer, m.stage)
		c.mount = m
	}
}

func (c *cell) unmount() {
	c.replica.Detach()
	c.mount = nil
}

func (c *cell) work() {
	m := c.mount
	if m == nil || m.device == nil || (c.isIdle && m.term != 0) {
		c.later(100*time.Millisecond, c.work)
		return
	}

	c.later(c.upTo(20*time.Millisecond), c.work)
	var err error
	if c.undo != nil {
		err = c.undo.serve(c, m)
	} else if m.term == 0 {
		err = c.firstRead(m)
	} else {
		err = c.request(m)
	}

	if errors.Is(err, ErrDeposed) {
		c.counts["deposed mounts"]++
		c.unmount()
	} else if err != nil && !errors.Is(err, ErrWait) && !errors.Is(err, ErrRepairing) {
		c.failf("cell %d: %v", c.number, err)
	}
}

func (c *cell) request(m *mount) (err error) {
	if m.flushing > 0 && m.device.Flushed(m.ticket) == nil {
		c.counts["flushes"]++
		m.flushed = m.flushing - 1
		m.flushing = 0
		if !c.calm && m.flushed == len(m.writes) && c.random.IntN(20) == 0 {
			c.openView(m)
		}
		if m.needed >= 0 && m.flushed > m.needed {
			c.failf("a flush of %d writes was acknowledged after a later mount had found only %d", m.flushed, m.needed)
		}
	}

	w := write{first: c.random.IntN(simSectors - 4), count: 1 + c.random.IntN(4)}
	switch choice := c.random.IntN(10); {
	case choice < 3 && m.flushing == 0:
		if m.ticket, err = m.device.Flush(); err == nil {
			m.flushing = len(m.writes) + 1
		}
		return err
	case choice < 4:
		return c.read(m, w.first, w.count)
	case c.discards > 0 && c.random.IntN(c.discards) == 0:
		w.count = 1 + c.random.IntN(simSectors-w.first)
		err = m.device.Zero(int64(w.first*sectorSize), int64(w.count*sectorSize))
	case choice < 5:
		w.count = 1 + c.random.IntN(min(12, simSectors-w.first))
		err = m.device.Zero(int64(w.first*sectorSize), int64(w.count*sectorSize))
	default:
		c.stamp++
		w.stamp = c.stamp
		data := slices.Repeat(sectorWith(w.stamp), w.count)
		err = m.device.Write(data, int64(w.first*sectorSize))
	}

	if err == nil {
		m.writes = append(m.writes, w)
		m.current.apply(w)
	}

	return err
}

// read checks a read whose steps are interleaved with other requests and events.
func (c *cell) read(m *mount, first, count int) error {
	device := m.device
	reading, err := device.BeginRead(make([]byte, count*sectorSize), int64(first*sectorSize))
	if err != nil {
		return err
	}

	c.runRead(reading, func() {
		if device.FinishRead(reading) != nil {
			return
		}

		found, err := stampsOf(reading.Data)
		if want := m.current[first:][:count]; !slices.Equal(found, want) {
			c.failf("cell %d read %v, %v; want %v", c.number, found, err, want)
		}
	})

	return nil
}

// runRead runs a reading after a while, and calls finish after another.
func (c *cell) runRead(reading *store.Reading, finish func()) {
	c.later(c.upTo(50*time.Millisecond), func() {
		c.disk.unlocked(reading.Run)
		c.later(c.upTo(50*time.Millisecond), finish)
	})
}

func readDevice(d *Device, p []byte, offset int64) error {
	reading, err := d.BeginRead(p, offset)
	if err != nil {
		return err
	}

	d.replica.config.Files.Image.(*simFile).disk.unlocked(reading.Run)
	return d.FinishRead(reading)
}

func readSectors(d *Device, first, count int) (stamps []uint64, err error) {
	data := make([]byte, count*sectorSize)
	if err := readDevice(d, data, int64(first*sectorSize)); err != nil {
		return nil, err
	}
	return stampsOf(data)
}

// sectorWith returns the sector that begins with a stamp. Runs of compressible and of random sectors alternate.
func sectorWith(stamp uint64) []byte {
	sector := slices.Repeat(binary.LittleEndian.AppendUint64(nil, stamp), sectorSize/8)
	if stamp/16%2 == 1 {
		random := rand.NewPCG(stamp, 0)
		for i := 8; i < sectorSize; i += 8 {
			binary.LittleEndian.PutUint64(sector[i:], random.Uint64())
		}
	}
	return sector
}

// compresses plays the host policy, which one of the cells has changed.
func (c *cell) compresses() bool { return c.number != 2 }

func stampsOf(data []byte) (stamps []uint64, err error) {
	for s := range slices.Chunk(data, sectorSize) {
		if !bytes.Equal(s, sectorWith(binary.LittleEndian.Uint64(s))) {
			return nil, errors.New("a sector holds data that nobody wrote")
		}
		stamps = append(stamps, binary.LittleEndian.Uint64(s))
	}

	return stamps, nil
}

// firstRead checks the contents that a new mount finds. It waits for its first flush, as mounting a file system does.
// Until then the replica may be a former leader that has not noticed its successor.
func (c *cell) firstRead(m *mount) error {
	ticket, err := m.device.Flush()
	if err != nil {
		return err
	}
	if err := m.device.Flushed(ticket); err != nil {
		return err
	}

	found, err := readSectors(m.device, 0, simSectors)
	if err != nil {
		return err
	}

	term := c.replica.Status().Term
	if n := len(c.mounts); n > 0 && !c.mayDiverge && term < c.mounts[n-1].term {
		return ErrDeposed
	}

	c.counts["mounts"]++
	m.term = term
	m.initial = contents(found)
	m.current = m.initial
	if n := len(c.mounts); n > 0 && !c.mayDiverge {
		c.checkSuccession(c.mounts[n-1], &m.initial)
	}

	c.mounts = append(c.mounts, m)
	return nil
}

func (w *world) checkSuccession(previous *mount, found *contents) {
	state := previous.initial
	for done := 0; done <= len(previous.writes); done++ {
		if done > 0 {
			state.apply(previous.writes[done-1])
		}
		if done >= previous.flushed && state == *found {
			previous.needed = done
		}
	}

	if previous.needed < 0 {
		w.failf("%v: the volume matches no prefix of at least %d of the %d writes", errLost, previous.flushed, len(previous.writes))
		w.failure = errors.Join(errLost, w.failure)
	}
}

var errLost = errors.New("an acknowledged flush was lost")

func (w *world) leader() *cell {
	for _, c := range w.cells {
		if c.replica != nil && c.replica.Status().Leading {
			return c
		}
	}
	return nil
}

// settled reports whether exactly the wanted cells vote, and all of them are current.
func (w *world) settled() bool {
	leader := w.leader()
	if leader == nil {
		return false
	}

	status := leader.replica.Status()
	for _, c := range w.wanted {
		i := indexOf(status.State.Members, c.id)
		if i < 0 || !status.State.Members[i].Voter || !status.Progress[i].Current {
			return false
		}
	}

	return len(status.State.Members) == len(w.wanted) && status.State.Ticket.Exists() == (len(w.wanted) == 2)
}

func (w *world) injectFault() {
	c := w.cells[w.random.IntN(simCells)]
	if leader := w.leader(); leader != nil && w.random.IntN(2) == 0 {
		c = leader
	}

	if !w.ignoreSync && w.random.IntN(5) == 0 {
		w.injectSickness(c)
		return
	}

	switch choice := w.random.IntN(16); choice {
	case 0, 1:
		c.stop(choice == 0)
	case 2, 3:
		c.disk.fuse = 1 + w.random.IntN(60)
	case 4:
		for _, c := range w.cells {
			c.stop(true)
		}
	case 5:
		c.pausedUntil = w.now + w.upTo(6*time.Second)
	case 6:
		w.counts["partitions"]++
		direction := w.random.IntN(3)
		for other := range simCells {
			w.blocked[c.number][other] = direction != 0
			w.blocked[other][c.number] = direction != 1
		}
	case 7:
		w.loss = w.random.Float64() / 10
	case 8:
		w.changeMembers()
	case 9:
		w.replaceDisk(c)
	case 10:
		c.hungUntil = w.now + w.upTo(2*syncTimeout)
	case 11:
		w.counts["full disks"]++
		disk := c.disk
		disk.full = true
		w.after(w.upTo(10*time.Second), func() { disk.full = false })
	case 12:
		w.interruptCopy(w.now + 10*time.Second)
	case 13:
		w.refuseSpace(c)
	default:
		w.heal()
	}
}

func (w *world) changeMembers() {
	if w.fixedMembers {
		return
	}

	w.wanted = nil
	for _, i := range w.random.Perm(simCells)[:w.sizes[w.random.IntN(len(w.sizes))]] {
		w.wanted = append(w.wanted, w.cells[i])
	}
}

// interruptCopy waits for a copy that is under way, and soon stops one of its two ends.
func (w *world) interruptCopy(deadline time.Duration) {
	if w.calm || w.now > deadline {
		return
	}

	for _, c := range w.cells {
		if c.replica == nil || c.replica.copy == nil || c.replica.store.Copied.Cursor == 0 {
			continue
		}
		if leader := w.leader(); leader != nil && w.random.IntN(2) == 0 {
			c = leader
		}
		w.after(w.upTo(200*time.Millisecond), func() { c.stop(w.random.IntN(2) == 0) })
		return
	}

	w.after(50*time.Millisecond, func() { w.interruptCopy(deadline) })
}

// replaceDisk destroys a replica if the volume can afford it. Since a stale leader can make the volume look settled, it
// also requires that no replica knows of another configuration.
func (w *world) replaceDisk(c *cell) {
	if w.fixedMembers || len(w.wanted) < 3 || !w.settled() {
		return
	}

	want := w.leader().replica.Status()
	for _, other := range w.wanted {
		if other.replica == nil {
			return
		}
		status := other.replica.Status()
		if status.Term != want.Term || status.State.MembersIndex != want.State.MembersIndex {
			return
		}
	}

	if _, last := w.leader().replica.store.Bounds(); w.leader().replica.members.proposed > min(last, want.State.Index) {
		return
	}

	w.counts["replaced disks"]++
	c.wipe()
}

func (c *cell) wipe() {
	c.stop(true)
	c.id = c.random.Uint64() >> 1
	c.format(store.State{})
}

func (w *world) describe() (text string) {
	for _, c := range w.cells {
		if r := c.replica; r != nil {
			first, last := r.store.Bounds()
			text += fmt.Sprintf("\ncell %d: wanted %v, log %d to %d, %d bytes free, copy %+v, %+v", c.number,
				slices.Contains(w.wanted, c), first, last, r.store.Free(), r.copy, r.Status())
		}
	}
	return text
}

func (w *world) heal() {
	w.blocked = [simCells][simCells]bool{}
	w.loss = 0
}

func newWorld(seed uint64, ignoreSync bool, counts map[string]int) *world {
	w := &world{random: rand.New(rand.NewPCG(seed, 0)), ignoreSync: ignoreSync, counts: counts, now: time.Second}
	w.sizes = []int{1, 2, 3, 3, 3, 4, 5}
	w.discards = []int{0, 300, 30}[seed%3]
	for number := range simCells {
		c := &cell{world: w, number: number, id: w.random.Uint64() >> 1}
		state := store.State{}
		if number == 0 {
			state = store.State{Index: 1, Term: 1, Members: []store.Member{{Replica: c.id, Voter: true}}}
		}
		c.format(state)
		w.cells = append(w.cells, c)
		c.start()
	}

	w.wanted = w.cells[:3]
	return w
}

// awaitRecovery runs until the volume is whole and has acknowledged further flushes.
func (w *world) awaitRecovery() {
	// The last fault may hang a disk and then restart a lone voter, which lets no other vote for a long lease.
	const timeout = time.Minute + longLeaseTime

	flushes := w.counts["flushes"]
	for deadline := w.now + timeout; w.failure == nil && (!w.settled() || w.counts["flushes"] < flushes+20); {
		w.runFor(time.Second)
		if w.now > deadline {
			w.failf("the volume does not recover:%s", w.describe())
		}
	}
}

func (w *world) endFaults() {
	w.heal()
	w.calm = true
	for _, c := range w.cells {
		c.disk.fuse = 0
	}
}

func simulate(seed uint64, ignoreSync bool, counts map[string]int) error {
	w := newWorld(seed, ignoreSync, counts)
	for range 40 {
		w.runFor(w.upTo(4 * time.Second))
		w.injectFault()
	}

	w.endFaults()

	// The volume must recover by itself, and then survive a last power cut of all cells.
	for range 2 {
		w.awaitRecovery()
		for _, c := range w.cells {
			c.stop(true)
		}
	}

	return w.failure
}

func TestAcknowledgedFlushesSurvive(t *testing.T) {
	seeds := *seedCount
	if seeds == 0 {
		seeds = uint64(testenv.Seeds(25))
		if testenv.IsSoak() {
			seeds = 2000
		}
	}

	counts := map[string]int{}
	for seed := *firstSeed; seed < *firstSeed+seeds; seed++ {
		if err := simulate(seed, false, counts); err != nil {
			t.Fatalf("-seed %d: %v", seed, err)
		}
	}

	t.Log(counts)
	if counts["repair replies"] > 0 && counts["found lost writes"] == 0 {
		t.Error("sound disks have needed repairs")
	}
	for _, name := range []string{"copied extents", "copied entries", "resumed copies", "full disks", "starved replays",
		"deposed mounts", "transfers", "replaced disks", "power cuts",
		"lost sectors", "partitions", "membership changes", "compared checksums", "reads of views",
		"failed syncs", "failed reads", "slow disks", "discards in plans", "packed batches", "incompressible batches"} {
		if counts[name] == 0 && seeds >= 25 {
			t.Errorf("the runs had no %s", name)
		}
	}
}

// This control shows that the simulation can detect a loss. Only about one run in twelve gets that far, because most end
// earlier with a replica that finds its log damaged.
func TestFlushesAreLostWithoutSync(t *testing.T) {
	testenv.Full(t)
	for seed := range uint64(100) {
		if errors.Is(simulate(seed, true, map[string]int{}), errLost) {
			return
		}
	}
	t.Fatal("no run lost a flush, although the log was never synced")
}

// One of the two replicas that have the last writes goes back to a backup, and the other one is slow to return. The
// remaining majority must not carry on without those writes.
func TestARevertedReplicaCannotHelpToLoseFlushes(t *testing.T) {
	testenv.Full(t)
	for seed := range uint64(12) {
		w := newWorld(seed, false, map[string]int{})
		w.calm = true
		w.awaitRecovery()
		cells := slices.Clone(w.wanted)
		w.random.Shuffle(len(cells), func(i, j int) { cells[i], cells[j] = cells[j], cells[i] })
		if cells[0] == w.leader() {
			cells[0], cells[1] = cells[1], cells[0]
		}

		lagging, reverted, late := cells[0], cells[1], cells[2]

		backup := reverted.disk.clone()
		w.runFor(3 * recordInterval)
		lagging.offUntil = w.now + 2*time.Second
		lagging.stop(true)
		w.runFor(time.Second)
		late.offUntil = w.now + 30*time.Second
		late.stop(true)
		reverted.stop(true)
		reverted.disk = backup
		reverted.reverted = true
		w.awaitRecovery()
		if w.failure != nil || w.counts["detected reverts"] != 1 {
			t.Fatalf("seed %d: %v; %v", seed, w.failure, w.counts)
		}
	}
}
