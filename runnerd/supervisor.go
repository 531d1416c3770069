package runnerd

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"colloid.net/internal/audit"
	"colloid.net/internal/background"
	"colloid.net/internal/helper"
	"colloid.net/internal/idle"
	"colloid.net/internal/notice"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/access"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/backend/module"
	"colloid.net/runnerd/backend/oci"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/hostpath"
	"colloid.net/runnerd/housekeeping"
	"colloid.net/runnerd/image"
	"colloid.net/runnerd/podnet"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/prefetch"
)

// Supervisor runs the instances of one directory. Its methods may be called from any goroutine.
type Supervisor struct {
	options Options
	audit   *audit.Log
	images  *image.Client // the loop may call only Downloads
	calls   chan func()
	quit    chan struct{}
	stopped chan struct{}
	once    sync.Once
	launch  chan struct{} // semaphore for concurrent launches
	// backends is immutable, so launch goroutines can read it without a lock.
	backends   map[workload.Runtime]backend.Backend
	containers *oci.Backend

	failures notice.Board // those that no instance or other alarm reports

	writer   *background.Writer
	cleanups *background.Cleanups
	work     sync.WaitGroup // the other goroutines that change the host or its files

	// Only the supervisor goroutine accesses the fields below.
	resources   resources
	paths       *hostpath.Finder
	total       cgroup.Total // the limits of all instances together
	totalErr    error        // why they are not in force
	cleaner     *housekeeping.Cleaner
	copier      *housekeeping.Copier
	recorder    recorder
	policyFile  *policyfile.File[*policy.Policy]
	policy      *policy.Policy // the last valid one
	instances   map[InstanceID]*instance
	denials     []InstanceID          // denied instances in the order they were denied
	admitted    map[InstanceID]string // the keys for admittedDirName, which are written in the background
	gone        []*runnerpb.Instance
	alarms      []api.Alarm // raised since runnerd started
	trouble     []api.Alarm // about the background work
	diskFillers diskFillers
	fileAlarms  []api.Alarm // see layerSizes.alarms
	verifier    verifier
	drift       driftWatch
	outdated    outdatedWatch
	session     *session
	launchSlot  time.Duration
	access      *access.Server
	blobs       blobRequests
	prefetch    *prefetch.Queue
	verifying   bool // keepRecords is in progress
	checking    bool // a network check is in progress
	allowing    bool // an update of allowed is in progress
	allowed     podnet.Access
	network     networkState
	publisher   publisher
	autoPorts   autoPorts
	meshPort    uint16
	releasing   bool // all instances are being stopped before runnerd exits
}

// Open locks the state directory, loads the policy and adopts running instances.
func Open(options Options) (_ *Supervisor, err error) {
	options.complete()
	if options.Process == nil {
		options.Process = &helper.Process{
			Directory: options.Directory, Policy: policyfile.Options{Path: options.PolicyFile, Owners: options.Owners},
		}
		if err := options.Process.Open(); err != nil {
			return nil, err
		}
	}

	directory := options.Process.Directory
	options.Directory, options.PolicyFile = directory, options.Process.Policy.Path
	s := &Supervisor{
		paths:   &hostpath.Finder{State: options.Directory, Settings: []string{options.PolicyFile, options.TrustPolicy, options.Credentials}},
		options: options, calls: make(chan func(), 64), quit: make(chan struct{}),
		stopped: make(chan struct{}), launch: make(chan struct{}, launchesAtOnce),
		instances: map[InstanceID]*instance{}, admitted: map[InstanceID]string{}, diskFillers: diskFillers{},
	}

	for _, name := range []string{"", instancesDirName, trashDirName} {
		if err := os.MkdirAll(filepath.Join(directory, name), backend.DirectoryMode); err != nil {
			return nil, fmt.Errorf("runnerd: create state directory: %w", err)
		}
	}

	s.audit, options.Process.Loop = options.Process.Audit, s.do
	s.writer, s.cleanups = &options.Process.Writer, &options.Process.Cleanups
	options.Process.Release = s.releaseHost
	s.policyFile = policyfile.Open(options.Process.Policy, policy.Parse)
	s.policy = s.policyFile.Policy()
	s.limitTotal()
	s.verifier.open(s)
	if err := s.openImages(); err != nil {
		s.options.Process.Close()
		return nil, err
	}

	if err := s.openNetwork(); err != nil {
		s.options.Process.Close()
		return nil, err
	}

	s.backends, s.containers = openBackends(&s.options, s.containerImages(), s.images, s.trash())
	s.access = access.New(accessHost{s}, options.Process, s.quit)
	s.prefetch = prefetch.New(prefetchHost{s}, s.audit)

	// Orphans get their records back before adoptAll reads them.
	s.trash().Empty()
	s.reclaimOrphans()
	module.Sweep(directory, options.Groups)
	s.publisher.open(s)
	if err := s.adoptAll(); err != nil {
		s.closeResources()
		return nil, err
	}

	// The policy may have changed while no runnerd was running. Unlike s.check, permitOf does not require that the host
	// can enforce a spec's limits, so a missing cgroup controller stops no adopted instance.
	s.enforcePolicy(func(spec *workload.Spec) (policy.Permit, error) { return permitOf(s.policy, spec) })
	if s.containerImages() != nil {
		go (&layerWatch{s: s}).run()
	}

	s.copier = housekeeping.StartCopier(housekeepingHost{s}, s.images, s.quit)
	s.cleaner = housekeeping.NewCleaner(housekeepingHost{s}, s.images, s.copier, s.containers.Kept, s.audit)
	s.autoPorts.update(s)
	go s.loop()
	return s, nil
}

// Close stops the supervisor, closes the session and waits for the background work. Instances keep running.
func (s *Supervisor) Close() {
	s.once.Do(func() {
		s.do(func() { s.killJobsOfClients() })
		close(s.quit)
		<-s.stopped
		s.closeResources()
	})
}

// closeResources waits for the background work, and unlocks the state directory. That work calls into the loop, so the
// loop cannot wait for it.
func (s *Supervisor) closeResources() {
	s.cleanups.Close() // they need the images and the network
	s.images.Close()
	s.prefetch.Wait()
	s.work.Wait()
	if s.options.Network != nil {
		s.options.Network.Close()
	}

	s.containers.Wait()
	s.options.Process.Close()
}

// loop is the supervisor goroutine. After each call or periodic check, it passes the changes on to the firewall, the
// prefetch queue and meshd.
func (s *Supervisor) loop() {
	defer close(s.stopped)

	tick := idle.Next(s.options.Timing.PolicyCheck)
	for {
		select {
		case call := <-s.calls:
			call()
		case <-tick:
			s.checkPolicy()
			if s.resources.check(&s.policy.Containers) {
				// A device or an address may have appeared, so meshd should ask again.
				s.forgetDenials()
				s.relist()
			}

			s.keepRecords()
			s.checkTrouble()
			s.findLimitHits()
			s.cleaner.Check()
			s.recorder.check(s)
			s.checkNetwork()
			s.publisher.update()

			// The checks visit every instance. On a starved host they can outlast their period, and would then always be due,
			// ahead of the calls that wait, such as the one that feeds systemd's watchdog.
			tick = idle.Next(s.options.Timing.PolicyCheck)
		case <-s.quit:
			s.end()
			return
		}

		s.autoPorts.update(s)
		s.allowPorts()
		s.prefetch.Poll()
		s.flush()
	}
}

// end cancels the supervisor's work when the loop exits.
func (s *Supervisor) end() {
	if s.session != nil {
		s.session.Close()
	}

	for _, i := range s.instances {
		i.stopTimers()
	}

	s.autoPorts.close()
	s.verifier.refresh() // saves the trust store
	s.prefetch.Close()
}

// post queues a function for the supervisor goroutine. It returns false if the supervisor has stopped.
func (s *Supervisor) post(call func()) bool {
	select {
	case s.calls <- call:
		return true
	case <-s.quit:
		return false
	}
}

// do is like post but waits for the function to return.
func (s *Supervisor) do(call func()) bool {
	done := make(chan struct{})
	if !s.post(func() { defer close(done); call() }) {
		return false
	}

	select {
	case <-done:
		return true
	case <-s.stopped:
		return false
	}
}

// report runs call on the supervisor goroutine unless the instance's epoch has changed.
func (s *Supervisor) report(id InstanceID, epoch int, call func(*instance)) {
	s.post(func() {
		if i := s.instances[id]; i != nil && i.epoch == epoch {
			call(i)
		}
	})
}

// enter changes an instance's phase and persists it.
func (s *Supervisor) enter(i *instance, next phase, reason string) {
	i.stopTimers()
	i.phase, i.reason, i.dirty = next, reason, true
	i.hasWaited = false
	i.client.phaseChanged()
	if next != phaseRunning {
		i.ready = readinessUnknown
	}

	s.write(i)
}

// forget removes a stopped or denied instance, and tells meshd that it is gone.
func (s *Supervisor) forget(i *instance) {
	i.client.forgotten()
	i.stopTimers()
	delete(s.instances, i.id)
	s.announceGone(&runnerpb.Instance{
		Id: i.id.Message(), Key: i.key, State: runnerpb.InstanceState_INSTANCE_GONE,
		ExitCode: int32(i.exitCode), Restarts: i.restarts, Reason: backend.Shorten(i.reason),
	})
}

// announceGone queues a GONE event. If the queue overflows, a full listing replaces it.
func (s *Supervisor) announceGone(m *runnerpb.Instance) {
	if len(s.gone) >= goneMax {
		s.gone = nil
		s.relist()
		return
	}
	s.gone = append(s.gone, m)
}
