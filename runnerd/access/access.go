// Package access lets operators reach the instances of a host: their logs and resource usage, commands and copies inside them,
// and the standard streams of a job of "colloid run".
//
// Each request is an Attach command of meshd, and is answered with a file descriptor or a refusal. meshd is not trusted, so exec and
// cp need a grant that an operator has signed. A grant works once, and its use is on disk before the command starts.
//
// The package sees instances only through [Host], and changes none of them itself.
package access

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"colloid.net/internal/helper"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/backend/module"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/procfs"
)

// Limits on concurrent attachments. Requests above them are rejected.
const (
	attachesMax = 32  // attach requests being set up
	logsMax     = 256 // logs being read
	execsMax    = 64  // exec and cp sessions
	usagesMax   = 32  // usage streams
)

// Host is the server's interface to the supervisor. Only Post and Do are called outside its loop.
type Host interface {
	Post(func()) // runs the function on the loop
	Do(func())   // like Post, but waits; neither runs the function once the supervisor has stopped

	Instance(backend.InstanceID) (_ Instance, exists bool)
	Running() []Instance
	// WaitingJob returns an instance that is a job of "colloid run" and has yet to start, or nil.
	WaitingJob(backend.InstanceID) WaitingJob
	// PermitExec checks a running or waiting instance against the current host policy. It returns the job in which a command would run, and
	// the policy that says who may sign a grant.
	PermitExec(backend.InstanceID) (*backend.Job, *policy.Policy, error)
	// AuditsArguments reports whether host policy wants the arguments of commands in the audit log.
	AuditsArguments() bool
	// Restart stops a running instance, so that its restart policy starts it again.
	Restart(id backend.InstanceID, reason string)
}

// Instance is a copy of the supervisor's state of an instance.
type Instance struct {
	ID        backend.InstanceID
	Key       string
	Spec      *workload.Spec
	Directory string // "" if it has never run
	State     string // its phase and the reason for that, for messages
	Restarts  uint32

	IsRunning bool
	Process   procfs.Process // only while it runs
	Group     cgroup.Group   // only while it runs
}

// Server serves Attach commands, and counts the open attachments across sessions. Except for Usage, its methods must be called
// on the host's loop.
type Server struct {
	host    Host
	process *helper.Process
	quit    <-chan struct{}
	grants  *grants

	logs, execs, usages int
	wideWindows         chan struct{} // see inputQueue
}

// New loads the used grants from the state directory of process. All attachments end when quit is closed.
func New(host Host, process *helper.Process, quit <-chan struct{}) *Server {
	grants, err := openGrants(filepath.Join(process.Directory, "grants"), time.Now())
	if err != nil {
		slog.Error("cannot load used grants", "error", err)
	}

	grants.save(&process.Writer) // the file must exist before the disk fills
	return &Server{host: host, process: process, quit: quit, grants: grants, wideWindows: make(chan struct{}, wideWindowsMax)}
}

// Attach connects a descriptor to an instance and passes it to meshd, or replies with a refusal.
func (s *Server) Attach(from *Session, id backend.InstanceID, m *runnerpb.Attach) {
	if err := from.Admit(); err != nil {
		from.Reply(m.Channel, err)
		return
	}

	i, exists := s.host.Instance(id)
	switch wanted := m.GetLogs(); {
	case wanted.GetPreviousOf() != "":
		s.attachPreviousLogs(from, m.Channel, id.Digest, wanted)
	case !exists && wanted != nil: // it was removed after meshd had looked it up
		s.attachLogs(from, m.Channel, nil, wanted)
	case !exists:
		from.Reply(m.Channel, fmt.Errorf("instance %s does not exist on this host", id))
	case wanted == nil:
		s.attachProcess(from, i, m)
	case i.Directory == "":
		from.Reply(m.Channel, fmt.Errorf("it never ran on this host: it is %s", i.State))
	default:
		s.attachInstanceLog(from, m.Channel, i, wanted)
	}
}

// attachProcess serves the attachments that need an instance's process.
func (s *Server) attachProcess(from *Session, i Instance, m *runnerpb.Attach) {
	exec, files := m.GetExec(), m.GetCopy()
	job := s.host.WaitingJob(i.ID)
	onlyCopies := job != nil && i.Spec.FilesOf != ""

	switch {
	case onlyCopies && files != nil:
		s.attachExec(from, m.Channel, i, files.Grant, copyRequestOf(files))
	case job != nil && exec != nil && !onlyCopies:
		s.attachJob(from, m.Channel, i, job, requestOf(exec))
	case !i.IsRunning:
		from.Reply(m.Channel, fmt.Errorf("the instance is not running: it is %s", i.State))
	case exec != nil:
		s.attachExec(from, m.Channel, i, exec.Grant, requestOf(exec))
	case files != nil:
		s.attachExec(from, m.Channel, i, files.Grant, copyRequestOf(files))
	case m.GetInvoke() != nil && i.Spec.Runtime == workload.RuntimeWasm:
		from.Pass(m.Channel, func() (*os.File, error) { return module.Connect(i.Directory) })
	default:
		from.Reply(m.Channel, fmt.Errorf("instance %s does not support this kind of attachment", i.ID))
	}
}
