package lifecycle

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/join"
	"colloid.net/meshd/mesh/nat"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// To join, a cell performs a Noise handshake with any member and receives its admission and some contacts (BOOT-2).
// It then discards its own cluster's state and syncs. It keeps its ID and running instances.
const (
	joinRetry   = 300 * time.Millisecond
	joinTimeout = 10 * time.Second
	// privateHeadStart is how long an attempt that has private addresses tries only those.
	privateHeadStart = 2 * joinRetry
	// joinBusyWait is the retry delay after the seed reports too many concurrent joins.
	joinBusyWait = time.Second
	// joinRefusalWait is how long an attempt continues after an unauthenticated refusal.
	joinRefusalWait = time.Second
	// joinSyncTimeout bounds the first session after the handshake.
	joinSyncTimeout = 60 * time.Second
	// joinMergeMax limits the keys imported by a merge.
	joinMergeMax = 10000
)

type joinAttempt struct {
	token          *seal.Key       // nil if there is none
	approverKey    *join.PublicKey // the cluster's public key; set once the seed has asked for approval
	startup        bool            // see api.ConnectStartup
	invited        bool            // started by an invitation
	nonce          uint32          // identifies the PINGs that check whether the seed is already a member
	errno          uint16          // error number for refusal; 0 means a timeout
	began          clock.Instant
	handshake      *join.Joiner
	handshakeStart clock.Instant // start of the current handshake
	addresses      []netip.AddrPort
	answered       netip.AddrPort // the address that sent the welcome
	request        []byte
	next           clock.Instant
	until          clock.Instant
	merge          bool
	ticket         uint64       // pending storage call; 0 until the cell commits to the join
	pendingJoin    *pendingJoin // set once the cell commits to the join
	stored         bool         // the pending join is durable; the cluster key is saved next
	welcome        join.Welcome
	destination    Cluster     // set with stored
	entered        bool        // the cell is in the new cluster, and only waits for its state
	alone          bool        // the cell had no peers when the attempt began
	joiner         wire.CellID // cell admitted during the attempt, or 0
	waits          bool        // handshakes are suspended until that cell arrives
	refusal        string
	seedVersion    uint8 // highest protocol version shared with the seed
	reply          func(controller.Response)
}

// committed reports whether the cell has accepted a welcome, and is storing the join or has entered the new cluster.
func (j *joinAttempt) committed() bool { return j.ticket != 0 }

// Connect starts a join and reports the result through reply.
func (l *Lifecycle) Connect(request Request, reply func(controller.Response)) {
	if request.Invite {
		reply(l.invitations.invite(l.host.Now(), request.Addresses, request.JoinToken))
		return
	}

	// An operator's request takes precedence over a startup join that has stored nothing yet.
	interruptible := l.joining != nil && l.joining.startup && !l.joining.committed()
	if interruptible && !request.Startup {
		l.finishJoin(controller.Failure(api.ErrorBusy, "interrupted by `colloid connect`"))
	}

	switch {
	case l.joining != nil:
		reply(controller.Failure(api.ErrorAgain, "another connect is in progress"))
		return
	case l.leaving != nil && l.leaving.revoked:
		reply(controller.Failure(api.ErrorPermission, "this host was revoked. "+revokedHint))
		return
	case l.phase == Leaving:
		reply(controller.Failure(api.ErrorBusy, "this cell is leaving its cluster"))
		return
	case l.config.Lost != "" && !l.cluster.Joined:
		// A cell that has lost state may connect to a peer to recover it, but must not move to another cluster. This
		// one is not known to have had a peer.
		reply(controller.Failure(api.ErrorBusy, "this cell lost a part of its state\n  See `colloid status`."))
		return
	case len(request.Addresses) == 0:
		reply(controller.Failure(api.ErrorInvalid, "no address to connect to"))
		return
	}

	l.joining = &joinAttempt{
		began:     l.host.Now(),
		alone:     l.members.Len() == 0,
		token:     cmp.Or(request.JoinToken, l.config.JoinToken),
		startup:   request.Startup,
		nonce:     uint32(l.host.Now()),
		addresses: request.Addresses,
		merge:     request.Merge,
		next:      l.host.Now(),
		until:     l.host.Now().Add(joinTimeout),
		reply:     reply,
	}

	// A cell that this one has just admitted may be on its way here; see join_concurrent.go. Only one joiner is
	// remembered, so if there may be several, the attempt waits at once.
	if !request.Startup && l.awaitsJoiner() {
		l.joining.joiner = l.joiner.id
		if l.joiner.several {
			l.waitForJoiner()
		}
	}

	l.handshake()
	l.tickJoin()
}

// handshake starts a Noise handshake for the current attempt: the one for approval if the seed has asked for that,
// and otherwise the ordinary one, with the join token if there is any.
func (l *Lifecycle) handshake() {
	j := l.joining
	hello := join.Hello{Self: l.config.Self, SecretHash: l.config.SecretHash, Key: l.config.Public}
	random := entropyReader(l.config.Entropy)
	if j.approverKey != nil {
		var err error
		j.handshake, err = join.NewApprovalJoiner(random, hello, l.approval.private, *j.approverKey)
		if err != nil {
			j.approverKey = nil // the seed has sent an invalid key, so go on as if it had not asked
		}
	}

	if j.approverKey == nil {
		j.handshake = join.NewJoiner(random, hello, j.token)
	}

	j.handshake.Loopback = l.config.Loopback
	j.handshakeStart = l.host.Now()
	j.request = j.handshake.Request()
}

// tickJoin ends an attempt that has timed out, and otherwise sends its request again when that is due.
func (l *Lifecycle) tickJoin() {
	j := l.joining
	// A join cannot time out while it is being stored, because the new cluster may already be on disk. Once the cell has
	// entered that cluster, a timeout only ends the wait for its state, and the cell stays.
	if j == nil || l.Moving() {
		return
	}
	if j.until.Reached(l.host.Now()) {
		l.joinTimedOut()
		return
	}

	if j.committed() || !j.next.Reached(l.host.Now()) { // a cell that has entered the cluster only waits for its state
		return
	}

	// The attempt is suspended while a cell that this one has admitted may still arrive; see waitForJoiner.
	if j.waits && l.awaitsJoiner() {
		j.next = l.host.Now().Add(joinRetry)
		return
	}

	j.waits = false
	if l.host.Now().Sub(j.handshakeStart) >= handshakeLifetime {
		l.handshake()
	}

	j.next = l.host.Now().Add(joinRetry)

	// Cells stay on the network over which they have joined.
	isPrivate := func(address netip.AddrPort) bool { return nat.Private(address.Addr()) }
	onlyPrivate := l.host.Now().Sub(j.began) < privateHeadStart && slices.ContainsFunc(j.addresses, isPrivate)
	for _, address := range j.addresses {
		if onlyPrivate && !isPrivate(address) {
			continue
		}

		// A member of this cell's own cluster identifies itself, even while it boots and without any admission.
		if l.cluster.Joined {
			l.transport.Identify(address)
		}

		// A cell that has lost state cannot move, so it asks to join only if its new identity needs an admission.
		mayJoin := l.config.Lost == "" || l.config.Renewed

		// The first round only identifies, since the seed may be in this cluster already.
		identifiesFirst := l.cluster.Joined && l.host.Now() <= j.began
		if mayJoin && !identifiesFirst {
			l.transport.SendJoin(address, wire.TypeJoin, 0, j.request)
		}
	}
}

// Identified checks whether a seed that claims to be in this cell's cluster accepts this cell as a member. It does the same
// for a saved peer that has a new identity.
func (l *Lifecycle) Identified(id wire.CellID, address netip.AddrPort) {
	if j := l.joining; j != nil && !j.committed() && slices.Contains(j.addresses, address) {
		l.transport.Introduce(id, address, j.nonce)
	} else if (peerSearch{l}).replacesSavedPeer(id, address) {
		l.transport.Introduce(id, address, 0)
	}
}

// Reconnected consumes a PONG that shows the seed to be in this cell's cluster already. The address that answered
// replaces the remembered one.
func (l *Lifecycle) Reconnected(sender wire.CellID, from netip.AddrPort, nonce uint32) bool {
	j := l.joining
	if j == nil || j.committed() || nonce != j.nonce {
		return false
	}

	l.transport.ConfirmAddress(sender, from)
	l.boot.attempt, l.boot.tries = l.host.Now(), 1 // odd attempts prefer a peer that has responded
	l.host.WantSession(sender)
	l.finishJoin(l.connectReply())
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
func (l *Lifecycle) awaitApproval(cluster *join.PublicKey) {
	j := l.joining
	if j.approverKey != nil {
		return // the attempt has switched already
	}
	if l.approval.until.Reached(l.host.Now()) {
		l.config.Entropy(l.approval.private[:])
		l.approval.until = l.host.Now().Add(approvalKeyLifetime)
	}

	code := join.CodeFor(l.approval.private, *cluster)
	j.errno, j.refusal = api.ErrorPending, "waiting for approval: on any member, run `"+
		cmdline.Format("colloid cells approve %s", code.String())+"`"
	j.approverKey, j.next, j.until = cluster, l.host.Now(), min(j.until, l.host.Now().Add(2*joinRefusalWait))
	l.handshake()
}

func (l *Lifecycle) joinDeadline() clock.Instant {
	switch {
	case l.joining == nil, l.Moving():
		return clock.Never
	case l.joining.entered: // no request is left to repeat
		return l.joining.until
	}
	return clock.Earliest(l.joining.next, l.joining.until)
}

// joinTimedOut fails the attempt with the most specific reason that is known.
func (l *Lifecycle) joinTimedOut() {
	j := l.joining
	text := "no answer from " + j.addresses[0].String() + ": is colloid running there and UDP allowed?"
	switch {
	case j.refusal != "":
		text = j.refusal
	case j.entered:
		text = "joined, but the state has not arrived yet\n  See `colloid status`."
	}

	l.finishJoin(controller.Failure(cmp.Or(j.errno, api.ErrorTimeout), text))
}

func (l *Lifecycle) finishJoin(response controller.Response) {
	reply := l.joining.reply
	l.joining = nil
	reply(response)
}

// Receive handles an invitation, a joiner's request, or a seed's reply to this cell's request.
func (l *Lifecycle) Receive(from netip.AddrPort, header wire.Header, payload []byte) {
	if !l.transport.Admissible(from) {
		return
	}
	if header.Type == wire.TypeJoin && join.IsInvitation(payload) {
		l.receiveInvitation(from, payload)
		return
	}
	if header.Type == wire.TypeJoin {
		l.answerJoin(from, header, payload)
		return
	}

	j := l.joining
	if j == nil || j.committed() || !slices.Contains(j.addresses, from) {
		return
	}
	if l.host.Now().Sub(j.handshakeStart) > handshakeLifetime {
		return // the seed has stopped waiting for this cell
	}
	if header.Version < l.config.Versions.Min {
		j.refusal = join.RefusedVersion
		return
	}

	welcome, err := j.handshake.Finish(payload)
	if errors.Is(err, join.ErrFinished) {
		l.handshake() // too many invalid responses; start over
	}
	if err == nil {
		j.seedVersion, j.answered = min(header.Version, l.config.Versions.Max), from
		l.welcomed(welcome)
	}
}

// welcomed acts on the seed's answer: it waits, fails the attempt, or begins the move to the seed's cluster.
func (l *Lifecycle) welcomed(welcome join.Welcome) {
	j := l.joining
	switch {
	case welcome.Pending != nil:
		l.awaitApproval(welcome.Pending)
		return
	case welcome.Collision && j.startup && l.cluster.Joined:
		// No operator asked for this join, so a member does not discard its identity by itself.
		l.finishJoin(controller.Failure(api.ErrorExists,
			"this cell's ID is revoked or another machine uses it\n"+
				"  Remove the cell_id file, restart colloid and join again."))
		return
	case welcome.Collision:
		l.host.Storage().DiscardIdentity(l.host.NextTicket())
		l.finishJoin(controller.Failure(api.ErrorExists, "the cluster already has a cell with the id "+l.config.Self.String()+
			": it was revoked or this disk was cloned\n  Restart colloid to generate a new ID."))
		return
	case welcome.Refused == join.RefusedTooMany:
		j.errno, j.refusal = api.ErrorAgain, welcome.Refused
		j.next = max(j.next, l.host.Now().Add(joinBusyWait))
		return
	case welcome.Refused != "" && welcome.Unauthenticated:
		// The refusal may be forged, so wait briefly for a valid response.
		j.errno, j.refusal = api.ErrorPermission, welcome.Refused
		j.until = min(j.until, l.host.Now().Add(joinRefusalWait))
		return
	case welcome.Refused != "":
		l.finishJoin(controller.Failure(api.ErrorPermission, welcome.Refused))
		return
	case welcome.Key == l.cluster.Key:
		// The seed is in this cluster already. The attempt ends in Reconnected.
		l.host.MergeAdmission(welcome.Admission) // the cell may have a new identity
		l.transport.Identify(j.answered)
		return
	case l.config.Lost != "":
		return // a cell that has lost state stays, because it could not take that state along
	}

	l.admittedElsewhere(welcome)
}

// admittedElsewhere begins the move to the cluster that has admitted this cell, unless the cell must stay for other
// cells or cannot take its configuration along.
func (l *Lifecycle) admittedElsewhere(welcome join.Welcome) {
	j := l.joining
	j.errno, j.refusal = 0, "" // earlier refusals no longer apply
	stays := l.holdForJoiner
	if j.startup {
		stays = l.staysWithCluster
	}
	if stays(welcome) {
		return
	}
	if l.host.WritesPending() {
		l.handshake() // retry after the pending writes are stored
		return
	}

	keys := l.operatorKeys()
	if refusal := l.importRefusal(keys); refusal != "" {
		l.finishJoin(controller.Failure(api.ErrorExists, refusal))
		return
	}

	l.move(welcome, keys)
}

// importRefusal returns the reason this cell's configuration prevents the join, or "".
func (l *Lifecycle) importRefusal(keys []importedKey) string {
	if key := l.host.ConflictedKey(); key != "" {
		return key + " is in conflict on this cell: `" + cmdline.Format("colloid resolve %s", key) + "` first"
	}

	switch {
	case len(keys) > 0 && !l.joining.merge:
		return "this cell has configuration of its own (" + keys[0].name + ")\n  Delete it, or import it with --merge."
	case len(keys) > joinMergeMax:
		return "this cell has too much configuration to import\n  Delete some workloads."
	}

	return ""
}

// move commits to joining another cluster. It blocks further joins and writes, and first persists the keys to import.
func (l *Lifecycle) move(welcome join.Welcome, keys []importedKey) {
	j := l.joining
	contacts := slices.Clone(welcome.Members[:min(len(welcome.Members), PeersMax)])
	if len(contacts) > 0 {
		contacts[0].Address = j.answered // the dialed address is known to work
	}

	moving := &pendingJoin{
		cluster: seal.ClusterID(welcome.Key), from: l.clusterID, sequence: l.host.LastSequence(), contacts: contacts, keys: keys,
		admission: welcome.Admission,
	}

	data := appendPendingJoin(nil, moving)
	if len(data) > pendingJoinSizeMax {
		l.finishJoin(controller.Failure(api.ErrorExists, "this cell has too much configuration to import\n"+
			"  Delete some workloads."))
		return
	}

	j.welcome, j.pendingJoin = welcome, moving
	j.ticket = l.host.NextTicket()
	l.host.Storage().SaveJoining(j.ticket, data)
}

// joinStored continues a join after each of its two storage calls: the first saves the pending join, and the second
// the new cluster.
func (l *Lifecycle) joinStored(err error) {
	j := l.joining
	if j.stored {
		l.clusterStored(err)
		return
	}
	if err != nil {
		l.joinSaveFailed(err)
		return
	}

	j.stored = true
	j.destination = Cluster{Key: j.welcome.Key, Founder: j.welcome.Founder, Joined: true}
	l.config.Entropy(j.destination.Local[:])
	l.saveCluster(j.destination, &j.ticket)
}

// joinSaveFailed aborts a join after a storage error. The cell stays in its current cluster.
func (l *Lifecycle) joinSaveFailed(err error) {
	l.host.StorageResult(err)
	// The attempt may have overwritten the file of an earlier join whose import is unfinished.
	var data []byte
	if l.pendingJoin != nil {
		data = appendPendingJoin(nil, l.pendingJoin)
	}
	l.host.Storage().SaveJoining(l.host.NextTicket(), data)
	l.finishJoin(controller.Failure(api.ErrorIO, "cannot save the cluster membership: "+err.Error()))
}

// clusterStored enters the new cluster once the membership is durable.
func (l *Lifecycle) clusterStored(err error) {
	j := l.joining
	if err != nil {
		l.joinSaveFailed(err)
		return
	}

	// No storage call is pending, but the ticket must stay nonzero to show that the join is committed.
	j.ticket, j.entered = ^uint64(0), true
	j.until = l.host.Now().Add(joinSyncTimeout)
	l.pendingJoin, l.joiner, l.bootstrapTicket, l.bootstrapSaveFailed = j.pendingJoin, lastJoiner{}, 0, false
	l.approval = approvalKey{}
	l.inviteFormerPeers()
	l.enter(j.destination, false)
	l.boot = bootState{joined: true}
	l.host.MergeAdmission(j.welcome.Admission)
	l.meet(j.welcome.Members, j.answered)
	l.startBoot()
	l.boot.peers = slices.Clone(j.pendingJoin.contacts)

	// Save the seed's address first, so that the cell can find the cluster after a crash.
	l.host.Storage().SavePeers(l.host.NextTicket(), l.boot.peers)
	l.host.SaveSnapshot() // replace the previous cluster's snapshot
	l.tickBoot()
	l.host.Log(controller.LevelInfo, "joining cluster "+hex64(l.clusterID))
}

// meet records the addresses of cells that are not in the store yet. The first of members is the seed.
func (l *Lifecycle) meet(members []wire.Contact, dialled netip.AddrPort) {
	for i, contact := range members {
		if contact.ID == l.config.Self || !contact.ID.Valid() {
			continue
		}

		address := contact.Address
		if i == 0 {
			address = dialled // the dialed address is known to work
		}

		if l.members.Get(contact.ID) == nil {
			l.transport.Pending.Put(l.host.Now(), contact.ID, address, true)
			if i == 0 {
				l.transport.Pending.SetVersion(contact.ID, l.joining.seedVersion)
			}
		}
	}
}

// connectReply returns the response to a successful connect. Its count of live members includes this cell.
func (l *Lifecycle) connectReply() controller.Response {
	alive := 1
	l.members.Each(func(m *member) bool {
		if m.MemberState == schema.Alive {
			alive++
		}
		return true
	})
	return controller.JSON(api.ConnectReply{Cluster: hex64(l.clusterID), Members: alive})
}
