package replica

import (
	"math"
	"os"
	"time"

	"colloid.net/volumed/blockd/store"
)

// The values of a ticket's object, besides the ID of its winner.
const (
	ticketFree    = 0
	ticketRetired = math.MaxUint64
)

// witnessTimeout is how long a replica waits for an answer.
const witnessTimeout = 3 * time.Second

type objectName struct{ witness, number uint64 }

func nameOf(t store.Ticket) objectName { return objectName{t.Witness, t.Number} }

// simWitnesses holds the objects of all witnesses that a world has had.
type simWitnesses struct {
	current   uint64 // 0 for none
	objects   map[objectName]uint64
	downUntil time.Duration
	blocked   *cell // cannot reach them
	lies      bool  // every claim succeeds
}

// witnessLink implements Witnesses. It loses requests and answers, and a request can arrive long after its sender has died.
type witnessLink struct{ *cell }

func (l witnessLink) request(serve func() error, done func(error)) {
	l.counts["witness requests"]++
	delay := 25*time.Millisecond + l.latency()
	if !l.calm && l.random.IntN(10) == 0 {
		delay = l.upTo(20 * time.Second)
	}

	isLost := l.now < l.witnesses.downUntil || l.witnesses.blocked == l.cell
	var answer error
	if !isLost {
		l.after(delay, func() { answer = serve() })
	}

	if isLost || 2*delay > witnessTimeout || (!l.calm && l.random.IntN(10) == 0) {
		l.counts["witness timeouts"]++
		l.later(witnessTimeout, func() { done(os.ErrDeadlineExceeded) })
		return
	}
	l.later(2*delay, func() { done(answer) })
}

func (l witnessLink) Current() uint64 { return l.witnesses.current }

func (l witnessLink) Issue(witness uint64, done func(uint64, error)) {
	number := l.random.Uint64()
	l.request(func() error {
		l.witnesses.objects[objectName{witness, number}] = ticketFree
		return nil
	}, func(err error) { done(number, err) })
}

func (l witnessLink) Check(t store.Ticket, done func(error)) {
	l.request(func() error {
		if value, exists := l.witnesses.objects[nameOf(t)]; !exists || value != ticketFree {
			return ErrRefused
		}
		return nil
	}, done)
}

func (l witnessLink) Claim(t store.Ticket, replica uint64, done func(error)) {
	l.request(func() error {
		value, exists := l.witnesses.objects[nameOf(t)]
		isAvailable := exists && (value == ticketFree || value == replica)
		if !isAvailable && !l.witnesses.lies {
			l.counts["refused claims"]++
			return ErrRefused
		}

		l.counts["won claims"]++
		l.witnesses.objects[nameOf(t)] = replica
		return nil
	}, done)
}

func (l witnessLink) Retire(t store.Ticket, done func(error)) {
	l.request(func() error {
		l.counts["retired tickets"]++
		l.witnesses.objects[nameOf(t)] = ticketRetired
		return nil
	}, done)
}
