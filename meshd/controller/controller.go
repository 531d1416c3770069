// Package controller defines how a cluster feature plugs into a cell.
//
// A controller is a deterministic state machine: it does no I/O, reads no clock and starts no goroutine. The cell calls
// it on the cell's goroutine, in registration order, and it reaches the cell only through [Host]. Package assembly
// registers the same controllers for meshd and for the simulator.
package controller

import (
	"encoding/json"
	"errors"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

// ErrNoRoom means that the store cannot hold what a write would need.
var ErrNoRoom = errors.New("the store is full")

// Controller is one cluster feature. Embed [Base] to implement only some of the methods.
//
// KeyChanged and ClusterChanged should only update the controller's view and schedule a Tick through Deadline.
type Controller interface {
	// Reset discards all cluster state. It is called at startup and whenever the cell enters another cluster.
	Reset()
	// KeyChanged reports a changed or deleted key of a subscribed family, including each key loaded at startup. The
	// name is valid only during the call.
	KeyChanged(family schema.FamilyID, name []byte)
	// ClusterChanged reports a change of members, phase, drains, isolation or helper connections.
	ClusterChanged()
	// Tick does the work that is due. It is also called early, and must then be cheap and allocation-free.
	Tick()
	// Sweep is called about once a minute, for garbage collection.
	Sweep()
	// Deadline returns when Tick is next needed, or clock.Never. It is called after every datagram.
	Deadline() clock.Instant
	// Republish writes all self-owned keys again. It is called when the cell finishes booting, when another cell
	// overwrote one of these keys, and after Publish had to drop a write.
	Republish()
	// Status adds the controller's section and alarms. A critical alarm makes "colloid status" exit 3.
	Status(*api.Status)
}

// Registration describes a controller to the cell. Only Controller is required.
type Registration struct {
	Controller Controller
	// Families selects the keys that KeyChanged reports.
	Families []schema.FamilyID
	// Commands serves requests of the local API.
	Commands map[api.Code]Command
	// Datagrams receives the messages that members send with [Host.Send]. The payload is authenticated and valid only
	// during the call.
	Datagrams map[wire.Type]func(from wire.CellID, payload []byte)
	// StatusPage adds the part of status that grows with the number of workloads, one page per request. The workload
	// controller lists the workloads whose keys follow after, and sets Next. Later controllers describe those
	// workloads. The first page has an empty after, and [Controller.Status] is called only for it, beforehand.
	StatusPage func(status *api.Status, after string)
	// Validate may reject an operator's write before anything is stored. The value of a deletion is empty.
	// An error that wraps [ErrNoRoom] reaches the client as ENOSPC, and any other as EINVAL.
	Validate func(key string, value []byte) error
	// Verify checks a peer's entry of a signed family in Families before it is merged.
	Verify crdt.Verifier
	// Advertise adds to the cell's contact and capacity records. Call [Host.Readvertise] after a change.
	Advertise func(*Advertisement)
	// Writes follows operator writes of the keys in Families. The first registration for a family is used.
	Writes WriteHooks
	// Evacuator empties the cell for drain and leave. At most one controller sets it.
	Evacuator Evacuator
}

// Command handles one authorized API request. It calls reply exactly once, immediately or later.
type Command func(payload []byte, reply func(Response))

// Response is the result of an API request: a payload for api.OK, or an error number and a message for api.Error.
type Response struct {
	Status  api.ReplyStatus
	Payload []byte
	Errno   uint16
	Text    string
}

// JSON returns a successful response that carries v.
func JSON(v any) Response {
	raw, err := json.Marshal(v)
	if err != nil {
		return Failure(api.ErrorIO, err.Error())
	}
	return Response{Status: api.OK, Payload: raw}
}

// Failure returns an error response. The errno is one of the api.Error constants.
func Failure(errno uint16, text string) Response {
	return Response{Status: api.Error, Errno: errno, Text: text}
}

// Syncing returns the refusal of a cell that is still booting. Clients repeat the request, so it must have had no effect.
func Syncing() Response {
	return Failure(api.ErrorAgain, "this host is still syncing with the cluster\n  See `colloid status`.")
}

// Base is a Controller that does nothing.
type Base struct{}

// Reset implements Controller.
func (Base) Reset() {}

// KeyChanged implements Controller.
func (Base) KeyChanged(schema.FamilyID, []byte) {}

// ClusterChanged implements Controller.
func (Base) ClusterChanged() {}

// Tick implements Controller.
func (Base) Tick() {}

// Sweep implements Controller.
func (Base) Sweep() {}

// Deadline implements Controller.
func (Base) Deadline() clock.Instant { return clock.Never }

// Republish implements Controller.
func (Base) Republish() {}

// Status implements Controller.
func (Base) Status(*api.Status) {}

// Occupancy is the fill level of a bounded table.
type Occupancy struct {
	Name       string
	Used, Most int
}
