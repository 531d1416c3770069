package runstate

import (
	"net/netip"
	"time"

	"colloid.net/internal/workload"
)

// InstanceID identifies an instance on one cell. Changing the spec yields a new ID; reapplying the same spec does not.
type InstanceID struct {
	KeyHash uint64
	Slot    uint16 // replica number
	Digest  uint64 // workload.InstanceDigest
}

// State is the condition of an instance as the helper reports it; the codes are those of
// runnerpb.InstanceState.
type State uint8

// States of an instance.
const (
	Unknown  State = 0
	Starting State = 1
	Ready    State = 2
	Unready  State = 3 // running but failing its health check
	Stopping State = 4
	Backoff  State = 5 // exited; runnerd restarts it after a delay
	Exited   State = 6 // exited and not to be started again
	Denied   State = 7 // the host's policy forbids it
	Gone     State = 8 // removed; an Actual in this state counts as absent
)

var stateNames = [...]string{
	"unknown", "starting", "ready", "unready", "stopping", "backoff", "exited", "denied", "gone",
}

// String returns the name used in status output.
func (s State) String() string {
	if int(s) < len(stateNames) {
		return stateNames[s]
	}
	return "invalid"
}

// Actual is one instance that the helper says exists on this cell.
type Actual struct {
	ID         InstanceID
	Key        string // "spread.web"
	State      State
	PID        uint32
	StartTicks uint64 // process start time, which guards against PID reuse
	ExitCode   int32  // exit code of the last run; -1 = unknown
	Restarts   uint32
	Started    uint32 // see schema.EndpointInstance
	OOMKills   uint32 // number of OOM kills
	Reason     string
	Ports      []uint16 // host ports
	// Address and AddressIPv6 are on the container network. They are invalid if the instance uses the cell's address.
	Address, AddressIPv6 netip.Addr
	Spec                 []byte // encoded spec
	// Grace is the stop grace period; 0 means GraceDefault.
	Grace time.Duration
	// NeedsEnvironment is set if runnerd needs the secrets and files resent before it can restart the instance.
	NeedsEnvironment bool
	// Fetching is set once a launch has had to wait for its image, its volumes or its host.
	Fetching bool
	// AwaitsData is set while the instance cannot start until one of its volumes is filled or imported.
	AwaitsData bool
	// AwaitsWithdrawal is set while the host is shutting down, and delays the instance's stop signal until it gets a Stop.
	AwaitsWithdrawal bool
	// ImageStartTime is how long the image's health check, if that is in force, lets the instance take to start.
	ImageStartTime time.Duration
	// ImagePorts lists the TCP ports that its image exposes.
	ImagePorts []uint16

	// Edit is the workload.Spec.EditID of the files that the instance has, or will start with.
	Edit uint64
	// EditError says why those are not the files of the last start command.
	EditError string
	// TakesNoEdits is set if an earlier version has started the container.
	TakesNoEdits bool
	// OldProgram is the path of an edited program that the container gets only at its next start, or "".
	OldProgram string
}

// IsFetching reports whether the instance waits for its image, or for something else that its process needs.
func (a *Actual) IsFetching() bool { return a.State == Starting && a.PID == 0 && a.Fetching }

// Kind of an action.
type Kind uint8

// Kinds of action.
const (
	Start Kind = 1
	Stop  Kind = 2
	// Prepare prefetches an instance's image or module. runnerd answers with a result or a Denied instance.
	Prepare Kind = 4
	// Withdraw cancels a Prepare. Neither gets a response.
	Withdraw Kind = 5
	// CheckPorts requests / from some ports of a container. runnerd answers with their statuses.
	CheckPorts Kind = 6
)

// String returns the name used in logs.
func (k Kind) String() string {
	switch k {
	case Start:
		return "start"
	case Stop:
		return "stop"
	case Prepare:
		return "prepare"
	case Withdraw:
		return "withdraw"
	case CheckPorts:
		return "check ports"
	}

	return "invalid"
}

// Action is an idempotent command for runnerd.
type Action struct {
	Kind  Kind
	ID    InstanceID
	Key   string
	Spec  []byte        // encoded spec; unset for Stop
	Grace time.Duration // grace period for Stop
	// Environment holds the decrypted secrets and files, or nil.
	Environment  *workload.Environment
	RoutePorts   []uint16 // for Start; see runnerpb.Start
	ResetBackoff bool     // likewise
	RunsOnce     bool     // likewise
	RanElsewhere uint64   // likewise
	StartsSoon   bool     // for Prepare; likewise

	Ports  []uint16 // for CheckPorts
	Serial uint64   // likewise
}

// Timing and limits of the conversation with runnerd.
const (
	// RepeatInterval is the time between two requests for the same action.
	RepeatInterval = 2 * time.Second
	// GraceDefault is the default stop grace period.
	GraceDefault = workload.StopGraceSecondsDefault * time.Second
	// PreparesMax limits outstanding prefetch requests.
	PreparesMax = 16
)

// ExitUnknown is the exit code of a run whose end says nothing about the program: it could not be launched, its end was
// not observed, or Colloid or the host stopped it.
const ExitUnknown = -1
