package sim

import (
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	clusternetwork "colloid.net/meshd/network"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads"
	"colloid.net/meshd/workloads/runstate"
)

// host models runnerd and its instances. It survives a meshd restart but not a power loss.
type host struct {
	node      *Node
	instances map[runstate.InstanceID]*instance
	slots     map[slotName]*instance // the latest instance that was started in each slot
	nextPID   uint32
	run       int

	StartDelay time.Duration // from the command to READY
	Starts     int           // total instance starts
	Stops      int
	away       bool   // runnerd is down
	Flags      uint32 // the runtimes it offers
	// QueueSize, if not 0, limits the commands queued for runnerd.
	QueueSize int
	queued    int
	// Deny refuses specifications, as the host's policy would.
	Deny func(spec *workload.Spec) string
	// Broken makes every program fail at startup on this host.
	Broken bool
	// Crashes does that for the workloads with these keys.
	Crashes map[string]bool
	// Statuses has, by key, what the ports of a workload answer. The default is 200.
	Statuses map[string]int
	// ClosedPort is one on which no program listens, so an instance that must listen on it does not become ready.
	ClosedPort uint16
	// CannotLaunch makes every start fail before there is a process, as on a host without room for the image.
	CannotLaunch bool
	// Failed, if set, is called when an instance exits with an error or cannot be launched.
	Failed func(key string, digest uint64)
	preparing
	editConduct
	published  clusternetwork.Publication
	connection int // counts connections between meshd and runnerd

	// Signalled, if set, is called when a running instance gets its stop signal.
	Signalled func(key string)

	isReleasing bool // the machine is shutting down, so runnerd stops the instances by itself
	// terminate is what a program does at its stop signal during a shutdown.
	terminate func(*instance)
}

type instance struct {
	id       runstate.InstanceID
	key      string
	spec     []byte
	runs     *workload.Spec // spec, decoded
	state    runstate.State
	pid      uint32
	exitCode int32
	started  time.Duration
	restarts uint32
	failures uint16 // exits that count towards the restart limit
	oomKills uint32
	handed   bool // runnerd has the environment that the specification names

	ranElsewhere uint64 // see runstate.Action
	edit         uint64 // see runstate.Actual
	takesNoEdits bool   // likewise

	node *Node
	conduct

	routePorts       []uint16 // on which it must listen to become ready
	runsOnce         bool
	awaitsWithdrawal bool // see runstate.Actual
}

func newHost(n *Node) *host {
	return &host{node: n, instances: make(map[runstate.InstanceID]*instance), StartDelay: 100 * time.Millisecond,
		slots: make(map[slotName]*instance), Crashes: map[string]bool{},
		Flags: defaultRuntimes, Fetch: prepareTime, here: make(map[string]bool)}
}

func (h *host) crash() {
	for _, i := range h.instances {
		i.endReadiness(h.node.world.now)
	}

	h.run++
	h.isReleasing = false
	h.dropPreparing()
	h.instances = make(map[runstate.InstanceID]*instance)
}

// connect simulates the launcher connecting meshd to runnerd.
func (h *host) connect() {
	n := h.node
	n.world.After(5*time.Millisecond, func() {
		if n.cell == nil || h.away {
			return
		}
		h.dropPreparing()
		h.greet()
	})
}

// greet sends a full listing, as runnerd does on connect and after a policy change.
func (h *host) greet() {
	n := h.node
	n.input(func(now clock.Instant) {
		n.cell.Do(now, func() {
			n.Orchestrator().HelperHello(h.hello())
			n.assembly.Images.HelperHello()
		})

		for _, i := range h.sorted() {
			n.cell.Do(now, func() { n.Orchestrator().HelperInstance(h.actual(i)) })
		}

		n.cell.Do(now, func() { n.Orchestrator().HelperListing() })
	})
}

func (h *host) hello() workloads.HelperHello {
	hello := workloads.HelperHello{Software: "sim", Flags: h.Flags | h.portFlags(), Capacity: h.node.machine.capacity()}
	if h.node.hasFullDisk {
		hello.Flags |= schema.FlagDiskFull
		hello.Alarms = []api.Alarm{api.AlarmDiskFull.Critical("runnerd: the disk is nearly out of space", "Free some space.")}
	}
	return hello
}

func (h *host) canLaunch() bool { return !h.CannotLaunch && !h.node.hasFullDisk }

func (h *host) sorted() []*instance {
	list := make([]*instance, 0, len(h.instances))
	for _, i := range h.instances {
		list = append(list, i)
	}
	slices.SortFunc(list, func(a, b *instance) int { return a.id.Compare(b.id) })
	return list
}

func (h *host) actual(i *instance) runstate.Actual {
	reason := ""
	isHanging := i.state == runstate.Starting && i.runs != nil && isProgram(i.runs.Image, imageHangs)
	if isHanging && i.runs.Health.Kind == workload.HealthExec {
		reason = "the health check fails"
	}

	return runstate.Actual{ID: i.id, Key: i.key, Spec: i.spec, State: i.state, PID: i.pid, StartTicks: uint64(i.started),
		Reason: reason, AwaitsWithdrawal: i.awaitsWithdrawal,
		Address: h.node.bpfd.address(i), OOMKills: i.oomKills, Edit: i.edit, EditError: h.EditError, TakesNoEdits: i.takesNoEdits,
		OldProgram: h.OldProgram,
		Restarts:   i.restarts, ExitCode: i.exitCode, Ports: i.hostPorts(), NeedsEnvironment: i.lacksEnvironment()}
}

func (h *host) report(i *instance) {
	i.noteConduct(h.node.world.now)
	if h.away {
		return
	}
	actual := h.actual(i)
	h.node.input(func(now clock.Instant) { h.node.cell.Do(now, func() { h.node.Orchestrator().HelperInstance(actual) }) })
}

// Do implements workloads.Helper. Its effects are deferred because the cell must not be reentered.
func (h *host) Do(action runstate.Action) bool {
	if h.QueueSize > 0 && h.queued >= h.QueueSize {
		return false
	}

	h.queued++
	h.node.world.hash.add(h.node.world.now, append([]byte(action.Kind.String()+action.Key), action.Spec...))
	action.Spec = slices.Clone(action.Spec)
	h.node.world.acting(h.node, action)
	run := h.run

	h.node.world.After(time.Millisecond, func() {
		h.queued--
		isIgnored := h.isReleasing && (action.Kind != runstate.Stop || h.node.blockd.isStopping)
		if h.run != run || h.away || isIgnored {
			return
		}

		switch action.Kind {
		case runstate.Start:
			h.start(action)
		case runstate.Prepare:
			h.prepare(action)
		case runstate.CheckPorts:
			h.checkPorts(action)
		case runstate.Withdraw:
			h.withdraw(action)
		default:
			h.stop(action)
		}
	})

	return true
}

func (h *host) start(action runstate.Action) {
	if i := h.instances[action.ID]; i != nil && i.state != runstate.Denied {
		if i.state == runstate.Starting {
			i.routePorts = action.RoutePorts
		}
		action.ResetBackoff = action.ResetBackoff || (i.runsOnce && !action.RunsOnce)
		i.runsOnce = action.RunsOnce
		h.edit(i, action)
		h.hand(i, action.Environment)
		hasGivenUp := i.state == runstate.Exited && i.runs.GivesUp(i.exitCode)
		if action.ResetBackoff && !i.runs.Job {
			i.failures = 0
		}
		if action.ResetBackoff && hasGivenUp {
			i.restarts++
		}
		if action.ResetBackoff && (i.state == runstate.Backoff || hasGivenUp) {
			i.state = runstate.Starting
			h.attempt(i, time.Second)
		}
		h.report(i)
		return
	}
	if action.ResetBackoff {
		return
	}

	spec, err := workload.Decode(action.Spec)
	if err != nil {
		panic("sim: " + action.Key + " is told to start with an invalid specification: " + err.Error())
	}

	delete(h.held, action.ID) // the instance takes over its prefetch
	h.nextPID++
	i := &instance{id: action.ID, key: action.Key, spec: action.Spec, runs: spec, state: runstate.Starting,
		node: h.node, pid: h.nextPID, started: h.node.world.now, handed: action.Environment != nil, routePorts: action.RoutePorts,
		runsOnce: action.RunsOnce}
	i.edit, i.ranElsewhere = spec.EditID(), action.RanElsewhere
	if reason := h.refusal(spec); reason != "" {
		h.deny(i, reason)
		return
	}

	h.instances[action.ID] = i
	h.slots[slotName{i.key, i.id.Slot}] = i
	h.Starts++
	h.node.world.started[i.key] = append(h.node.world.started[i.key], i)
	h.node.world.Tracef("n%d starts %s", h.node.Index, action.Key)
	h.report(i)
	h.attempt(i, time.Second)
}

func (h *host) deny(i *instance, reason string) {
	delete(h.held, i.id)
	i.state = runstate.Denied
	actual := h.actual(i)
	actual.Reason = reason
	h.node.world.Tracef("n%d refuses %s: %s", h.node.Index, i.key, reason)
	h.node.input(func(now clock.Instant) { h.node.cell.Do(now, func() { h.node.Orchestrator().HelperInstance(actual) }) })
}

func (h *host) stop(action runstate.Action) {
	i := h.instances[action.ID]
	if i == nil {
		h.report(&instance{id: action.ID, state: runstate.Gone}) // like runnerd, which cannot know the key
		return
	}
	if i.awaitsWithdrawal {
		h.signal(i)
		return
	}
	if i.state == runstate.Stopping {
		h.report(i)
		return
	}
	if h.isReleasing {
		h.release(i)
		return
	}

	h.Stops++
	h.noteSignal(i)
	h.stopWithin(i, action.Grace)
}

func (h *host) noteSignal(i *instance) {
	h.node.world.Tracef("n%d stops %s", h.node.Index, i.key)
	if h.Signalled != nil && i.holds() {
		h.Signalled(i.key)
	}
}

// stopWithin lets an instance exit. Only a program that lingers uses its grace period.
func (h *host) stopWithin(i *instance, grace time.Duration) {
	if i.runs != nil && strings.HasPrefix(bare(i.runs.Image), imageLingers) && i.hasProcess() {
		i.state = runstate.Stopping
		h.report(i)
		h.later(i, grace, runstate.Stopping, func() { h.gone(i) })
		return
	}

	h.gone(i)
}

func (h *host) gone(i *instance) {
	delete(h.instances, i.id)
	i.state = runstate.Gone
	i.awaitsWithdrawal = false
	h.report(i)
}

// leave stops runnerd. Its instances keep running.
func (h *host) leave() {
	h.away = true
	h.disconnect()
}

func (h *host) disconnect() {
	h.forget()
	h.dropPreparing()
	h.node.input(func(now clock.Instant) { h.node.cell.Do(now, func() { h.node.Orchestrator().HelperGone() }) })
}

// comeBack restarts runnerd.
func (h *host) comeBack() {
	h.away = false
	h.connect()
}

// exit makes an instance exit. runnerd applies its restart policy, independently of meshd.
func (h *host) exit(pick int, code int32) {
	list := h.sorted()
	if len(list) == 0 {
		return
	}

	i := list[pick%len(list)]
	if i.state != runstate.Ready {
		return
	}

	h.node.world.Tracef("n%d: %s exits with code %d", h.node.Index, i.key, code)
	h.ended(i, code, time.Second)
}

// Running returns the keys of the instances that run on the node, sorted.
func (n *Node) Running() []string {
	keys := make([]string, 0, len(n.host.instances))
	for _, i := range n.host.sorted() {
		keys = append(keys, i.key)
	}
	slices.Sort(keys)
	return keys
}

// HasProcess reports whether an instance of a workload serves on the node, or has yet to exit after its stop signal.
func (n *Node) HasProcess(key string) bool {
	return slices.ContainsFunc(n.host.sorted(), func(i *instance) bool { return i.key == key && i.holds() })
}

// EndpointKey returns the key of the node's first instance of a workload, or that of replica 0 if it has none.
func (n *Node) EndpointKey(key string) string {
	for _, i := range n.host.sorted() {
		if i.key == key {
			return schema.EndpointKey(n.ID(), key, i.id.Slot)
		}
	}
	return schema.EndpointKey(n.ID(), key, 0)
}

// Host returns the node's model of runnerd.
func (n *Node) Host() *host { return n.host }
