package cell

import (
	"bytes"
	"net/netip"

	"colloid.net/ipc/api"
	"colloid.net/meshd/join"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
)

// answerJoin handles a join request on the seed.
func (c *Cell) answerJoin(from netip.AddrPort, header wire.Header, payload []byte) {
	if j := c.joining; j != nil && j.ticket == 0 && bytes.Equal(payload, j.request) {
		c.joinedItself(from)
		return
	}
	if c.phase != Active || c.moving() || c.founding != 0 || c.unfounded {
		return // cannot admit cells right now; the joiner will retry
	}
	policy := c.admission.Policy(from.Addr())
	policy.Outdated = header.Version < c.config.Versions.Min
	answer, ok := c.seed.Answer(c.now, from, payload, policy, func(hello join.Hello) (join.Welcome, bool) {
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
	c.sendJoin(from, wire.TypeJoinReply, header.Nonce, answer)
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
	welcome := join.Welcome{Key: c.cluster.Key, Empty: c.empty()}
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
