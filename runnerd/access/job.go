package access

import (
	"cmp"
	"crypto/subtle"
	"errors"
	"os"

	"colloid.net/internal/workload"
	"colloid.net/ipc/attach"
	"colloid.net/runnerd/backend"
)

// WaitingJob is a job of "colloid run", which starts only once that command has attached.
type WaitingJob interface {
	Command
	// IsAttached reports whether Attach has been called.
	IsAttached() bool
	// Attach lets the job start with these standard streams, and takes ownership of them. A program replaces that of its spec.
	Attach(standard []*os.File, program []string)
}

// attachJob serves the exec request with which "colloid run" attaches to its job. The only argument is the token.
// It needs no grant, because whoever wrote the job has already chosen what runs.
func (s *Server) attachJob(from *Session, channel uint64, i Instance, job WaitingJob, r *execRequest) {
	genuine := len(r.arguments) == 1 &&
		subtle.ConstantTimeCompare([]byte(workload.ClientDigest(r.arguments[0])), []byte(i.Spec.Client)) == 1
	switch {
	case !genuine || job.IsAttached():
		from.Reply(channel, errors.New("the job belongs to another colloid run"))
		return
	case s.execs >= execsMax:
		from.Reply(channel, errors.New("too many exec sessions are open on this host: close one"))
		return
	}

	e := &execution{gone: make(chan struct{}), quit: s.quit, queue: newInputQueue(s.wideWindows), inside: job}
	var standard [3]*os.File
	err := e.openStreams(r, &standard)
	var theirs *os.File
	if err == nil {
		e.connection, theirs, err = socketPair()
	}

	if err != nil {
		e.close()
		for _, file := range standard {
			file.Close()
		}
		from.Reply(channel, err)
		return
	}

	e.frames = attach.NewWriter(e.connection)
	job.Attach(standard[:], nil)
	s.execs++

	go func() {
		defer e.connection.Close()
		e.sendExit(e.run())
		s.host.Post(func() { s.execs-- })
	}()

	from.Pass(channel, func() (*os.File, error) { return theirs, nil })
}

// startCopyJob starts the job of "colloid cp", which has the mounts of a service that does not run. The copy is its only process.
func (s *Server) startCopyJob(e *execution, id backend.InstanceID, r *execRequest) error {
	var standard [3]*os.File
	err := e.openStreams(r, &standard)
	if err == nil {
		s.host.Do(func() {
			if job := s.host.WaitingJob(id); job != nil && !job.IsAttached() {
				job.Attach(standard[:], r.containerArguments())
				e.inside = job
			}
		})
	}
	if e.inside != nil {
		return nil
	}

	e.close()
	for _, file := range standard {
		file.Close()
	}
	return cmp.Or(err, errors.New("the container for this copy has been stopped, or is in use"))
}
