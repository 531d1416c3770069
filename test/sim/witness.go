package sim

import (
	"math"
	"os"
	"slices"
	"time"

	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
)

const (
	witnessID      = 1
	witnessLatency = 20 * time.Millisecond // in each direction
	witnessTimeout = 3 * time.Second
)

// The states of a ticket, besides the ID of its winner.
const (
	ticketFree    = 0
	ticketRetired = math.MaxUint64
)

// witness is a service outside the cluster, which partitions do not affect. Package replica simulates witnesses
// that are slow or lose data.
type witness struct {
	tickets   []uint64 // by number
	isDown    bool
	isFailing bool // the machines have noticed that it is down
}

// SetWitness adds the witness to the policy of all machines, or removes it.
func (w *World) SetWitness(isSet bool) {
	w.options.Witness = isSet
	w.announceWitness()
}

// SetWitnessDown makes all requests to the witness time out, or ends that fault.
func (w *World) SetWitnessDown(isDown bool) {
	w.witness.isDown = isDown

	// These are the longest times until blockd's next probe has a result.
	delay := 10 * time.Second
	if isDown {
		delay = 2 * time.Minute
	}
	w.After(delay, w.announceWitness)
}

// CutWitness makes the machine's requests to the witness time out, or ends that fault.
func (n *Node) CutWitness(isCut bool) { n.lacksWitness = isCut }

// CouldGoOnAlone reports whether each of the machine's replicas holds the casting vote, or could win it.
func (n *Node) CouldGoOnAlone() bool {
	return !slices.ContainsFunc(n.blockd.replicas, func(r *blockReplica) bool {
		holdsVote := r.process != nil && r.sent.GetCastingVote().GetHeld()
		return r.sent.GetFormatted() && !holdsVote && !n.blockd.canWinTickets(r.identity.Replica)
	})
}

func (w *World) announceWitness() {
	w.witness.isFailing = w.witness.isDown
	for _, n := range w.nodes {
		if n.Up() {
			n.blockd.announce()
		}
	}
}

func (w *World) describeWitness() *blockpb.Witness {
	if !w.options.Witness {
		return nil
	}
	return &blockpb.Witness{Id: witnessID, Url: "https://witness.example", Failing: w.witness.isFailing, Problem: "timeout"}
}

// canWinTickets reports whether one of the machine's replicas could now win the casting vote.
func (b *blockd) canWinTickets(id uint64) bool {
	witness := &b.node.world.witness
	i := slices.IndexFunc(b.replicas, func(r *blockReplica) bool { return r.identity.Replica == id && r.process != nil })
	if i < 0 {
		return false
	}

	tickets := b.replicas[i].process.Status().Casting.Tickets
	isRefused := func(t store.Ticket) bool {
		if t.Witness == 0 {
			return t.Replica != id
		}
		return witness.isDown || b.node.lacksWitness || !witness.isAvailable(t, id)
	}
	return len(tickets) > 0 && !slices.ContainsFunc(tickets, isRefused)
}

func (w *witness) isAvailable(t store.Ticket, id uint64) bool {
	return w.tickets[t.Number] == ticketFree || w.tickets[t.Number] == id
}

// witnessLink implements replica.Witnesses for one process.
type witnessLink struct {
	world   *World
	node    *Node
	isAlive func() bool
}

func (l witnessLink) request(serve func(*witness) error, done func(error)) {
	w := l.world
	w.After(witnessLatency, func() {
		delay, err := witnessTimeout, os.ErrDeadlineExceeded
		if !w.witness.isDown && !l.node.lacksWitness {
			delay, err = witnessLatency, serve(&w.witness)
		}

		w.After(delay, func() {
			if l.isAlive() {
				done(err)
			}
		})
	})
}

func (l witnessLink) Current() uint64 {
	if !l.world.options.Witness || l.world.witness.isFailing {
		return 0
	}
	return witnessID
}

func (l witnessLink) Issue(_ uint64, done func(uint64, error)) {
	var number uint64
	l.request(func(w *witness) error {
		number = uint64(len(w.tickets))
		w.tickets = append(w.tickets, ticketFree)
		return nil
	}, func(err error) { done(number, err) })
}

func (l witnessLink) Check(t store.Ticket, done func(error)) { l.Claim(t, ticketFree, done) }

func (l witnessLink) Claim(t store.Ticket, id uint64, done func(error)) {
	l.request(func(w *witness) error {
		if !w.isAvailable(t, id) {
			return replica.ErrRefused
		}
		w.tickets[t.Number] = id
		return nil
	}, done)
}

func (l witnessLink) Retire(t store.Ticket, done func(error)) {
	l.request(func(w *witness) error {
		w.tickets[t.Number] = ticketRetired
		return nil
	}, done)
}
