package runnerd

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"colloid.net/internal/audit"
	"colloid.net/internal/policyfile"
	"colloid.net/ipc/helper"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/backend/module"
	"colloid.net/runnerd/backend/oci"
	"colloid.net/runnerd/image"
	"colloid.net/runnerd/logs"
	"colloid.net/runnerd/podnet"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/prefetch"
	"colloid.net/runnerd/procfs"
	"colloid.net/workload"
)

// Supervisor runs the instances of one directory. Its methods may be called from any goroutine.
type Supervisor struct {
	options Options
	audit   *audit.Log
	images  *image.Client // its methods may be called from any goroutine but the loop's
	calls   chan func()
	quit    chan struct{}
	stopped chan struct{}
	once    sync.Once
	launch  chan struct{} // one token per launch under way
	// backends never changes: goroutines of launches read it.
	backends   map[workload.Runtime]backend.Backend
	containers *oci.Backend

	// All below belongs to the loop's goroutine.
	policyFile  *policyfile.File[*policy.Policy]
	policy      *policy.Policy // the last valid one
	instances   map[InstanceID]*instance
	denials     []InstanceID // denied instances in the order they were denied
	gone        []*runnerpb.Instance
	alarms      []string // what a person has to know of this run
	unwritten   unwritten
	session     *session
	launchSlot  time.Duration
	attachments attachments
	blobs       blobRequests
	grants      *grants
	prefetch    *prefetch.Queue
	checking    bool // the network is being looked at
	allowing    bool // a change of them is under way
	allowed     podnet.Access
	meshPort    uint16
}

// Open locks the directory, reads the policy and adopts what runs. Close it to let the directory go;
// workloads live on.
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
		options: options, calls: make(chan func(), 64), quit: make(chan struct{}),
		stopped: make(chan struct{}), launch: make(chan struct{}, launchesAtOnce),
		instances: map[InstanceID]*instance{},
	}
	for _, name := range []string{"", instancesDirName, trashDirName} {
		if err := os.MkdirAll(filepath.Join(directory, name), backend.DirectoryMode); err != nil {
			return nil, fmt.Errorf("runnerd: create state directory: %w", err)
		}
	}
	s.audit, options.Process.Loop = options.Process.Audit, s.do
	s.policyFile = policyfile.Open(options.Process.Policy, policy.Parse)
	s.policy = s.policyFile.Policy()
	if err := s.openImages(); err != nil {
		s.options.Process.Close()
		return nil, err
	}
	if err := s.openNetwork(); err != nil {
		s.options.Process.Close()
		return nil, err
	}
	s.backends, s.containers = openBackends(&s.options, s.containerImages(), s.images)
	s.attachments.supervisor = s
	s.prefetch = prefetch.New(prefetchHost{s}, s.audit)
	if s.grants, err = openGrants(filepath.Join(directory, "grants"), time.Now()); err != nil {
		slog.Error("cannot load used grants", "error", err)
	}
	s.emptyTrash()
	s.reclaimOrphans()
	module.Sweep(directory, options.Groups)
	s.retainNetworks()
	s.adoptAll()
	s.enforcePolicy(s.policy.Check)
	go s.loop()
	return s, nil
}

// Close ends the supervisor and the session. Instances run on.
func (s *Supervisor) Close() {
	s.once.Do(func() { close(s.quit) })
	<-s.stopped
	s.prefetch.Wait() // not in the loop: what is prepared may ask it something
}

func (s *Supervisor) loop() {
	defer close(s.stopped)
	tick := time.NewTicker(s.options.Timing.PolicyCheck)
	defer tick.Stop()
	for {
		select {
		case call := <-s.calls:
			call()
		case <-tick.C:
			s.checkPolicy()
			s.keepRecords()
			s.writeAgain()
			s.lookForKills()
			s.checkNetwork()
		case <-s.quit:
			s.end()
			return
		}
		s.allowPorts()
		s.prefetch.Poll()
		s.flush()
	}
}

func (s *Supervisor) end() {
	if s.session != nil {
		s.session.Close()
	}
	for _, i := range s.instances {
		i.stopTimers()
	}
	s.prefetch.Close()
	if s.options.Network != nil {
		s.options.Network.Close()
	}
	s.images.Close()
	s.options.Process.Close()
}

// post runs a function on the loop's goroutine, later. It reports false when the supervisor ended.
func (s *Supervisor) post(call func()) bool {
	select {
	case s.calls <- call:
		return true
	case <-s.quit:
		return false
	}
}

// do is post that waits until the function has run.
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

// report runs a function for an instance unless that has moved on since epoch.
func (s *Supervisor) report(id InstanceID, epoch int, call func(*instance)) {
	s.post(func() {
		if i := s.instances[id]; i != nil && i.epoch == epoch {
			call(i)
		}
	})
}

// enter moves an instance to another phase and writes that down, for a later runnerd.
func (s *Supervisor) enter(i *instance, next phase, reason string) {
	i.stopTimers()
	i.phase, i.reason, i.dirty = next, reason, true
	if next != phaseRunning {
		i.ready = readinessUnknown
	}
	if next == phaseDenied {
		return
	}
	s.write(i)
}

// forget removes an instance and its directory and tells meshd that it is gone.
func (s *Supervisor) forget(i *instance) {
	i.stopTimers()
	delete(s.instances, i.id)
	if i.directory != "" {
		logs.Retain(s.options.Directory, i.key, i.directory)
	}
	s.dispose(i.id, i.directory)
	s.announceGone(&runnerpb.Instance{
		Id: i.id.Message(), Key: i.key, State: runnerpb.InstanceState_INSTANCE_GONE,
		ExitCode: int32(i.exitCode), Restarts: i.restarts, Reason: shorten(i.reason),
	})
}

// dispose removes what there is of an instance that does not exist any more. Where something could not be
// undone on the host, the directory stays, and the next runnerd tries again.
func (s *Supervisor) dispose(id InstanceID, directory string) {
	if directory == "" {
		return
	}
	if err := s.containers.Forget(id, directory); err != nil {
		slog.Warn("cannot clean up", "directory", directory, "error", err)
		return
	}
	s.removeDirectory(directory)
}

// announceGone queues a GONE. Beyond the bound a whole listing says the same: what is not named in it
// does not exist.
func (s *Supervisor) announceGone(m *runnerpb.Instance) {
	if len(s.gone) >= goneMax {
		s.gone = nil
		s.relist()
		return
	}
	s.gone = append(s.gone, m)
}

// removeDirectory takes the name away at once and the content in the background.
func (s *Supervisor) removeDirectory(directory string) {
	if directory == "" {
		return
	}
	name := fmt.Sprintf("%s-%d", filepath.Base(directory), procfs.BootTime())
	trash := filepath.Join(s.options.Directory, trashDirName, name)
	if err := os.Rename(directory, trash); err != nil {
		if !os.IsNotExist(err) {
			slog.Warn("cannot clean up", "directory", directory, "error", err)
		}
		return
	}
	go os.RemoveAll(trash)
}

func (s *Supervisor) emptyTrash() {
	trash := filepath.Join(s.options.Directory, trashDirName)
	entries, err := os.ReadDir(trash)
	if err != nil || len(entries) == 0 {
		return
	}
	go func() {
		for _, entry := range entries {
			_ = os.RemoveAll(filepath.Join(trash, entry.Name()))
		}
	}()
}
