package stream

import "fmt"

// State is the state of one end of a stream.
type State uint8

// States. Data may be written in Open and RemoteFin, read until the end in every state but Opening.
const (
	Opening   State = iota // STREAM_OPEN sent, awaiting a response
	Incoming               // the other cell's STREAM_OPEN waits for Accept or Reject here
	Open                   // data flows in both directions
	LocalFin               // our CLOSE is queued or unacknowledged
	LocalDone              // our CLOSE is acknowledged; the peer may still send
	RemoteFin              // all of the peer's data and its CLOSE have arrived
	Closing                // both sides closed; our CLOSE is unacknowledged
	Closed                 // nothing is sent any more
	stateCount
)

var stateNames = [stateCount]string{
	"opening", "incoming", "open", "local-fin", "local-done", "remote-fin", "closing", "closed",
}

// String returns the name for status output.
func (s State) String() string { return stateNames[s] }

// event triggers a state transition.
type event uint8

const (
	eventAccept   event = iota // STREAM_ACK 0, sent or received
	eventFinish                // our CLOSE is queued
	eventFinished              // our CLOSE is acknowledged
	eventEnd                   // everything up to the other end's CLOSE has arrived
	eventReset                 // RST, sent or received; refusal
	eventTimeout               // no answer for too long
	eventCount
)

// invalid marks an impossible transition.
const invalid = stateCount

// transitions is the state machine.
var transitions = [stateCount][eventCount]State{
	Opening:   {Open, invalid, invalid, invalid, Closed, Closed},
	Incoming:  {Open, invalid, invalid, invalid, Closed, Closed},
	Open:      {Open, LocalFin, invalid, RemoteFin, Closed, Closed},
	LocalFin:  {LocalFin, invalid, LocalDone, Closing, Closed, Closed},
	LocalDone: {LocalDone, invalid, invalid, Closed, Closed, Closed},
	RemoteFin: {RemoteFin, Closing, invalid, invalid, Closed, Closed},
	Closing:   {Closing, invalid, Closed, invalid, Closed, Closed},
	Closed:    {Closed, invalid, invalid, invalid, Closed, Closed},
}

// next returns the state after e. It panics on an invalid transition.
func (s State) next(e event) State {
	to := transitions[s][e]
	if to == invalid {
		panic(fmt.Sprintf("stream: unexpected event %d in state %v", e, s))
	}
	return to
}

// writable reports whether this end may still send data.
func (s State) writable() bool { return s == Open || s == RemoteFin }

// receiving reports whether the peer may still send data.
func (s State) receiving() bool { return s == Open || s == LocalFin || s == LocalDone }

// established reports whether the handshake is complete and the stream is not closed.
func (s State) established() bool { return s >= Open && s < Closed }

// Reason is the cause of a stream's closure, as sent in CLOSE.
type Reason uint8

// Reasons. The numbers are part of the protocol.
const (
	ReasonNone      Reason = iota // normal close
	ReasonCanceled                // cancelled by the initiator
	ReasonRefused                 // not allowed
	ReasonNotFound                // no such workload or instance here
	ReasonKind                    // this cell does not know the kind of stream
	ReasonBusy                    // a limit was reached; retry later or on another cell
	ReasonTimeout                 // no answer
	ReasonProtocol                // the peer violated the protocol
	ReasonNoRoute                 // a relay does not know the stream, or has no path to the target
	ReasonHops                    // more than HopsMax relays
	ReasonLoop                    // the relay has this stream already, from another direction
	ReasonFailed                  // the service failed
	ReasonStopping                // the cell stops, or left the cluster
	ReasonForgotten               // the peer restarted and lost the stream
	ReasonSyncing                 // the cell has not synced since it started, or the stream's helper is starting
	reasonCount
)

var reasonNames = [reasonCount]string{
	"done", "canceled", "refused", "not found", "unknown kind of stream", "busy", "no answer", "protocol error",
	"no route", "too many hops", "loop", "failed", "host is stopping", "its daemon was restarted",
	"the host is still starting, or syncing with the cluster",
}

// String returns a description of the reason.
func (r Reason) String() string {
	if r < reasonCount {
		return reasonNames[r]
	}
	return fmt.Sprintf("reason %d", uint8(r))
}
