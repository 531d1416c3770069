package lifecycle

import (
	"bytes"
	"net/netip"

	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/join"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// answerJoin handles a join request on the seed.
func (l *Lifecycle) answerJoin(from netip.AddrPort, header wire.Header, payload []byte) {
	// This cell has received its own request.
	if j := l.joining; j != nil && !j.committed() && bytes.Equal(payload, j.request) {
		l.joinedItself(from)
		return
	}

	clusterKeyUnsaved := l.bootstrapTicket != 0 || l.bootstrapSaveFailed
	if l.phase != Active || l.Moving() || clusterKeyUnsaved {
		return // cannot admit cells right now; the joiner will retry
	}

	policy := l.admission.Policy(from.Addr())
	policy.Outdated = header.Version < l.config.Versions.Min
	answer, ok := l.seed.Answer(l.host.Now(), from, payload, policy, func(hello join.Hello) (join.Welcome, bool) {
		// A cell's ID must derive from its key.
		if hello.Key.ID() != hello.Self || !l.mayWelcome(hello, from) {
			return join.Welcome{}, false
		}
		answer := l.welcome(hello, from)
		l.transport.Pending.SetVersion(hello.Self, min(header.Version, l.config.Versions.Max))
		// With neither, the admission could not be stored. The request is then dropped, and the joiner retries.
		decided := answer.Collision || answer.Admission != nil
		return answer, decided
	})
	if !ok {
		l.JoinsDropped++
		return
	}

	l.transport.SendJoin(from, wire.TypeJoinReply, header.Nonce, answer)
}

// joinedItself handles a join request that looped back to this cell. A DNS name may resolve to several cells including
// this one, so the attempt fails only if no other address remains.
func (l *Lifecycle) joinedItself(from netip.AddrPort) {
	j := l.joining
	refusal, errno := "the address belongs to this cell itself: specify another machine of the cluster", api.ErrorInvalid
	if !l.transport.IsOwnAddress(from) {
		refusal = from.String() + " echoed the request: it is either not running colloid or is this cell " +
			"behind a NAT; name another machine of the cluster"
		errno = api.ErrorUnreachable
	}

	if len(j.addresses) == 1 && !j.committed() {
		l.finishJoin(controller.Failure(errno, refusal))
		return
	}

	j.refusal = refusal
}

// welcomeMembers limits the contacts sent to a joiner. One reachable contact is enough (BOOT-2).
const welcomeMembers = join.MembersMax

// welcome admits an authorized joiner, and returns the cluster's secret and some contacts, this cell's first. It
// reports a collision instead if the joiner's ID is revoked or belongs to another machine.
func (l *Lifecycle) welcome(hello join.Hello, from netip.AddrPort) join.Welcome {
	if hello.Self == l.config.Self {
		return join.Welcome{Collision: true}
	}

	view := l.host.Record(hello.Self)

	// Without a status, the holder of the ID may be gone, so a contact alone does not make a collision.
	idInUse := view.isMember() && view.Status != nil
	// The same secret hash means that the machine is joining again.
	if idInUse && view.Contact.SecretHash != hello.SecretHash {
		return join.Welcome{Collision: true}
	}
	if l.host.Revoked(hello.Self) {
		return join.Welcome{Collision: true}
	}

	admission := l.host.Admit(hello.Key)
	if admission == nil {
		return join.Welcome{} // the joiner will retry
	}

	l.transport.Pending.Greet(l.host.Now(), hello.Self, from)
	l.noteJoiner(hello.Self)
	welcome := join.Welcome{Key: l.cluster.Key, Founder: l.cluster.Founder, Admission: admission, Empty: l.empty()}

	// The joiner takes the first contact for its seed. A running daemon always has an address.
	if own := l.transport.Addresses(); len(own) > 0 {
		welcome.Members = append(welcome.Members, wire.Contact{ID: l.config.Self, Address: own[0].Address})
	}

	var found [welcomeMembers]*member
	skip := func(m *member) bool { return m.MemberState != schema.Alive || !m.Address.IsValid() }
	for _, m := range l.members.Random(l.config.Random, welcomeMembers-1, found[:0], skip) {
		welcome.Members = append(welcome.Members, wire.Contact{ID: m.ID, Address: m.Address})
	}

	l.host.Log(controller.LevelInfo, "cell "+hello.Self.String()+" joins from "+from.String())
	return welcome
}
