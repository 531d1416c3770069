package runnerd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/workload"
	"colloid.net/ipc/attach"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend/module"
	"colloid.net/runnerd/logs"
)

// Limits on concurrent attachments. Requests above them are rejected.
const (
	attachesMax = 32  // attach requests being set up
	logsMax     = 256 // logs being read
	execsMax    = 64  // exec and cp sessions
	usagesMax   = 32  // usage streams
)

// attachments serves Attach commands and counts the open ones across sessions. It belongs to the loop's goroutine.
type attachments struct {
	supervisor          *Supervisor
	logs, execs, usages int
}

// attach connects a descriptor to an instance and passes it to meshd (message Attach). A refusal is sent as a reply.
// An error is returned only for a protocol violation.
func (a *attachments) attach(from *session, m *runnerpb.Attach) error {
	if m.Channel == 0 {
		return errors.New("the attach command has no file descriptor")
	}
	if usage, ok := m.What.(*runnerpb.Attach_Usage); ok {
		a.attachUsage(from, m.Channel, usage.Usage)
		return nil
	}
	if wanted, ok := m.What.(*runnerpb.Attach_Resolver); ok {
		a.supervisor.attachResolver(from, m.Channel, wanted.Resolver)
		return nil
	}

	if blob, ok := m.What.(*runnerpb.Attach_Blob); ok {
		return a.attachBlob(from, m.Channel, blob.Blob)
	}
	if sink, ok := m.What.(*runnerpb.Attach_BlobSink); ok {
		a.attachSink(from, m.Channel, sink.BlobSink)
		return nil
	}

	id, err := instanceID(m.Id)
	if err != nil {
		return err
	}

	i := a.supervisor.instances[id]
	refuse := func(format string, arguments ...any) error {
		a.attached(from, m.Channel, fmt.Errorf(format, arguments...))
		return nil
	}
	if from.attaching >= attachesMax {
		return refuse("%d attach requests are already in progress: close some (logs, exec, cp)", attachesMax)
	}

	if m.GetLogs().GetPreviousOf() != "" {
		a.attachPreviousLogs(from, m.Channel, id.Digest, m.GetLogs())
		return nil
	}

	if i == nil && m.GetLogs() != nil { // it was removed after meshd had looked it up
		a.attachLogs(from, m.Channel, nil, m.GetLogs())
		return nil
	}
	if i == nil {
		return refuse("instance %s does not exist on this host", id)
	}
	if what, ok := m.What.(*runnerpb.Attach_Logs); ok {
		if i.directory == "" {
			return refuse("it never ran on this host%s", because(i.reason))
		}

		a.attachLogs(from, m.Channel, []string{i.directory}, what.Logs)
		return nil
	}

	// A job of "colloid run" waits for this attachment before it runs; see jobClient.
	starting := i.phase == phaseLaunching || i.phase == phaseWaiting
	if x := m.GetExec(); x != nil && starting && i.spec.Client != "" {
		a.attachClient(from, m.Channel, a.supervisor.clientOf(i), &execRequest{
			arguments: x.Arguments, terminal: x.Terminal, input: x.Input, rows: uint16(x.Rows), columns: uint16(x.Columns),
		})
		return nil
	}
	if i.phase != phaseRunning {
		return refuse("the instance is not running: it is %s%s", i.phase, because(i.reason))
	}

	switch what := m.What.(type) {
	case *runnerpb.Attach_Exec:
		x := what.Exec
		a.attachExec(from, m.Channel, i, x.Grant, &execRequest{
			arguments: x.Arguments, terminal: x.Terminal, input: x.Input, rows: uint16(x.Rows), columns: uint16(x.Columns),
			user: x.User, environment: x.Environment,
		})
		return nil
	case *runnerpb.Attach_Copy:
		x := what.Copy
		a.attachExec(from, m.Channel, i, x.Grant, &execRequest{copy: true, path: x.Path, into: x.Into, input: x.Into})
		return nil
	case *runnerpb.Attach_Invoke:
		if i.spec.Runtime == workload.RuntimeWasm {
			directory := i.directory
			a.pass(from, m.Channel, func() (*os.File, error) { return module.Connect(directory) })
			return nil
		}
	}

	return refuse("instance %s does not support this kind of attachment", id)
}

func because(reason string) string {
	if reason == "" {
		return ""
	}
	return " (" + reason + ")"
}

// pass opens and sends a descriptor on a new goroutine, because both steps can block.
func (a *attachments) pass(from *session, channel uint64, open func() (*os.File, error)) {
	from.attaching++
	go func() {
		file, err := open()
		if err == nil {
			err = from.SendFD(channel, file)
			file.Close()
		}

		a.supervisor.post(func() {
			from.attaching--
			a.attached(from, channel, err)
		})
	}()
}

// attached replies to an Attach. The reply is dropped if the ring is full, which meshd tolerates.
func (a *attachments) attached(to *session, channel uint64, err error) {
	if a.supervisor.session != to {
		return
	}
	answer := &runnerpb.Attached{Channel: channel}
	if err != nil {
		answer.Error = shorten(err.Error())
	}
	to.Send(&runnerpb.Event{Body: &runnerpb.Event_Attached{Attached: answer}})
}

// attachPreviousLogs serves the logs of a workload's removed instances. A digest other than 0 selects one revision.
func (a *attachments) attachPreviousLogs(from *session, channel, digest uint64, m *runnerpb.Logs) {
	directories, err := logs.Previous(a.supervisor.options.Directory, m.PreviousOf, digest)
	if err != nil {
		a.attached(from, channel, err)
		return
	}

	wantsOnlyLast := !m.History || digest != 0
	if wantsOnlyLast && len(directories) > 1 {
		directories = directories[len(directories)-1:]
	}

	a.attachLogs(from, channel, directories, m)
}

// attachLogs serves the logs in the directories of instances, one after the other. Without any, it answers with
// attach.KindNotFound.
func (a *attachments) attachLogs(from *session, channel uint64, directories []string, m *runnerpb.Logs) {
	if a.logs >= logsMax {
		a.attached(from, channel, fmt.Errorf("%d logs are already being read on this host: close one", logsMax))
		return
	}

	options := logs.Options{
		TailLines: m.TailLines, SinceUnixMilliseconds: int64(min(m.SinceUnixMilliseconds, logs.Never)), Follow: m.Follow,
	}
	a.attachPipe(from, channel, &a.logs, func(to *pipeSink) error {
		if len(directories) == 0 {
			return to.frame(attach.KindNotFound, []byte("this host has no such log: see `colloid ps`"))
		}

		for _, directory := range directories {
			if err := logs.Copy(to.context, directory, options, to); err != nil {
				return err
			}
		}
		return nil
	})
}

// attachPipe passes meshd the read end of a pipe and runs serve on the write end in a new goroutine. count tracks the
// open attachments of this kind.
func (a *attachments) attachPipe(from *session, channel uint64, count *int, serve func(*pipeSink) error) {
	*count++
	over := func() { a.supervisor.post(func() { *count-- }) }
	a.pass(from, channel, func() (*os.File, error) {
		read, write, err := os.Pipe()
		if err != nil {
			over()
			return nil, err
		}

		ctx, cancel := context.WithCancel(context.Background())
		to := &pipeSink{context: ctx, file: write}
		go func() {
			defer over()
			defer cancel()
			defer write.Close()

			stop := make(chan struct{})
			defer close(stop)

			go func() { // do not wait for readers at shutdown
				select {
				case <-a.supervisor.quit:
					cancel()
					write.Close()
				case <-stop:
				}
			}()
			if err := serve(to); err != nil && !errors.Is(err, errReaderGone) {
				_ = to.fail(err)
			}

			_ = to.flush()
		}()

		return read, nil
	})
}

// pipeSink buffers frames for a pipe whose reader may be slow.
type pipeSink struct {
	context context.Context
	file    *os.File
	buffer  []byte
	payload []byte
}

var errReaderGone = errors.New("the reader closed the stream")

const pipeBlock = 16 << 10

func (p *pipeSink) frame(kind attach.Kind, payload []byte) error {
	p.buffer = attach.Append(p.buffer, kind, payload)
	if len(p.buffer) < pipeBlock {
		return nil
	}
	return p.flush()
}

func (p *pipeSink) flush() error {
	if len(p.buffer) == 0 {
		return nil
	}

	_, err := p.file.Write(p.buffer)
	p.buffer = p.buffer[:0]
	if err != nil {
		return errReaderGone
	}

	return nil
}

func (p *pipeSink) fail(err error) error {
	return p.frame(attach.KindFailed, []byte(shorten(err.Error())))
}

// Line implements logs.Sink.
func (p *pipeSink) Line(line attach.Line) error {
	p.payload = line.Append(p.payload[:0])
	return p.frame(attach.KindLine, p.payload)
}

// Present implements logs.Sink.
func (p *pipeSink) Present() error {
	if err := p.frame(attach.KindPresent, nil); err != nil {
		return err
	}
	return p.flush()
}

// Idle implements logs.Sink. It flushes buffered frames and detects a closed reader.
func (p *pipeSink) Idle() error {
	if err := p.flush(); err != nil {
		return err
	}
	return p.alive()
}

// alive returns errReaderGone if the read end is closed. Without it, only the next write would notice.
func (p *pipeSink) alive() error {
	raw, err := p.file.SyscallConn()
	if err != nil {
		return errReaderGone
	}

	gone := true
	_ = raw.Control(func(fd uintptr) {
		poll := []unix.PollFd{{Fd: int32(fd)}}
		n, err := unix.Poll(poll, 0)
		pollFailed := err != nil && err != unix.EINTR
		readerClosed := n > 0 && poll[0].Revents&unix.POLLERR != 0
		gone = pollFailed || readerClosed
	})
	if gone {
		return errReaderGone
	}

	return nil
}

// pause sleeps for d, or returns an error if the reader is gone.
func (p *pipeSink) pause(d time.Duration) error {
	for end := time.Now().Add(d); time.Now().Before(end); {
		if err := p.alive(); err != nil {
			return err
		}
		select {
		case <-p.context.Done():
			return errReaderGone
		case <-time.After(min(time.Until(end), 500*time.Millisecond)):
		}
	}

	return nil
}
