package network

import (
	"net/netip"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
)

// A peer's claim on an address makes this host refuse or redirect its containers' traffic to that address. It therefore
// counts only after the peer has returned a random token that was sent there.

const (
	// A challenge without an answer is repeated after challengeDelayMin, and then ever more rarely.
	challengeDelayMin = 250 * time.Millisecond
	challengeDelayMax = 5 * time.Minute
	// proofLifetime outlasts an outage of the peer's meshd, but ends if the address passes to another machine.
	proofLifetime = time.Hour
	// proofGrace is how long bpfd keeps an address whose proof was lost in a restart of meshd.
	proofGrace = time.Minute
)

// proof is the evidence for one address of a peer.
type proof struct {
	token   controller.Token // of the last challenge
	delay   time.Duration
	due     clock.Instant // of the next challenge
	expires clock.Instant
	// isProven is set from an answer until expires. Before the first answer, expires ends the grace.
	isProven bool
}

// updateProofs keeps the evidence for the addresses that a peer still claims.
func (c *Controller) updateProofs(p *peer) {
	now, previous := c.host.Now(), p.proofs
	p.proofs = make(map[netip.Addr]*proof, len(p.claim.Addresses))
	for _, address := range p.claim.Addresses {
		p.proofs[address] = previous[address]
		if p.proofs[address] == nil {
			p.proofs[address] = &proof{due: now, expires: now.Add(proofGrace)}
		}
	}
}

// challenge sends the challenges of a peer that are due, and notes the proofs that have expired.
func (c *Controller) challenge(p *peer) {
	now := c.host.Now()
	for _, address := range p.claim.Addresses {
		proof := p.proofs[address]
		if proof.expires.Reached(now) {
			proof.isProven, proof.expires = false, clock.Never
			c.changed()
		}

		// A peer that returns is challenged at once.
		if p.observed.health == dead {
			proof.delay, proof.due = 0, now
		} else if proof.due.Reached(now) {
			proof.token = c.paths.Challenge(p.id, address)
			proof.delay = min(max(2*proof.delay, challengeDelayMin), challengeDelayMax)
			proof.due = now.Add(proof.delay)
		}
	}
}

func (c *Controller) receiveChallenge(from wire.CellID, payload []byte) {
	if len(payload) == len(controller.Token{}) {
		c.host.Send(from, wire.TypeAddressProof, payload)
	}
}

func (c *Controller) receiveProof(from wire.CellID, payload []byte) {
	p := c.peer(from)
	if p == nil || len(payload) != len(controller.Token{}) || controller.Token(payload) == (controller.Token{}) {
		return
	}

	now := c.host.Now()
	for _, address := range p.claim.Addresses {
		if earlier := p.proofs[address]; earlier.token == controller.Token(payload) {
			if !earlier.isProven {
				c.changed()
			}
			*earlier = proof{isProven: true, due: now.Add(proofLifetime / 4), expires: now.Add(proofLifetime)}
		}
	}
}
