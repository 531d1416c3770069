package runnerd

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/record"
)

// phase is an instance's lifecycle state; see the package comment.
type phase string

// InstanceID identifies an instance on this host.
type InstanceID = backend.InstanceID

const (
	phaseLaunching phase = "launching"
	phaseRunning   phase = "running"
	phaseWaiting   phase = "waiting"
	phaseStopping  phase = "stopping"
	phaseExited    phase = "exited"
	phaseDenied    phase = "denied"
)

var phases = []phase{phaseLaunching, phaseRunning, phaseWaiting, phaseStopping, phaseExited, phaseDenied}

// readiness is the health check state of a running instance.
type readiness uint8

const (
	readinessUnknown readiness = iota // not ready yet
	readinessReady
	readinessFailed
)

// instance is accessed only by the supervisor goroutine. Workers get copies and tag their results with the epoch, so
// that stale results are ignored.
type instance struct {
	id          InstanceID
	key         string
	specBytes   []byte
	launchBytes []byte // joined with specBytes to form spec
	spec        *workload.Spec
	routePorts  []uint16 // see runnerpb.Start
	runsOnce    bool     // likewise
	address     netip.Addr
	cell        uint64
	directory   string
	group       string // cgroup name; "" = none

	// ownsDirectory is set from the instance's first launch until its stop. Before and after, the directory belongs to a
	// clean-up, and the instance writes nothing to it.
	ownsDirectory bool

	phase       phase
	ready       readiness
	epoch       int
	process     procfs.Process
	shim        procfs.Process
	exitCode    int
	restarts    uint32
	failures    uint32 // exits that count towards the restart limit
	startedUnix uint64 // see runnerpb.Instance
	reason      string

	ownAddress netip.Addr // container address; invalid on the host's network
	// ownAddressIPv6 is invalid if the kernel has no IPv6.
	ownAddressIPv6 netip.Addr
	oomKills       uint32      // OOM kills in previous runs
	hits           cgroup.Hits // of the current run
	limitHit       limitHit

	ownPorts    map[uint16]uint16 // for each PORT:auto, the port on which the process listens
	portFailure string            // why one of those does not lead to it although it is healthy, or ""

	delay time.Duration // last back-off, 0 = none
	next  time.Duration // boot time of the next launch while waiting

	cancel    context.CancelFunc // ends the watch and the health check
	timer     *time.Timer
	forceStop chan struct{} // closed to skip the grace period
	withdrawn chan struct{} // closed to let a shutdown signal the process; nil unless one waits for that
	// launchOver is closed when the most recent launch has finished, even if its epoch is stale.
	launchOver chan struct{}
	denied     string // reason for a stop by policy; the instance is then reported as denied

	supplied *workload.Environment // secrets and files from the last Start command, or nil
	// lastEdit is supplied as an edit has left it, or nil. Health checks read it outside the event loop.
	lastEdit     atomic.Pointer[workload.Environment]
	launchError  string // error from the last launch, or ""
	forcedReason string // why this run is being ended by force, or ""; see forceRestart
	hasTimedOut  bool   // that reason is the time limit of a job
	fillsDisk    bool   // that reason is its files; see layerWatch

	files runFiles

	ranElsewhere uint64 // see runnerpb.Start
	leftLayer    string // see backend.Job

	client *jobClient // see Supervisor.clientOf

	moved bool // the host's address changed before the process was ready; see Supervisor.running

	dirty      bool // its state has not been sent to the current session
	hasWaited  bool // the current launch has reported a fetch or another wait
	awaitsData bool // see backend.ErrAwaitsData

	pathProblem error // why the current launch waits for a path of the host, or nil
	hasRootPath bool  // see noteRootPaths

	imageStartTime time.Duration // see oci.ImageStartTime
	imagePorts     []uint32      // see oci.ExposedPorts

	cancelPortCheck context.CancelFunc // nil before the first one
}

func (i *instance) path(name string) string { return filepath.Join(i.directory, name) }

// fileState is the name of the instance's state file.
const fileState = "state"

// record returns the contents of the state file, which parseInstance reads. It omits the secrets.
func (i *instance) record() record.Record {
	r := record.Record{}
	r.Set("boot", procfs.BootID())
	r.Set("key", i.key)
	r.Set("spec", string(i.specBytes))
	r.Set("launch", string(i.launchBytes))
	r.Set("address", i.address.String())
	r.SetUint("cell", i.cell)
	r.Set("group", i.group)
	r.Set("phase", string(i.phase))
	r.SetInt("exit", int64(i.exitCode))
	r.Set("reason", i.reason)
	r.SetUint("restarts", uint64(i.restarts))
	r.SetInt("delay", int64(i.delay))
	r.SetInt("next", int64(i.next))
	r.SetInt("ready", int64(i.ready))
	r.Set("denied", i.denied)
	if i.ownAddress.IsValid() {
		r.Set("own_address", i.ownAddress.String())
		r.Set("own_address_ipv6", i.ownAddressIPv6.String())
	}

	for _, port := range i.routePorts {
		r.Add("route_port", strconv.Itoa(int(port)))
	}

	for _, declared := range slices.Sorted(maps.Keys(i.ownPorts)) {
		r.Add("own_port", fmt.Sprintf("%d:%d", declared, i.ownPorts[declared]))
	}

	r.Set("runs_once", strconv.FormatBool(i.runsOnce))
	r.SetUint("failures", uint64(i.failures))
	r.SetUint("oom_kills", uint64(i.oomKills))
	r.SetUint("ran_elsewhere", i.ranElsewhere)
	r.Set("left_layer", i.leftLayer)
	r.SetUint("edit", i.files.edit)
	r.Set("takes_edits", strconv.FormatBool(i.files.takesEdits))
	r.Set("rewrites_executables", strconv.FormatBool(i.files.rewritesExecutables))
	i.files.programs.save(r)
	return r
}

// loadInstance reads a saved instance. isThisBoot is false if it is from a previous boot.
func loadInstance(directory string, id InstanceID) (i *instance, isThisBoot bool, err error) {
	r, err := record.Load(filepath.Join(directory, fileState))
	if err != nil {
		return nil, false, err
	}
	i, err = parseInstance(r, directory, id)
	return i, r.Get("boot") == procfs.BootID(), err
}

// parseInstance decodes a state file. On error it returns a partial instance, for cleanup.
func parseInstance(r record.Record, directory string, id InstanceID) (*instance, error) {
	i := &instance{
		id: id, directory: directory, key: r.Get("key"), specBytes: []byte(r.Get("spec")),
		launchBytes: []byte(r.Get("launch")),
		cell:        r.Uint("cell"), group: r.Get("group"), phase: phase(r.Get("phase")),
		exitCode: int(r.Int("exit")), reason: r.Get("reason"), restarts: uint32(r.Uint("restarts")),
		delay: time.Duration(r.Int("delay")), next: time.Duration(r.Int("next")),
		ready: readiness(r.Int("ready")), denied: r.Get("denied"),
		oomKills: uint32(r.Uint("oom_kills")), failures: uint32(r.Uint("failures")), runsOnce: r.Get("runs_once") == "true",
		ranElsewhere: r.Uint("ran_elsewhere"), leftLayer: r.Get("left_layer"),
		files: runFiles{edit: r.Uint("edit"), takesEdits: r.Get("takes_edits") == "true", isInDoubt: true},
	}
	i.files.rewritesExecutables, i.files.programs = r.Get("rewrites_executables") == "true", oldProgramsIn(r)

	for _, text := range r["route_port"] {
		port, _ := strconv.ParseUint(text, 10, 16) // checked below
		i.routePorts = append(i.routePorts, uint16(port))
	}

	i.ownPorts = map[uint16]uint16{}
	for _, text := range r["own_port"] {
		var declared, own uint16
		_, _ = fmt.Sscanf(text, "%d:%d", &declared, &own) // checked below
		i.ownPorts[declared] = own
	}

	i.ownAddress, _ = netip.ParseAddr(r.Get("own_address"))
	i.ownAddressIPv6, _ = netip.ParseAddr(r.Get("own_address_ipv6"))
	i.address, _ = netip.ParseAddr(r.Get("address"))
	spec, err := workload.Decode(i.specBytes)

	switch {
	case err != nil:
		return i, fmt.Errorf("state of %s: %w", id, err)
	case spec.InstanceDigest() != id.Digest:
		return i, fmt.Errorf("the saved state of %s belongs to another specification", id)
	case !slices.Contains(phases, i.phase) || i.ready > readinessFailed || i.delay < 0:
		return i, fmt.Errorf("invalid saved state of %s: phase %.20q, readiness %d, delay %v", id, i.phase, i.ready, i.delay)
	}

	// Encoding the instance again detects invalid or out-of-range numbers. A field that the file lacks is accepted. The
	// boot ID is not compared, because record writes the current one; loadInstance checks it.
	for name, values := range i.record() {
		if name != "boot" && len(r[name]) > 0 && !slices.Equal(r[name], values) {
			return i, fmt.Errorf("the saved state of %s has an invalid %s %.40q", id, name, r.Get(name))
		}
	}

	i.spec, err = workload.Join(spec, i.launchBytes)
	return i, err
}

// makeDirectory creates the instance directory, with a scratch directory owned by the workload's user.
func makeDirectory(directory string, uid, gid uint32) error {
	if err := os.MkdirAll(directory, backend.DirectoryMode); err != nil {
		return err
	}

	scratch := filepath.Join(directory, "scratch")
	if err := os.Mkdir(scratch, scratchMode); err != nil && !os.IsExist(err) {
		return err
	}
	if backend.CanSwitchUser() {
		return os.Lchown(scratch, int(uid), int(gid))
	}

	return nil
}

// state returns the state to report to meshd.
func (i *instance) state() runnerpb.InstanceState {
	switch i.phase {
	case phaseRunning:
		if i.portFailure != "" {
			return runnerpb.InstanceState_INSTANCE_UNREADY
		}

		switch i.ready {
		case readinessReady:
			return runnerpb.InstanceState_INSTANCE_READY
		case readinessFailed:
			return runnerpb.InstanceState_INSTANCE_UNREADY
		}
		return runnerpb.InstanceState_INSTANCE_STARTING
	case phaseLaunching:
		return runnerpb.InstanceState_INSTANCE_STARTING
	case phaseWaiting:
		return runnerpb.InstanceState_INSTANCE_BACKOFF
	case phaseStopping:
		return runnerpb.InstanceState_INSTANCE_STOPPING
	case phaseExited:
		return runnerpb.InstanceState_INSTANCE_EXITED
	case phaseDenied:
		return runnerpb.InstanceState_INSTANCE_DENIED
	}

	panic("runnerd: unknown phase " + string(i.phase))
}

// message returns the report for meshd. It names a process and its addresses only while they may exist.
func (i *instance) message() *runnerpb.Instance {
	m := &runnerpb.Instance{
		Id: i.id.Message(), Key: i.key, State: i.state(), ExitCode: int32(i.exitCode),
		Restarts: i.restarts, Reason: backend.Shorten(i.reason), Spec: i.specBytes, NeedsEnvironment: i.awaitsEnvironment(),
		AwaitsData: i.awaitsData, AwaitsWithdrawal: i.phase == phaseStopping && i.withdrawn != nil,
		Fetching:           i.phase == phaseLaunching && i.hasWaited,
		ImageStartSeconds:  uint32(i.imageStartTime / time.Second),
		StartedUnixSeconds: i.startedUnix,
		ImagePorts:         i.imagePorts,
		OomKills:           i.oomKills + i.hits.OOMKills,
	}
	if i.phase == phaseRunning && i.limitHit.text != "" { // the likely cause of a failing health check comes first
		m.Reason = backend.Shorten(strings.TrimSuffix(i.limitHit.text+"; "+i.reason, "; "))
	}

	if i.portFailure != "" {
		m.Reason = backend.Shorten(i.portFailure)
	}

	if i.ownAddress.IsValid() && (i.phase == phaseRunning || i.phase == phaseStopping) {
		m.Address = i.ownAddress.AsSlice()
		if i.ownAddressIPv6.IsValid() {
			m.AddressIpv6 = i.ownAddressIPv6.AsSlice()
		}
	}

	if i.phase == phaseRunning || i.phase == phaseStopping {
		m.Pid, m.StartTicks = uint32(i.process.PID), i.process.StartTicks
	}

	if i.spec != nil {
		for _, port := range i.spec.Ports {
			m.Ports = append(m.Ports, uint32(port.Host))
		}
	}

	i.describeFiles(m)
	return m
}

// stopTimers cancels the current epoch's background work and starts a new epoch.
func (i *instance) stopTimers() {
	i.epoch++
	if i.cancel != nil {
		i.cancel()
		i.cancel = nil
	}
	if i.timer != nil {
		i.timer.Stop()
		i.timer = nil
	}
}
