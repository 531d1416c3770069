package runnerd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/audit"
	"colloid.net/internal/workload"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/backend/process"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/sandbox"
	"colloid.net/runnerd/shim"
)

// beginLaunch starts one launch attempt as soon as the rate limit allows.
func (s *Supervisor) beginLaunch(i *instance, reason string) {
	// Remove the previous run's files, which a restarted runnerd would mistake for this run's.
	if i.ownsDirectory {
		run, exit := i.path(shim.FileRun), i.path(shim.FileExit)
		s.writer.Add(func() {
			_ = os.Remove(run) // if this fails, the new shim replaces them
			_ = os.Remove(exit)
		})
	}

	i.startedUnix = 0
	s.enter(i, phaseLaunching, reason)
	now := procfs.BootTime()

	// Each launch takes the next free slot in time. Up to launchBurst unused slots of the past allow a burst.
	s.launchSlot = max(s.launchSlot, now-launchBurst*launchInterval) + launchInterval
	id, epoch := i.id, i.epoch
	i.timer = time.AfterFunc(max(0, s.launchSlot-now), func() {
		s.report(id, epoch, func(i *instance) { s.launchNow(i) })
	})
}

// launchNow checks the instance against the current host policy, and launches it in the background. launched receives
// the result.
func (s *Supervisor) launchNow(i *instance) {
	permit, err := s.check(i.spec)
	if err != nil {
		s.stopDenied(i, 0, err)
		return
	}
	if i.awaitsEnvironment() {
		s.enter(i, phaseWaiting, "waiting for its secrets and files") // supplyAgain resumes the launch
		return
	}

	if i.spec.HasAutoPorts() {
		if err := s.chooseOwnPorts(i); err != nil {
			s.ended(i, shim.UnknownCode, err.Error(), 0)
			return
		}
		s.write(i) // a restarted runnerd must know where the process listens
	}

	groups := s.options.Groups
	if groups != nil && i.group == "" {
		// The name is saved before the cgroup is created, so that a restarted runnerd can clean it up.
		i.group = fmt.Sprintf("%016x-%d-%s", i.id.KeyHash, i.id.Slot, backend.Nonce())
		s.write(i)
	}

	i.files = runFiles{edit: i.spec.EditID(), takesEdits: true, rewritesExecutables: true, isUpdating: i.files.isUpdating}
	s.write(i)

	job := s.newJob(i, permit)
	job.Config.Journal = journalFields(s.policy, i)
	job.Slots = s.launch
	i.moved = false // it gets the current address
	i.pathProblem, i.hasRootPath = nil, false
	job.Limits = cgroup.Limits{
		CPUMillicores: i.spec.CPUMillicores, MemoryMiB: memoryLimit(job), PIDs: i.spec.PidsMax,
	}
	epoch := i.epoch
	ctx, cancel := context.WithCancel(context.Background())
	i.cancel = cancel
	over := make(chan struct{})
	i.launchOver = over // stop waits for it, so that no process starts after the stop
	client := s.clientOf(i)
	s.work.Go(func() {
		defer close(over)
		s.runLaunch(ctx, job, epoch, client)
	})
}

// memoryLimit returns the limit of a job's cgroup in MiB, or 0. A container's files are in memory that the kernel cannot
// reclaim, so they come on top of its own limit. Under Docker they would be on a disk.
func memoryLimit(job *backend.Job) uint32 {
	if job.Spec.MemoryMiB == 0 || job.Spec.Runtime != workload.RuntimeOCI {
		return job.Spec.MemoryMiB
	}

	size := 0
	for _, f := range job.Files {
		size += len(f.Content)
	}
	return job.Spec.MemoryMiB + uint32(size>>20)
}

// runLaunch fetches a job's image, waits for its client and its volumes, and starts its process. client is nil unless the
// job comes from "colloid run". runLaunch blocks, so it must not run on the supervisor goroutine.
//
// ctx is cancelled only when the instance's epoch ends. No result is needed then, and s.report discards any.
func (s *Supervisor) runLaunch(ctx context.Context, job *backend.Job, epoch int, client *jobClient) {
	id := job.ID
	job.Progress = s.progressReporter(id, epoch)

	err := s.awaitRecord(ctx, job)
	if err == nil {
		err = job.Backend.Fetch(ctx, job, job.Progress)
	}
	if err == nil {
		err = s.awaitHostPaths(ctx, job, epoch)
	}
	if err == nil {
		err = client.await(ctx, job)
		defer job.Config.CloseStandard()
	}

	if err == nil {
		var release func()
		// The helpers' state directories are siblings.
		release, err = job.HoldVolumes(ctx, filepath.Join(s.options.Directory, "../volumed"), func(cause error) {
			s.report(id, epoch, func(i *instance) {
				i.reason, i.dirty = cause.Error(), true
				i.hasWaited = true
				i.awaitsData = errors.Is(cause, backend.ErrAwaitsData)
			})
		})
		s.report(id, epoch, func(i *instance) { i.awaitsData = false })
		defer release()
	}

	if err != nil {
		s.report(id, epoch, func(i *instance) { s.launched(i, shim.Started{}, err) })
		return
	}

	if ctx.Err() != nil {
		return
	}

	started, err := job.Run(ctx)
	s.report(id, epoch, func(i *instance) {
		i.leftLayer = job.LeftLayer
		s.launched(i, started, err)
	})
}

// progressReporter returns a function that shows fetch progress as the instance's reason in status.
func (s *Supervisor) progressReporter(id InstanceID, epoch int) func(text string) {
	return func(text string) {
		s.report(id, epoch, func(i *instance) {
			i.reason, i.dirty = text, true
			i.hasWaited = true
		})
	}
}

// environment returns a workload's environment variables. None are inherited from runnerd.
func environment(i *instance) []string {
	list := []string{
		fmt.Sprintf("COLLOID_CELL=%016x", i.cell),
		"COLLOID_WORKLOAD=" + i.key,
		"COLLOID_SLOT=" + strconv.Itoa(int(i.id.Slot)),
		"COLLOID_ADDRESS=" + i.address.String(),
	}
	if i.spec.Runtime == workload.RuntimeWasm {
		// A module sees only what its spec declares. It opts in to one of these with an empty value, which the
		// merge replaces because list comes last. A deterministic module must see the same values on every cell, so it
		// gets none of them.
		list = slices.DeleteFunc(list, func(variable string) bool {
			return i.spec.Deterministic || !slices.Contains(i.spec.Environment, variable[:strings.Index(variable, "=")+1])
		})
		return sandbox.MergeVariables(i.spec.Environment, secretsOf(i.supplied), list)
	}

	if i.spec.Runtime == workload.RuntimeProcess {
		list = slices.Insert(list, 0, "PATH="+backend.DefaultPath)
	}

	for n, port := range i.spec.Ports {
		if i.spec.Runtime == workload.RuntimeOCI {
			break // images often use PORT for something else
		}
		value := strconv.Itoa(int(port.Container))
		if port.Auto {
			value = strconv.Itoa(int(i.ownPort(port.Host)))
		}
		if n == 0 {
			list = append(list, "PORT="+value)
		}
		list = append(list, "PORT_"+strconv.Itoa(n)+"="+value)
	}

	if i.supplied != nil && len(i.supplied.Files) > 0 && i.spec.Runtime == workload.RuntimeProcess {
		list = append(list, variableFiles+"="+filepath.Join(i.directory, process.DirFiles))
	}

	return sandbox.MergeVariables(list, i.spec.Environment, secretsOf(i.supplied))
}

// newJob returns an instance's job with the fields common to all runtimes.
func (s *Supervisor) newJob(i *instance, permit policy.Permit) *backend.Job {
	var files []workload.File
	if i.supplied != nil {
		files = i.supplied.Files
	}

	return &backend.Job{
		Files: files, Secrets: secretsOf(i.supplied), Backend: s.backends[i.spec.Runtime], Release: s.release,
		ID: i.id, Key: i.key, Spec: i.spec, Permit: permit,
		Groups: s.options.Groups, Group: i.group, Cell: i.cell, RanElsewhere: i.ranElsewhere, CheckCleanup: s.checkCleanup,
		Config: shim.Config{
			Directory: i.directory, LogRate: s.policy.LogRate, Environment: environment(i),
			OOMScore: oomScore(i.spec, s.total.MemoryMiB), DiscardsOutput: i.spec.DiscardsOutput,
		},
	}
}

// journalFields returns the fields of an instance's entries in the journal, or nil if neither the policy nor its spec
// sends any there.
// i is nil if the instance was forgotten while its killed shim was being replaced.
func journalFields(p *policy.Policy, i *instance) []string {
	if i == nil {
		return nil
	}

	own := i.spec.Journal.Fields(i.id.Slot)
	if !p.Journal && own == nil {
		return nil
	}

	_, name, _ := strings.Cut(i.key, ".")
	fields := []string{
		// The prefix keeps a workload from posing as a service of the host, such as sshd.
		"SYSLOG_IDENTIFIER=colloid/" + name,
		"COLLOID_WORKLOAD=" + name,
		"COLLOID_REPLICA=" + strconv.Itoa(int(i.id.Slot)),
	}
	if i.spec.Project != "" {
		fields = append(fields, "COLLOID_PROJECT="+i.spec.Project)
	}

	return append(fields, own...)
}

// launched handles the result of a launch. A denial is final. Any other error counts as an exit, to which the restart
// policy applies.
func (s *Supervisor) launched(i *instance, started shim.Started, err error) {
	if err != nil {
		if _, ok := errors.AsType[backend.Denial](err); ok {
			slog.Warn("instance denied", "instance", i.id, "workload", i.key, "error", err)
			s.audit.Denied(audit.Source{}, "launch "+i.id.String()+" "+quoteKey(i.key), err.Error())
			s.stopDenied(i, 0, err)
			return
		}

		i.launchError = "cannot start: " + err.Error()
		s.ended(i, shim.UnknownCode, i.launchError, 0)
		return
	}

	i.process = started.Workload
	i.shim = started.Shim
	s.running(i)
}

// newProbe returns a function that runs the command of an exec health check, and returns its exit code.
func (s *Supervisor) newProbe(i *instance, permit policy.Permit, command []string) func(time.Duration) (int, error) {
	job := s.newJob(i, permit)
	if job.Group != "" && job.Groups != nil {
		job.Config.Cgroup = job.Groups.Path(job.Group)
	}

	// An adopted instance lacks its secrets until meshd resends them. Until then, no output can be shown safely.
	redactable := !i.awaitsEnvironment()
	return func(timeout time.Duration) (int, error) {
		probe := *job
		config, binary, err := probe.Backend.Exec(&probe, command)
		if err != nil {
			return shim.UnknownCode, err
		}
		if binary != nil {
			defer binary.Close()
		}

		code, output, err := shim.Run(config, binary, timeout)
		unhealthy := err == nil && code != 0
		if !unhealthy || !redactable {
			return code, err
		}

		if edited := i.lastEdit.Load(); edited != nil { // the program may know both the old files and the new ones
			probe.Files = slices.Concat(probe.Files, edited.Files)
		}

		output = redact(output, hiddenValues(&probe)) // the output appears in the status of every cell
		output = strings.Join(strings.Fields(output), " ")
		if output == "" {
			return code, nil
		}

		return code, fmt.Errorf("exit code %d: %s", code, output)
	}
}
