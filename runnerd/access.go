package runnerd

import (
	"errors"

	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/access"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/policy"
)

// attach passes meshd the descriptor that an Attach command asks for. A refusal is sent as a reply. An error is returned only
// for a protocol violation.
func (s *Supervisor) attach(from *session, m *runnerpb.Attach) error {
	if m.Channel == 0 {
		return errors.New("the attach command has no file descriptor")
	}

	switch what := m.What.(type) {
	case *runnerpb.Attach_Resolver:
		s.attachResolver(from, m.Channel, what.Resolver)
	case *runnerpb.Attach_Blob:
		return s.attachBlob(from, m.Channel, what.Blob)
	case *runnerpb.Attach_BlobSink:
		s.attachSink(from, m.Channel, what.BlobSink)
	case *runnerpb.Attach_Usage:
		s.access.AttachUsage(from.Session, m.Channel, what.Usage)
	default:
		id, err := instanceID(m.Id)
		if err != nil {
			return err
		}
		s.access.Attach(from.Session, id, m)
	}
	return nil
}

// accessHost implements access.Host.
type accessHost struct{ s *Supervisor }

func (h accessHost) Post(call func()) { h.s.post(call) }

func (h accessHost) Do(call func()) { h.s.do(call) }

func (h accessHost) Instance(id InstanceID) (_ access.Instance, exists bool) {
	i := h.s.instances[id]
	if i == nil {
		return access.Instance{}, false
	}

	copied := access.Instance{
		ID: id, Key: i.key, Spec: i.spec, Directory: i.directory, State: string(i.phase) + because(i.reason), Restarts: i.restarts,
		IsRunning: i.phase == phaseRunning,
	}
	if copied.IsRunning {
		run := h.s.runOf(i)
		copied.Process = i.process
		copied.Group = run.GroupPath()
	}
	return copied, true
}

func (h accessHost) Running() (running []access.Instance) {
	for id := range h.s.instances {
		if i, _ := h.Instance(id); i.IsRunning {
			running = append(running, i)
		}
	}
	return running
}

func (h accessHost) WaitingJob(id InstanceID) access.WaitingJob {
	i := h.s.instances[id]
	isStarting := i != nil && (i.phase == phaseLaunching || i.phase == phaseWaiting)
	if !isStarting || i.spec.Client == "" {
		return nil
	}
	return h.s.clientOf(i)
}

func (h accessHost) PermitExec(id InstanceID) (*backend.Job, *policy.Policy, error) {
	s := h.s
	s.checkPolicy()
	if err := s.policyFile.Err(); err != nil {
		return nil, nil, err
	}

	i := s.instances[id]
	if i == nil || (i.phase != phaseRunning && h.WaitingJob(id) == nil) { // checkPolicy may have stopped it
		return nil, nil, errors.New("the instance is not running")
	}

	permit, err := s.check(i.spec)
	if err != nil {
		return nil, nil, err
	}

	job := s.newJob(i, permit)
	job.Operator = true
	if job.Group != "" && job.Groups != nil {
		job.Config.Cgroup = job.Groups.Path(job.Group)
	}
	return job, s.verifier.withAdmins(s.policy), nil
}

func (h accessHost) Restart(id InstanceID, reason string) {
	if i := h.s.instances[id]; i != nil {
		h.s.forceRestart(i, reason)
	}
}

func because(reason string) string {
	if reason == "" {
		return ""
	}
	return " (" + reason + ")"
}

func (h accessHost) AuditsArguments() bool { return h.s.policy.AuditsArguments }
