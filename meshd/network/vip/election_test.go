package vip

import (
	"slices"
	"testing"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// testGateway is an election with a gwd that announces the address one heartbeat after it was asked to.
type testGateway struct {
	election
	id        wire.CellID
	fitness   uint16
	side      int // gateways hear each other if they are on the same side
	announces bool
}

// segment is a set of gateways for one address. Among equals, the highest ID wins.
type segment struct {
	now      clock.Instant
	gateways []*testGateway
	gaps     int // heartbeats at which no gateway announced the address
}

func (s *segment) add(id wire.CellID) *testGateway {
	g := &testGateway{id: id, fitness: able | preferred}
	g.listenUntil = s.now.Add(heartbeatTimeout)
	s.gateways = append(s.gateways, g)
	return g
}

func (s *segment) run(d time.Duration) {
	for range d / heartbeatInterval {
		s.now = s.now.Add(heartbeatInterval)
		for _, g := range s.gateways {
			g.heard = map[wire.CellID]heartbeat{}
			for _, other := range s.gateways {
				if other != g && other.side == g.side {
					g.heard[other.id] = heartbeat{other.own, s.now}
					g.highest = max(g.highest, other.own.Term)
				}
			}
		}

		for _, g := range s.gateways {
			fitness := g.fitness
			g.announces = g.is(claiming)
			if g.announces && fitness&able != 0 {
				fitness |= holding
			}
			g.decide(s.now, g.id, fitness, func(id wire.CellID) uint64 { return uint64(id) })
		}

		if len(s.announcers()) == 0 {
			s.gaps++
		}
	}
}

func (s *segment) announcers() (ids []wire.CellID) {
	for _, g := range s.gateways {
		if g.announces {
			ids = append(ids, g.id)
		}
	}
	return ids
}

// settle runs until the election must have ended, and checks which gateways announce the address.
func (s *segment) settle(t *testing.T, want ...wire.CellID) {
	t.Helper()
	s.run(3 * time.Second)
	if got := s.announcers(); !slices.Equal(got, want) {
		t.Fatalf("gateways %v announce the address, want %v", got, want)
	}
}

// newSegment returns two gateways, of which the second holds the address.
func newSegment(t *testing.T) (s *segment, standby, holder *testGateway) {
	s = &segment{now: clock.Instant(time.Hour)}
	standby, holder = s.add(1), s.add(2)
	s.settle(t, 2)
	s.gaps = 0
	return s, standby, holder
}

func TestAddressStaysWhenAGatewayIsAdded(t *testing.T) {
	s, _, holder := newSegment(t)
	term := holder.own.Term
	s.add(3)
	s.settle(t, 2)
	if holder.own.Term != term {
		t.Errorf("the term went from %d to %d, so the address was announced again", term, holder.own.Term)
	}
}

func TestDrainedGatewayServesUntilItsSuccessorDoes(t *testing.T) {
	s, _, holder := newSegment(t)
	holder.fitness = able
	s.settle(t, 1)
	holder.fitness = able | preferred
	s.settle(t, 1)
	if s.gaps != 0 {
		t.Errorf("no gateway announced the address for %d heartbeats", s.gaps)
	}
}

func TestLastAbleGatewayServesEvenIfDrained(t *testing.T) {
	s, standby, holder := newSegment(t)
	standby.fitness, holder.fitness = able, 0
	s.settle(t, 1)
	standby.fitness = 0
	s.settle(t)
}

func TestHealedPartitionLeavesOneHolderWithANewTerm(t *testing.T) {
	s, standby, holder := newSegment(t)
	holder.side = 1
	s.settle(t, 1, 2)
	term := standby.own.Term
	holder.side = 0
	s.settle(t, 1) // it took the address last, so most neighbors have its MAC
	if standby.own.Term <= term {
		t.Errorf("the term is still %d, so neighbors with the loser's MAC are not corrected", standby.own.Term)
	}
}

func TestNewGatewayListensBeforeItClaims(t *testing.T) {
	s := &segment{now: clock.Instant(time.Hour)}
	g := s.add(1)
	s.run(heartbeatTimeout - heartbeatInterval)
	if g.is(claiming) {
		t.Error("the gateway claimed the address before it could have heard the holder")
	}
	s.settle(t, 1)
}
