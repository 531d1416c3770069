package blockd

import (
	"bufio"
	"encoding/binary"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/volumed/blockd/replica"
)

const (
	// gatherTime lets the heartbeats of all volumes, which tick at the same instants, share one packet.
	gatherTime = 3 * time.Millisecond
	// heartbeatsMax limits the heartbeats that wait for one replica.
	heartbeatsMax = 8
	// pulseHeaderSize is the size of the two replica IDs that precede each message of a pulse.
	pulseHeaderSize = 16
)

// A pulse is the connection that carries the heartbeats of all volumes to one other host. On a volume's own connection they
// would wait behind megabytes of entries, and on a slow link every lease would arrive expired.
type pulse struct {
	sender
	daemon  *Daemon
	links   int                  // that use it; guarded by pulses.mutex
	sponsor atomic.Pointer[link] // the last link that wanted it connected
}

// send queues a link's heartbeat. If the pulse is not connected, it starts to connect and returns false.
func (p *pulse) send(l *link, m *replica.Message) bool {
	defer signal(p.wake)
	p.sponsor.Store(l)
	p.expectsMore.Store(true)

	var header [pulseHeaderSize]byte
	binary.LittleEndian.PutUint64(header[:], m.From)
	binary.LittleEndian.PutUint64(header[8:], m.To)
	return p.isConnected.Load() && p.enqueue(header[:], m)
}

func (p *pulse) greeting() hello {
	greeting := p.sponsor.Load().greeting()
	greeting.IsPulse = true
	return greeting
}

// pulses holds the pulses of a daemon. The zero value is ready to use.
type pulses struct {
	mutex  sync.Mutex
	byHost map[hostID]*pulse
	links  map[remoteID]*link
}

// hostID includes the addresses, because hosts that were cloned from one image may have the same key.
type hostID struct{ key, address, fallback string }

// remoteID includes the key, so that a host can speak only for its own replicas.
type remoteID struct {
	key     string
	replica uint64
}

func (l *link) hostID() hostID     { return hostID{string(l.key), l.address, l.fallback} }
func (l *link) remoteID() remoteID { return remoteID{string(l.key), l.peer.Replica} }

// join returns the pulse for a new link.
func (ps *pulses) join(l *link) *pulse {
	ps.mutex.Lock()
	defer ps.mutex.Unlock()
	if ps.links == nil {
		ps.byHost = map[hostID]*pulse{}
		ps.links = map[remoteID]*link{}
	}

	p := ps.byHost[l.hostID()]
	if p == nil {
		p = &pulse{daemon: l.volume.daemon}
		p.init(l.volume.daemon, l.peer)
		ps.byHost[l.hostID()] = p
		go p.run(p.greeting)
	}

	p.links++
	ps.links[l.remoteID()] = l
	return p
}

// leave closes the pulse of a link, unless others use it.
func (ps *pulses) leave(l *link) {
	ps.mutex.Lock()
	defer ps.mutex.Unlock()
	if ps.links[l.remoteID()] == l {
		delete(ps.links, l.remoteID())
	}

	l.pulse.links--
	if l.pulse.links == 0 {
		l.pulse.cancel()
		delete(ps.byHost, l.hostID())
	}
}

// receive passes on the heartbeats from the host with a key, until its connection fails.
func (ps *pulses) receive(conn io.ReadWriter, key []byte) {
	if _, err := conn.Write([]byte{0}); err != nil { // see greet
		return
	}

	stream := bufio.NewReader(conn)
	remote := remoteID{key: string(key)}
	for {
		var header [pulseHeaderSize]byte
		if _, err := io.ReadFull(stream, header[:]); err != nil {
			return
		}
		m, err := readMessage(stream)
		if err != nil || !m.IsHeartbeat() {
			slog.Debug("closing a connection that has delivered no valid heartbeat", "error", err)
			return
		}

		if m.Heartbeat != nil {
			ps.hear(remote.key, m.Heartbeat)
			continue
		}

		m.From = binary.LittleEndian.Uint64(header[:])
		m.To = binary.LittleEndian.Uint64(header[8:])
		remote.replica = m.From
		if l := ps.find(remote); l != nil {
			l.deliver(m)
		}
	}
}

// find returns the link to a replica, or nil.
func (ps *pulses) find(remote remoteID) *link {
	ps.mutex.Lock()
	defer ps.mutex.Unlock()
	return ps.links[remote]
}

// hear passes the beats from the host with a key to their volumes, and answers for all that are not busy at once.
func (ps *pulses) hear(key string, h *replica.Heartbeat) {
	answers := heartbeats{}
	for _, b := range h.Beats {
		remote := remoteID{key, b.Leader}
		if h.IsAnswer {
			remote.replica = b.Follower
		}

		l := ps.find(remote)
		if l != nil && !l.volume.tryHandle(func() { l.hear(h, b, answers) }) {
			single := *h
			single.Beats = []replica.Beat{b}
			l.deliver(&replica.Message{Heartbeat: &single})
		}
	}

	answers.answer(h)
}

// deliver never waits, because a volume that is busy under its mutex must not cost the others their leases.
func (l *link) deliver(m *replica.Message) {
	select {
	case l.heartbeats <- m:
	default:
	}
}

func (l *link) handleHeartbeats() {
	for {
		select {
		case m := <-l.heartbeats:
			l.volume.handle(func() { l.handleHeartbeat(m) })
		case <-l.ctx.Done():
			return
		}
	}
}

func (l *link) handleHeartbeat(m *replica.Message) {
	h := m.Heartbeat
	if h == nil {
		l.volume.space.Receive(m)
		return
	}

	answers := heartbeats{}
	l.hear(h, h.Beats[0], answers)
	answers.answer(h)
}
