package runnerd

import (
	"context"
	"crypto/subtle"
	"errors"
	"os"
	"sync"
	"syscall"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/attach"
)

// clientTimeout is how long a job of "colloid run" waits for its client once its image is there.
const clientTimeout = time.Minute

var errClientGone = errors.New("colloid run is not connected to it")

// jobClient connects a job of "colloid run" to the command that created it. The job starts only when that command has
// attached, and writes to its pipes and not to the log, so no output is lost and the job never runs unattended.
//
// It implements command. Only the supervisor's goroutine uses attached and abandoned.
type jobClient struct {
	supervisor *Supervisor
	instance   *instance

	attached, abandoned bool
	standard            chan []*os.File // the job's ends of the pipes, until the launch takes them

	finishing sync.Once
	finished  chan struct{}
	code      int
	failure   error
}

// clientOf returns the client of an instance, or nil if it is not a job of "colloid run".
func (s *Supervisor) clientOf(i *instance) *jobClient {
	if i.client == nil && i.spec.Client != "" {
		i.client = &jobClient{supervisor: s, instance: i, standard: make(chan []*os.File, 1), finished: make(chan struct{})}
	}
	return i.client
}

// await returns the job's standard streams. It returns nil for an instance without a client.
func (c *jobClient) await(ctx context.Context) ([]*os.File, error) {
	if c == nil {
		return nil, nil
	}

	select {
	case files := <-c.standard:
		return files, nil
	case <-time.After(clientTimeout):
		return nil, errClientGone
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// phaseChanged tells the client when the job has ended, and kills a job whose client left while it was starting.
func (c *jobClient) phaseChanged() {
	if c == nil {
		return
	}

	switch i := c.instance; {
	case i.phase == phaseRunning && (c.abandoned || !c.attached): // without a client, it was adopted after a crash
		c.kill()
	case i.phase == phaseExited && i.exitCode >= 0:
		c.finish(i.exitCode, nil)
	case i.phase == phaseExited || i.phase == phaseDenied:
		c.finish(-1, errors.New(i.reason))
	}
}

// forgotten tells the client that the job was stopped, once it has exited.
func (c *jobClient) forgotten() {
	if c != nil {
		c.finish(-1, errors.New("the job was stopped"+because(c.instance.reason)))
	}
}

// killJobsOfClients kills the running jobs of "colloid run". Their pipes close when runnerd exits.
func (s *Supervisor) killJobsOfClients() {
	for _, i := range s.instances {
		if i.client != nil && i.phase == phaseRunning {
			run := s.runOf(i)
			run.Kill()
		}
	}
}

// finish sets the result for Wait. Only the first call counts. It closes the pipes if no launch has taken them.
func (c *jobClient) finish(code int, failure error) {
	c.finishing.Do(func() {
		c.code, c.failure = code, failure
		close(c.finished)
		select {
		case files := <-c.standard:
			for _, file := range files {
				file.Close()
			}
		default:
		}
	})
}

func (c *jobClient) kill() {
	c.abandoned = true
	if c.instance.phase == phaseRunning {
		run := c.supervisor.runOf(c.instance)
		go run.Kill()
	}
}

// Wait implements command.
func (c *jobClient) Wait() (int, error) {
	select {
	case <-c.finished:
		return c.code, c.failure
	case <-c.supervisor.quit:
		return -1, errors.New("runnerd was stopped")
	}
}

// Signal implements command. A signal for a job that has not started yet cancels it.
func (c *jobClient) Signal(number syscall.Signal) error {
	c.supervisor.post(func() {
		if c.instance.phase == phaseRunning {
			_ = c.instance.process.Signal(number) // it may just have exited
		} else if number == syscall.SIGINT || number == syscall.SIGTERM {
			c.kill()
			c.finish(128+int(number), nil) // as a shell reports a death by signal
		}
	})

	return nil
}

// Close implements command.
func (c *jobClient) Close() { c.supervisor.post(c.kill) }

// attachClient serves the exec request with which "colloid run" attaches to its job. The only argument is the token.
// It needs no grant, because whoever wrote the job has already chosen what runs.
func (a *attachments) attachClient(from *session, channel uint64, c *jobClient, r *execRequest) {
	i := c.instance
	genuine := len(r.arguments) == 1 &&
		subtle.ConstantTimeCompare([]byte(workload.ClientDigest(r.arguments[0])), []byte(i.spec.Client)) == 1
	switch {
	case !genuine || c.attached:
		a.attached(from, channel, errors.New("the job belongs to another colloid run"))
		return
	case a.execs >= execsMax:
		a.attached(from, channel, errors.New("too many exec sessions are open on this host: close one"))
		return
	}

	e := &execution{gone: make(chan struct{}), quit: a.supervisor.quit, queue: newInputQueue(), inside: c}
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
		a.attached(from, channel, err)
		return
	}

	for i, file := range standard {
		isPipe := !r.terminal && (i > 0 || r.input) // other files have a path, by which any user could open them
		if isPipe {
			_ = file.Chmod(0o666) // lets the job reopen /dev/stdout
		}
	}

	e.frames = attach.NewWriter(e.connection)
	c.attached = true
	c.standard <- standard[:]
	a.execs++

	go func() {
		defer e.connection.Close()
		e.sendExit(e.run())
		a.supervisor.post(func() { a.execs-- })
	}()

	a.pass(from, channel, func() (*os.File, error) { return theirs, nil })
}
