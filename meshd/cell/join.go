package cell

import (
	"cmp"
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
	token      *seal.Key       // nil if there is none
	cluster    *join.PublicKey // set once the seed has asked for approval
	startup    bool            // see api.ConnectStartup
	invited    bool            // started by an invitation
	nonce      uint32          // of the PINGs that look for a member at the addresses
	errno      uint16          // goes with refusal; 0 means a timeout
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
	if j := c.joining; j != nil && j.startup && j.ticket == 0 && !request.Startup {
		c.finishJoin(failure(api.ErrorBusy, "interrupted by `colloid connect`"))
	}
	switch {
	case c.joining != nil:
		reply(failure(api.ErrorBusy, "another connect is in progress: try again"))
		return
	case c.phase == Leaving:
		reply(failure(api.ErrorBusy, "this cell is leaving its cluster"))
		return
	case c.config.Lost != "" && !c.cluster.Joined:
		reply(failure(api.ErrorBusy, "this cell lost a part of its state: see `colloid status`"))
		return
	case len(request.Addresses) == 0:
		reply(failure(api.ErrorInvalid, "no address to connect to"))
		return
	}
	c.joining = &joinAttempt{
		began:     c.now,
		alone:     c.members.Len() == 0,
		token:     cmp.Or(request.JoinToken, c.config.JoinToken),
		startup:   request.Startup,
		nonce:     uint32(c.now),
		addresses: request.Addresses,
		merge:     request.Merge,
		next:      c.now,
		until:     c.now.Add(joinTimeout),
		reply:     reply,
	}
	if !request.Startup && c.awaitsGuest() {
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
	random := entropyReader(c.config.Entropy)
	if j.cluster != nil {
		var err error
		if j.handshake, err = join.NewApprovalJoiner(random, hello, c.approval.private, *j.cluster); err != nil {
			j.cluster = nil
		}
	}
	if j.cluster == nil {
		j.handshake = join.NewJoiner(random, hello, j.token)
	}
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
	for _, address := range j.addresses {
		// A member of this cell's own cluster answers a sealed PING, even while it boots and without any admission.
		if c.cluster.Joined {
			c.pingSeed(address)
		}
		if c.config.Lost == "" && (!c.cluster.Joined || c.now > j.began) {
			c.sendJoin(address, wire.TypeJoin, 0, j.request)
		}
	}
}

func (c *Cell) pingSeed(address netip.AddrPort) {
	c.sendAddress(0, address, wire.TypePing, c.joining.nonce, wire.AppendPing(nil, address))
}

// sendJoin sends a message of the join handshake, which is not sealed with the cluster key.
func (c *Cell) sendJoin(to netip.AddrPort, kind wire.Type, nonce uint32, payload []byte) {
	header := wire.Header{
		Version: c.config.Versions.Max, Type: kind, PayloadLength: uint16(len(payload)), Sender: c.config.Self,
		Nonce: nonce,
	}
	c.config.Network.Send(to, append(wire.AppendHeader(c.scratch[:0], header), payload...))
}

// reconnected consumes a PONG that shows the seed to be in this cell's cluster already. The address that answered
// replaces the remembered one.
func (c *Cell) reconnected(sender wire.CellID, from netip.AddrPort, nonce uint32) bool {
	j := c.joining
	if j == nil || j.ticket != 0 || nonce != j.nonce {
		return false
	}
	c.confirmAddress(sender, from)
	c.boot.attempt, c.boot.tries = c.now, 1 // an odd try prefers a peer that was heard
	c.wantSession(sender)
	c.finishJoin(c.connectReply())
	return true
}

// approvalKeyLifetime is how long a waiting cell keeps its approval code.
const approvalKeyLifetime = time.Hour

// approvalKey is the private key behind this cell's approval code. It is never stored.
type approvalKey struct {
	private seal.Key
	until   clock.Instant
}

// awaitApproval switches the attempt to the approval handshake. If that is not admitted either, the attempt fails
// with the code and the caller tries again later.
func (c *Cell) awaitApproval(cluster *join.PublicKey) {
	j := c.joining
	if j.cluster != nil {
		return
	}
	if c.approval.until.Reached(c.now) {
		c.config.Entropy(c.approval.private[:])
		c.approval.until = c.now.Add(approvalKeyLifetime)
	}
	code := join.CodeFor(c.approval.private, *cluster)
	j.errno, j.refusal = api.ErrorPending, "waiting for approval: on any member, run `colloid cells approve "+code.String()+"`"
	j.cluster, j.next, j.until = cluster, c.now, min(j.until, c.now.Add(2*joinUnprovenWait))
	c.handshake()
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
	c.finishJoin(failure(cmp.Or(j.errno, api.ErrorTimeout), text))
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
	if header.Type == wire.TypeJoin && join.IsInvitation(payload) {
		c.receiveInvitation(from, payload)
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

func (c *Cell) welcomed(welcome join.Welcome) {
	j := c.joining
	switch {
	case welcome.Pending != nil:
		c.awaitApproval(welcome.Pending)
		return
	case welcome.Collision && j.startup && c.cluster.Joined:
		c.finishJoin(failure(api.ErrorExists, "another machine uses this cell's ID: remove the cell_id file on the clone"))
		return
	case welcome.Collision:
		c.config.Storage.DiscardIdentity(c.nextTicket())
		c.finishJoin(failure(api.ErrorExists, "the cluster already has a cell with the id "+c.config.Self.String()+
			": this disk was cloned; restart colloid to generate a new ID"))
		return
	case welcome.Refused == join.RefusedTooMany:
		j.refusal = welcome.Refused
		j.next = max(j.next, c.now.Add(joinBusyWait))
		return
	case welcome.Refused != "" && welcome.Unauthenticated:
		// The refusal may be forged, so wait briefly for a valid response.
		j.errno, j.refusal = api.ErrorPermission, welcome.Refused
		j.until = min(j.until, c.now.Add(joinUnprovenWait))
		return
	case welcome.Refused != "":
		c.finishJoin(failure(api.ErrorPermission, welcome.Refused))
		return
	case welcome.Key == c.cluster.Key:
		c.pingSeed(j.answered)
		return
	}
	j.errno, j.refusal = 0, ""
	if j.startup && c.staysWithCluster(welcome) || !j.startup && c.staysFor(welcome) {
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
	c.approval = approvalKey{}
	c.inviteFormerPeers()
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
