// Package helperlink is meshd's end of the connection to a helper. It owns the rings, sequence numbers, heartbeats
// and descriptor requests. Package internal/helper is the other end and describes the message conventions.
package helperlink

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/ring"
	"colloid.net/meshd/controller"
)

const (
	// HeartbeatInterval is how often the owner of a Link must call Heartbeat.
	HeartbeatInterval = 5 * time.Second
	// Counting missed heartbeats, not time, keeps a suspended host from blaming its helpers.
	missedMax = 2
	// UnresponsiveAfter is how long an idle helper may leave a heartbeat unanswered.
	UnresponsiveAfter = missedMax * HeartbeatInterval
	// eventsPerWake bounds the time that one helper keeps the event loop from other work.
	eventsPerWake = 256
	sendRetry     = 20 * time.Millisecond
)

// Event is a helper's generated event message.
type Event interface {
	proto.Message
	GetAcknowledged() uint64
}

// Client translates between one helper and its controllers. Its methods run on the event loop inside Loop.Do, so
// they may call controllers directly.
type Client[E Event] interface {
	// Connected starts a connection. The helper may have restarted, so send the full desired state again.
	Connected()
	// Event handles an event. An error closes the connection.
	Event(E) error
	// Retry is called soon after a Send failed because the ring was full.
	Retry()
	Disconnected()
}

// Loop is meshd's event loop.
type Loop interface {
	// Post queues f for the loop. It may be called from any goroutine.
	Post(f func())
	// Do runs f at once with the cell's clock updated, then lets the cell process the changes.
	Do(f func())
	WatchEventfd(fd int, ready func()) error
	Unwatch(fd int)
	// SetHelper reports a change of the helper's state, except for the Expected field.
	SetHelper(name string, state controller.HelperState)
}

// Link is the channel to one helper. It outlives individual connections. Unless noted otherwise, its methods must be
// called on the event loop.
type Link struct {
	// OnRestart, if set, is called when the helper announces a restart. It calls proceed when the helper may exit.
	OnRestart func(proceed func())
	// OnIdle, if set, is called after each event that leaves no command unacknowledged.
	OnIdle func()

	name   string
	loop   Loop
	log    *slog.Logger
	client interface {
		Connected()
		Retry()
		Disconnected()
	}
	deliver func(record []byte) error
	state   controller.HelperState

	hasConnected bool
	isReady      bool      // the helper has reported its state on this connection
	awaySince    time.Time // when the helper last stopped being ready, or when meshd started

	isDialed  atomic.Bool // Dial makes the connections, and can start the helper
	isResting atomic.Bool // see Rest

	ring     *ring.Link // nil while disconnected
	buffer   []byte
	sequence uint64
	waiting  bool // an acknowledgement is outstanding
	missed   int
	retrying bool
	exiting  *ring.Link // the last connection on which a restart was announced
	lastTag  uint64
	requests map[uint64]*request
}

// New returns a disconnected link to the helper called name. Call Bind before Serve.
func New(name string, loop Loop, log *slog.Logger) *Link {
	return &Link{name: name, loop: loop, log: log.With("helper", name), requests: map[uint64]*request{}, awaySince: time.Now()}
}

// Bind makes client the receiver of l's events. feature names, for status, what the cell lacks without the helper.
func Bind[E Event](l *Link, feature string, client Client[E]) {
	l.client, l.state.Feature = client, feature
	l.deliver = func(record []byte) error {
		event, empty, err := ring.Unmarshal[E](record)
		if err != nil {
			return err
		}
		if r := l.ring; event.GetAcknowledged() == ring.Restart && l.exiting != r && l.OnRestart != nil {
			l.exiting = r
			l.markAway()
			l.loop.Do(func() { l.OnRestart(func() { l.allowExit(r) }) })
		}

		l.acknowledged(event.GetAcknowledged())
		if !empty {
			l.loop.Do(func() { err = client.Event(event) })
		}
		if l.OnIdle != nil && l.IsIdle() {
			l.loop.Do(l.OnIdle)
		}

		return err
	}
}

// Serve uses conn as the connection to the helper, replacing the previous one, and returns when it is closed. It
// takes ownership of conn and must run on its own goroutine.
func (l *Link) Serve(conn *net.UnixConn) {
	r, err := ring.Accept(conn)
	if err != nil {
		l.log.Warn("helper handshake failed", "error", err)
		conn.Close()
		return
	}

	l.loop.Post(func() { l.attach(r) })
	err = l.receiveFDs(r)
	l.loop.Post(func() { l.fail(r, err) })
}

func (l *Link) attach(r *ring.Link) {
	if r.Err() != nil { // it must not replace a newer connection whose handshake overtook it
		r.Close()
		return
	}

	l.Close()
	if err := l.loop.WatchEventfd(r.Notify(), func() { l.drain(r) }); err != nil {
		l.log.Error("cannot watch the helper connection", "error", err)
		r.Close()
		return
	}

	l.ring, l.buffer, l.sequence, l.waiting, l.missed = r, make([]byte, ring.RecordMax), 0, false, 0
	l.hasConnected = true
	l.isResting.Store(false)
	l.Report()
	l.loop.Do(l.client.Connected)
	l.drain(r)
}

func (l *Link) fail(r *ring.Link, err error) {
	if l.ring != r {
		return
	}
	if err != io.EOF && !errors.Is(err, ring.ErrClosed) {
		l.log.Warn("helper connection closed", "error", err)
	}
	l.Close()
}

// Close drops the current connection, if there is one.
func (l *Link) Close() {
	if l.ring == nil {
		return
	}

	l.loop.Unwatch(l.ring.Notify())
	l.ring.Close()
	l.ring = nil
	l.markAway()
	for tag := range l.requests {
		l.RejectFD(tag, fmt.Errorf("%s exited before it answered", l.name))
	}

	l.loop.Do(l.client.Disconnected)
	l.Report()
}

func (l *Link) drain(r *ring.Link) {
	for range eventsPerWake {
		if l.ring != r {
			return
		}

		n, ok, err := r.Receive(l.buffer)
		if ok {
			err = l.deliver(l.buffer[:n])
		}
		if err != nil {
			l.fail(r, err)
		}
		if !ok {
			return
		}
	}

	l.loop.Post(func() { l.drain(r) })
}

// Describe records the helper's version and the features that it cannot provide on this host, for status. It implies
// MarkReady.
func (l *Link) Describe(version string, degradations []string) {
	l.state.Version, l.state.Degradations = version, degradations
	l.MarkReady()
	l.Report()
}

// MarkReady records that the helper has reported its whole state, and so can serve requests.
func (l *Link) MarkReady() { l.isReady = l.Steady() }

// markAway keeps the time of the first failure, so a helper that crashes at every start does not count as starting for ever.
func (l *Link) markAway() {
	if l.isReady {
		l.isReady = false
		l.awaySince = time.Now()
	}
}

// IsStarting reports whether the helper is not ready, and has been so for less than limit.
func (l *Link) IsStarting(limit time.Duration) bool {
	return !l.isReady && !l.isResting.Load() && time.Since(l.awaySince) < limit
}

// HasConnected reports whether the helper has ever connected to this meshd.
func (l *Link) HasConnected() bool { return l.hasConnected }

// Report passes the helper's current state to Loop.SetHelper.
func (l *Link) Report() {
	l.state.Connected = l.ring != nil
	l.state.Resting = l.isResting.Load()
	l.state.Unresponsive = l.ring != nil && l.missed >= missedMax
	l.loop.Do(func() { l.loop.SetHelper(l.name, l.state) })
}

// Connected reports whether the helper is connected.
func (l *Link) Connected() bool { return l.ring != nil }

// IsIdle reports whether the helper is connected, and has carried out all commands.
func (l *Link) IsIdle() bool { return l.ring != nil && !l.waiting }

// Steady reports whether the helper rests, or is connected and has not announced a restart.
func (l *Link) Steady() bool { return l.isResting.Load() || l.ring != nil && l.ring != l.exiting }

func (l *Link) allowExit(r *ring.Link) {
	if l.ring == r {
		r.Send(ring.Marshal(ring.Restart, nil)) // if the ring is full, the helper exits after a timeout
	}
}

// Post runs f on the event loop, inside Loop.Do. It may be called from any goroutine.
func (l *Link) Post(f func()) { l.loop.Post(func() { l.loop.Do(f) }) }

// Send sends a command without blocking. If it returns false, try again in Client.Retry or Client.Connected. It
// panics if the command is larger than ring.MessageMax.
func (l *Link) Send(command proto.Message) bool {
	if l.ring == nil {
		return false
	}

	if !l.ring.Send(ring.Marshal(l.sequence+1, command)) {
		if !l.retrying {
			l.retrying = true
			time.AfterFunc(sendRetry, func() { l.Post(l.retry) })
		}
		return false
	}

	l.sequence++
	l.waiting = true
	return true
}

func (l *Link) retry() {
	l.retrying = false
	if l.ring != nil {
		l.client.Retry()
	}
}

// Heartbeat probes the helper, and reports it as unresponsive if it has left commands unacknowledged for two calls.
func (l *Link) Heartbeat() {
	if l.ring != nil {
		l.drain(l.ring) // the acknowledgement may be waiting
	}

	switch {
	case l.ring == nil:
	case !l.waiting:
		l.Send(nil)
	default:
		l.missed++
		if l.missed == missedMax {
			l.Report()
		}
	}
}

func (l *Link) acknowledged(sequence uint64) {
	if sequence > l.sequence {
		return
	}
	silent := l.missed >= missedMax
	l.missed, l.waiting = 0, sequence < l.sequence
	if silent {
		l.Report()
	}
}
