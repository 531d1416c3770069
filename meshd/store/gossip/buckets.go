package gossip

import (
	"colloid.net/internal/ratelimit"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
)

// Per-actor rate limit, and the number of actors tracked.
const (
	ActorRate  = 50 // changes per second
	ActorBurst = 200
	actorsMax  = 1024 // a power of two
	actorWays  = 4
)

// buckets holds a token bucket per actor, using the generic cell rate algorithm. In a full set, the actor with the most
// tokens is evicted.
type buckets struct {
	seed  uint64
	table []bucket
}

type bucket struct {
	actor  wire.CellID
	tokens ratelimit.Bucket
}

func (b *buckets) init(seed uint64) {
	b.seed, b.table = seed|1, make([]bucket, actorsMax)
}

// allow takes a token from the actor's bucket, and reports whether there was one. An untracked actor gets a full
// bucket.
func (b *buckets) allow(now clock.Instant, actor wire.CellID) bool {
	start := int(mix(uint64(actor), b.seed)%(actorsMax/actorWays)) * actorWays
	set := b.table[start:][:actorWays]
	mine := &set[0]
	for i := range set {
		if set[i].actor == actor {
			mine = &set[i]
			break
		}
		if set[i].tokens < mine.tokens { // a smaller value means more tokens
			mine = &set[i]
		}
	}

	if mine.actor != actor {
		*mine = bucket{actor: actor}
	}

	return mine.tokens.Take(int64(now), ratelimit.PerSecond(ActorRate, ActorBurst), 1)
}
