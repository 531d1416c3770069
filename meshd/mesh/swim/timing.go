package swim

import "time"

// Failure detection timing. With no loss and a small RTT, a crashed cell is first probed within 2 s (0.8 s on average).
// DEAD follows 2.5 s later with three more reporters, or 5.5 s later without. The worst cases are thus 4.5 s and 7.5 s.
const (
	// probeInterval is the interval between scheduled probes. Idle traffic is one PING and one PONG per cell per
	// interval.
	probeInterval = time.Second
	// slotInterval is how often a cell is probed by its ring predecessor.
	slotInterval = 2 * probeInterval
	// probeTimeoutMin covers a continental path with queueing. A shorter timeout would fire on scheduling delays.
	probeTimeoutMin = 500 * time.Millisecond
	// probeTimeoutRoundTrips allows for RTT variance.
	probeTimeoutRoundTrips = 3
	// probeTimeoutMax keeps an outlier RTT sample from delaying detection. It allows for a satellite link (0.6 s).
	probeTimeoutMax = 2 * time.Second
	// stretchedTimeoutMax caps a timeout stretched by the health multiplier.
	stretchedTimeoutMax = 4 * time.Second
	// suspicionTimeout is the time from a missed PONG to DEAD. It spans a garbage collection, a VM snapshot or a brief
	// spanning-tree change.
	suspicionTimeout = 5 * time.Second
	// suspicionFloor applies once suspicionReporters more cells have failed to reach the target, which rules out a
	// single bad path.
	suspicionFloor = 2 * time.Second
	// extension is granted once to a suspect that still sends but does not respond.
	extension = suspicionTimeout
	// nonceLifetime is how long late PONGs are accepted. It exceeds every timeout so that a slow path's RTT can be
	// learned.
	nonceLifetime = 8 * time.Second
	// answerMin is how long a request must be unanswered to count as evidence of isolation.
	answerMin = time.Second
	// pauseMin is the gap between ticks that indicates a suspended process.
	pauseMin = 2 * time.Second
	// lateMin is the tick delay that worsens the Lifeguard health score.
	lateMin = 500 * time.Millisecond
	// tellInterval is the minimum interval between TellStatus calls for one cell.
	tellInterval = 500 * time.Millisecond
	// observationLifetime is the maximum age of the observed address in a PING.
	observationLifetime = 60 * time.Second
	// freshContact is how recent a PONG must be to override an incoming suspicion.
	freshContact = probeInterval
	// evidenceLifetime is how recently some peer must have responded for this cell to declare another DEAD.
	evidenceLifetime = 3 * probeInterval
	// isolationMin is the time without any response after which a cell is isolated.
	isolationMin = suspicionTimeout
	// deadInterval is how often a DEAD member is probed. Otherwise the halves of a healed partition would never
	// reconnect.
	deadInterval = 5 * probeInterval
	// onlookerDelayMin and onlookerDelayPerMember spread out the probes of uninvolved cells, to at most 100 per second
	// across the cluster.
	onlookerDelayMin       = time.Second
	onlookerDelayPerMember = 10 * time.Millisecond
	onlookerDelayMax       = 10 * time.Second
	// deathsWindow is the period in which a cell's third death needs two reporters.
	deathsWindow = 10 * time.Minute
)

const (
	// indirectProbeCount is the number of helpers in a full round.
	indirectProbeCount = 3
	// suspicionReporters is the number of additional reporters that shortens a suspicion. It needs a cluster of five or
	// more.
	suspicionReporters = 3
	// predecessorsMax is the number of ring predecessors that probe a suspect at once. It exceeds suspicionReporters in
	// case some miss the report or made it.
	predecessorsMax = 5
	// suspectRounds is the number of failed full rounds before SUSPECT is published. At 5% loss, each round cuts false
	// positives 1600-fold.
	suspectRounds = 2
	// quietRounds is the number of scheduled probes after a process pause during which DEAD is not declared.
	quietRounds = 2
	// healthMax is the largest Lifeguard timeout multiplier.
	healthMax = 8
	// roundsMax limits the cells that are probed indirectly at once. The rest are queued.
	roundsMax = 32
	// outstandingMax bounds the nonces that may still be answered; the oldest is overwritten.
	outstandingMax = 512
	// relaysMax limits concurrent indirect probes. Further requests are ignored.
	relaysMax = 64
	// rotationSkipsMax limits the members that one tick skips when choosing a probe target.
	rotationSkipsMax = 32
)
