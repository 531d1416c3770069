package cell

import (
	"bytes"
	"errors"
	"net/netip"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/join"
	"colloid.net/meshd/seal"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

// To join, a cell performs a Noise handshake with any member and receives the cluster key and some contacts (BOOT-2).
// It then discards its own cluster's state and syncs. It keeps its ID and running instances.
const (
	joinRetry   = 300 * time.Millisecond
	joinTimeout = 10 * time.Second
	// joinBusyWait is the retry delay after the seed reports too many concurrent joins.
	joinBusyWait = time.Second
	// joinUnprovenWait is how long an attempt continues after an unauthenticated refusal.
	joinUnprovenWait = time.Second
	// joinSyncTimeout bounds the first session after the handshake.
	joinSyncTimeout = 60 * time.Second
	// joinMergeMax limits the keys imported by a merge.
	joinMergeMax = 10000
)

type joinAttempt struct {
	key        *seal.Key // join token, or nil
	began      clock.Instant
	handshake  *join.Joiner
	shaken     clock.Instant // start of the current handshake
	addresses  []netip.AddrPort
	answered   netip.AddrPort // the address that sent the welcome
	request    []byte
	next       clock.Instant
	until      clock.Instant
	merge      bool
	ticket     uint64   // pending storage call; 0 until the cell commits to the join
	arrival    *arrival // set once the cell commits to the join
	stored     bool     // the pending join is durable; the cluster key is saved next
	welcome    join.Welcome
	entered    bool
	alone      bool        // the cell had no peers when the attempt began
	guest      wire.CellID // cell admitted during the attempt, or 0
	waits      bool        // handshakes are suspended until that cell arrives
	refusal    string
	seedSpeaks uint8 // highest protocol version shared with the seed
	reply      func(Response)
}

// connect starts a join and reports the result through reply.
func (c *Cell) connect(request Request, reply func(Response)) {
	switch {
	case c.joining != nil:
		reply(failure(api.ErrorBusy, "another connect is in progress: try again"))
		return
	case c.phase == Leaving:
		reply(failure(api.ErrorBusy, "this cell is leaving its cluster"))
		return
	case c.config.Lost != "":
		reply(failure(api.ErrorBusy, "this cell lost a part of its state: see `colloid status`"))
		return
	case len(request.Addresses) == 0:
		reply(failure(api.ErrorInvalid, "no address to connect to"))
		return
	}
	c.joining = &joinAttempt{
		began:     c.now,
		alone:     c.members.Len() == 0,
		key:       request.JoinKey,
		addresses: request.Addresses,
		merge:     request.Merge,
		next:      c.now,
		until:     c.now.Add(joinTimeout),
		reply:     reply,
	}
	if c.awaitsGuest() {
		c.joining.guest = c.guest.id
		if c.guest.several {
			c.waitForGuest()
		}
	}
	c.handshake()
	c.tickJoin()
}

// handshake starts a Noise handshake for the current attempt.
func (c *Cell) handshake() {
	j := c.joining
	hello := join.Hello{Self: c.config.Self, SecretHash: c.config.SecretHash}
	j.handshake = join.NewJoiner(entropyReader(c.config.Entropy), hello, j.key)
	j.handshake.Loopback = c.config.Loopback
	j.shaken = c.now
	j.request = j.handshake.Request()
}

func (c *Cell) tickJoin() {
	j := c.joining
	if j == nil || c.moving() { // a committed join cannot time out: the new cluster may already be on disk
		return
	}
	if j.until.Reached(c.now) {
		c.joinTimedOut()
		return
	}
	if j.ticket != 0 || !j.next.Reached(c.now) {
		return
	}
	if j.waits && c.awaitsGuest() {
		j.next = c.now.Add(joinRetry)
		return
	}
	j.waits = false
	if c.now.Sub(j.shaken) >= joinHandshakeLife {
		c.handshake()
	}
	j.next = c.now.Add(joinRetry)
	header := wire.Header{
		Version: c.config.Versions.Max, Type: wire.TypeJoin, PayloadLength: uint16(len(j.request)), Sender: c.config.Self,
	}
	datagram := append(wire.AppendHeader(c.scratch[:0], header), j.request...)
	for _, address := range j.addresses {
		c.config.Network.Send(address, datagram)
	}
}

func (c *Cell) joinDeadline() clock.Instant {
	switch {
	case c.joining == nil, c.moving():
		return clock.Never
	case c.joining.entered:
		return c.joining.until
	}
	return clock.Earliest(c.joining.next, c.joining.until)
}

func (c *Cell) joinTimedOut() {
	j := c.joining
	text := "no answer from " + j.addresses[0].String() + ": is colloid running there and UDP allowed?"
	switch {
	case j.refusal != "":
		text = j.refusal
	case j.entered:
		text = "joined, but the state has not arrived yet: see `colloid status`"
	}
	c.finishJoin(failure(api.ErrorTimeout, text))
}

func (c *Cell) finishJoin(response Response) {
	reply := c.joining.reply
	c.joining = nil
	reply(response)
}

// receiveJoin handles the two handshake messages, which are not sealed with the cluster key.
func (c *Cell) receiveJoin(from netip.AddrPort, header wire.Header, payload []byte) {
	if !c.admissible(from) {
		return
	}
	if header.Type == wire.TypeJoin {
		c.answerJoin(from, header, payload)
		return
	}
	j := c.joining
	if j == nil || j.ticket != 0 || !slices.Contains(j.addresses, from) {
		return
	}
	if c.now.Sub(j.shaken) > joinHandshakeLife {
		return // the seed has stopped waiting for this cell
	}
	if header.Version < c.config.Versions.Min {
		j.refusal = join.RefusedVersion
		return
	}
	welcome, err := j.handshake.Finish(payload)
	if errors.Is(err, join.ErrFinished) {
		c.handshake() // too many invalid responses; start over
	}
	if err == nil {
		j.seedSpeaks, j.answered = min(header.Version, c.config.Versions.Max), from
		c.welcomed(welcome)
	}
}

// answerJoin handles a join request on the seed.
func (c *Cell) answerJoin(from netip.AddrPort, header wire.Header, payload []byte) {
	if j := c.joining; j != nil && j.ticket == 0 && bytes.Equal(payload, j.request) {
		c.joinedItself(from)
		return
	}
	if c.phase != Active || c.moving() || c.founding != 0 || c.unfounded {
		return // cannot admit cells right now; the joiner will retry
	}
	door := join.Door{Locked: c.views.doorShut, Key: c.cluster.Key, Outdated: header.Version < c.config.Versions.Min}
	answer, ok := c.seed.Answer(c.now, from, payload, door, func(hello join.Hello) (join.Welcome, bool) {
		if !c.mayWelcome(hello, from) {
			return join.Welcome{}, false
		}
		answer := c.welcome(hello, from)
		c.guests.speaks(hello.Self, min(header.Version, c.config.Versions.Max))
		return answer, true
	})
	if !ok {
		c.counters.joinsDropped++
		return
	}
	reply := wire.Header{
		Version: c.config.Versions.Max, Type: wire.TypeJoinReply, PayloadLength: uint16(len(answer)), Sender: c.config.Self, Nonce: header.Nonce,
	}
	c.config.Network.Send(from, append(wire.AppendHeader(c.scratch[:0], reply), answer...))
}

// joinedItself handles a join request that looped back to this cell. A DNS name may resolve to several cells including
// this one, so the attempt fails only if no other address remains.
func (c *Cell) joinedItself(from netip.AddrPort) {
	j := c.joining
	refusal, errno := "that is this cell itself: name another machine of the cluster", api.ErrorInvalid
	if !c.isOwnAddress(from) {
		refusal = from.String() + " echoed the request: it is either not running colloid or is this cell " +
			"behind a NAT; name another machine of the cluster"
		errno = api.ErrorUnreachable
	}
	if len(j.addresses) == 1 && j.ticket == 0 {
		c.finishJoin(failure(errno, refusal))
		return
	}
	j.refusal = refusal
}

// welcomeMembers limits the contacts sent to a joiner. One reachable contact is enough (BOOT-2).
const welcomeMembers = 20

func (c *Cell) welcome(hello join.Hello, from netip.AddrPort) join.Welcome {
	if hello.Self == c.config.Self {
		return join.Welcome{Collision: true}
	}
	if view := c.views.cells[hello.Self]; view != nil && view.hasContact &&
		view.contact.SecretHash != hello.SecretHash && view.hasStatus && view.status.Life != state.Gone {
		return join.Welcome{Collision: true}
	}
	c.guests.greet(c.now, hello.Self, from)
	c.noteGuest(hello.Self)
	welcome := join.Welcome{Key: c.cluster.Key}
	for _, candidate := range c.config.Addresses[:min(1, len(c.config.Addresses))] {
		welcome.Members = append(welcome.Members, wire.Contact{ID: c.config.Self, Address: candidate.Address})
	}
	var found [welcomeMembers]*member
	for _, m := range c.members.Random(c.config.Random, welcomeMembers-1, found[:0], func(m *member) bool {
		return m.Life != state.Alive || !m.Address.IsValid()
	}) {
		welcome.Members = append(welcome.Members, wire.Contact{ID: m.ID, Address: m.Address})
	}
	c.log(LevelInfo, "cell "+hello.Self.String()+" joins from "+from.String())
	return welcome
}

func (c *Cell) welcomed(welcome join.Welcome) {
	j := c.joining
	switch {
	case welcome.Collision:
		c.config.Storage.DiscardIdentity(c.nextTicket())
		c.finishJoin(failure(api.ErrorExists, "the cluster already has a cell with the id "+c.config.Self.String()+
			": this disk was cloned; restart colloid to generate a new ID"))
		return
	case welcome.Refused == join.RefusedTooMany:
		j.refusal = welcome.Refused
		j.next = max(j.next, c.now.Add(joinBusyWait))
		return
	case welcome.Refused != "" && welcome.Unproven:
		// The refusal may be forged, so wait briefly for a valid response.
		j.refusal = welcome.Refused
		j.until = min(j.until, c.now.Add(joinUnprovenWait))
		return
	case welcome.Refused != "":
		c.finishJoin(failure(api.ErrorPermission, welcome.Refused))
		return
	case welcome.Key == c.cluster.Key:
		c.meet(welcome.Members, j.answered)
		if len(welcome.Members) > 0 {
			c.wantSession(welcome.Members[0].ID) // each may have declared the other dead
		}
		c.finishJoin(c.connectReply())
		return
	}
	if c.staysFor(welcome) {
		return
	}
	if len(c.writes.pending)+len(c.writes.held) > 0 {
		c.handshake() // retry after the pending writes are stored
		return
	}
	keys := c.operatorKeys()
	if refusal := c.carryRefusal(keys); refusal != "" {
		c.finishJoin(failure(api.ErrorExists, refusal))
		return
	}
	c.move(welcome, keys)
}

// carryRefusal returns the reason this cell's configuration prevents the join, or "".
func (c *Cell) carryRefusal(keys []carriedKey) string {
	if key := c.conflictedKey(); key != "" {
		return key + " has two versions here: `colloid resolve " + key + "` first"
	}
	switch {
	case len(keys) > 0 && !c.joining.merge:
		return "this cell has configuration of its own (" + keys[0].name + "): delete it, or import it with --merge"
	case len(keys) > joinMergeMax:
		return "this cell has too much configuration to import: delete some workloads"
	}
	return ""
}

// move commits to joining another cluster. It blocks further joins and writes, and first persists the keys to import.
func (c *Cell) move(welcome join.Welcome, keys []carriedKey) {
	j := c.joining
	contacts := slices.Clone(welcome.Members[:min(len(welcome.Members), peersMax)])
	if len(contacts) > 0 {
		contacts[0].Address = j.answered // the dialed address is known to work
	}
	moving := &arrival{
		cluster: seal.ClusterID(welcome.Key), from: c.clusterID, sequence: c.issued(), contacts: contacts, keys: keys,
	}
	data := appendArrival(nil, moving)
	if len(data) > arrivalSizeMax {
		c.finishJoin(failure(api.ErrorExists, "this cell has too much configuration to import: delete some workloads"))
		return
	}
	j.welcome, j.arrival = welcome, moving
	j.ticket = c.nextTicket()
	c.config.Storage.SaveJoining(j.ticket, data)
}

// joinStored continues a join after a storage call completes.
func (c *Cell) joinStored(err error) {
	j := c.joining
	if j.stored {
		c.clusterStored(err)
		return
	}
	if err != nil {
		c.joinUnstored(err)
		return
	}
	j.stored = true
	c.saveCluster(Cluster{Key: j.welcome.Key, Joined: true}, &j.ticket)
}

// joinUnstored aborts a join after a storage error. The cell stays in its current cluster.
func (c *Cell) joinUnstored(err error) {
	c.noteStorage(err)
	var data []byte
	if c.arrival != nil {
		data = appendArrival(nil, c.arrival)
	}
	c.config.Storage.SaveJoining(c.nextTicket(), data)
	c.finishJoin(failure(api.ErrorIO, "cannot store the cluster: "+err.Error()))
}

// clusterStored enters the new cluster once the membership is durable.
func (c *Cell) clusterStored(err error) {
	j := c.joining
	if err != nil {
		c.joinUnstored(err)
		return
	}
	j.ticket, j.entered = ^uint64(0), true
	j.until = c.now.Add(joinSyncTimeout)
	c.arrival, c.guest, c.founding, c.unfounded = j.arrival, lastGuest{}, 0, false
	c.dropPending()
	c.enter(Cluster{Key: j.welcome.Key, Joined: true})
	c.boot = bootState{joined: true}
	c.persist = persistState{}
	c.meet(j.welcome.Members, j.answered)
	c.startBoot()
	c.boot.peers = slices.Clone(j.arrival.contacts)
	// Save the seed's address first, so that the cell can find the cluster after a crash.
	c.config.Storage.SavePeers(c.nextTicket(), c.boot.peers)
	c.saveSnapshot() // replace the previous cluster's snapshot
	c.tickBoot()
	c.log(LevelInfo, "joining cluster "+hex64(c.clusterID))
}

// meet records the addresses of cells that are not in the store yet.
func (c *Cell) meet(members []wire.Contact, dialled netip.AddrPort) {
	for i, contact := range members {
		if contact.ID == c.config.Self || !contact.ID.Valid() {
			continue
		}
		address := contact.Address
		if i == 0 {
			address = dialled // the dialed address is known to work
		}
		if c.members.Get(contact.ID) == nil {
			c.guests.put(c.now, contact.ID, address, true)
			if i == 0 {
				c.guests.speaks(contact.ID, c.joining.seedSpeaks)
			}
		}
		if c.phase == Booting && len(c.boot.peers) < guestsMax {
			c.boot.peers = append(c.boot.peers, wire.Contact{ID: contact.ID, Address: address})
		} else {
			c.wantSession(contact.ID)
		}
	}
}

func (c *Cell) connectReply() Response {
	alive := 1
	c.members.Each(func(m *member) bool {
		if m.Life == state.Alive {
			alive++
		}
		return true
	})
	return document(api.ConnectReply{Cluster: hex64(c.clusterID), Members: alive})
}
