package runnerd

import (
	"context"
	"errors"
	"os"
	"sync"
	"syscall"
	"time"

	"colloid.net/runnerd/backend"
)

// clientTimeout is how long a job of "colloid run" waits for its client once its image is there.
const clientTimeout = time.Minute

var errClientGone = errors.New("colloid run is not connected to it")

// jobClient connects a job of "colloid run" to the command that created it. The job starts only when that command has
// attached, and writes to its pipes and not to the log, so no output is lost and the job never runs unattended.
//
// It implements access.WaitingJob. Only the supervisor's goroutine uses attached and abandoned.
type jobClient struct {
	supervisor *Supervisor
	instance   *instance

	attached, abandoned bool
	standard            chan []*os.File // the job's ends of the pipes, until the launch takes them
	program             []string        // set before the pipes are sent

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

// await gives a job its client's standard streams and program. It does nothing for an instance without a client.
func (c *jobClient) await(ctx context.Context, job *backend.Job) error {
	if c == nil {
		return nil
	}

	select {
	case job.Config.Standard = <-c.standard:
	case <-time.After(clientTimeout):
		return errClientGone
	case <-ctx.Done():
		return ctx.Err()
	}

	if c.program != nil {
		job.Spec = new(*job.Spec)
		job.Spec.Command = c.program
		job.Spec.Arguments = nil
	}
	return nil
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

// Wait implements access.Command.
func (c *jobClient) Wait() (int, error) {
	select {
	case <-c.finished:
		return c.code, c.failure
	case <-c.supervisor.quit:
		return -1, errors.New("runnerd was stopped")
	}
}

// Signal implements access.Command. A signal for a job that has not started yet cancels it.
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

// Close implements access.Command.
func (c *jobClient) Close() { c.supervisor.post(c.kill) }

// IsAttached implements access.WaitingJob.
func (c *jobClient) IsAttached() bool { return c.attached }

// Attach implements access.WaitingJob.
func (c *jobClient) Attach(standard []*os.File, program []string) {
	c.program = program
	c.attached = true
	c.standard <- standard
}
