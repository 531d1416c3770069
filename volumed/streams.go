package volumed

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/audit"
	"colloid.net/internal/helper"
	"colloid.net/internal/ratelog"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/filesnapshot"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/volume"
)

const (
	streamsMax    = 48
	dialTimeout   = 5 * time.Second
	clientTimeout = 10 * time.Minute // between requests, while a follower syncs its disk
	fillTimeout   = time.Minute      // for the next bytes of a fill, during which workloads may be stopped
)

// connect gives meshd one end of a socket. Closing the other end refuses the stream.
func (d *Daemon) connect(s *helper.Session, c *volumepb.Connect) error {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		ratelog.Warn("cannot create a socket for a stream", "error", err)
		return nil // meshd's request times out
	}

	ours, theirs := os.NewFile(uintptr(pair[0]), "stream"), os.NewFile(uintptr(pair[1]), "stream")
	defer theirs.Close()

	switch dialer, source := d.dials[c.Dial], s.Source(); {
	case dialer != nil:
		delete(d.dials, c.Dial)
		dialer <- ours
	case c.Dial == 0 && d.streams.Load() < streamsMax:
		d.streams.Add(1)
		d.host.Go(func() { d.serve(ours, source, c) })
	default:
		ours.Close()
	}

	return s.SendFD(c.Tag, theirs)
}

// dial implements volume.Dialer. It asks meshd for a stream, which arrives in connect.
func (d *Daemon) dial(ctx context.Context, cell uint64, transfer string) *os.File {
	dialed := make(chan *os.File, 1)
	dial := &volumepb.Dial{Cell: cell, Transfer: transfer}
	d.host.Process.Do(func() {
		d.lastDial++
		dial.Number, d.dials[d.lastDial] = d.lastDial, dialed
		d.host.Session.Send(&volumepb.Event{Body: &volumepb.Event_Dial{Dial: dial}})
	})
	defer d.host.Process.Do(func() {
		delete(d.dials, dial.Number)
		if len(dialed) > 0 {
			(<-dialed).Close()
		}
	})

	select {
	case file := <-dialed:
		return file
	case <-time.After(dialTimeout):
	case <-ctx.Done():
	}
	return nil
}

// serve answers the requests of a peer or an operator.
func (d *Daemon) serve(file *os.File, source audit.Source, access *volumepb.Connect) {
	defer d.streams.Add(-1)
	defer file.Close()
	defer context.AfterFunc(d.host.Context, func() { file.Close() })()

	unpin := func() {}
	defer func() { unpin() }()
	hold := func(release func()) {
		unpin()
		unpin = release
	}

	stream := &volume.IdleFile{File: file, Timeout: clientTimeout}
	conn := volumepb.NewConn(stream)
	for q := (&volumepb.Request{}); conn.Receive(q) == nil; {
		if q.Operation == volumepb.Operation_OPERATION_PASS {
			stream.Timeout = fillTimeout
		}

		var reply *volumepb.Reply
		err := d.admit(source, access, q)
		if err == nil {
			reply, err = d.execute(conn, q, hold)
		}

		if reply == nil {
			reply = &volumepb.Reply{}
		}
		if volume.ReadsFiles(q) {
			reply.Notes = nil // the client would take the volume's events for omissions
		}
		if omitted, ok := errors.AsType[*filesnapshot.Omissions](err); ok { // the archive is still worth keeping
			reply.Notes = append(reply.Notes, &volumepb.Note{Text: omitted.Error()})
			err = nil
		}

		if access.Scope.GetPresentOnly() {
			reply = &volumepb.Reply{Result: reply.Result}
		}

		reply.Restricted = isRestricted(access, q)
		reply.Readable = access.Readable
		reply.Done = true
		reply.Error = volume.DescribeWithRemedy(err)
		reply.Temporary = volume.IsTemporary(err)
		reply.NoSpace = errors.Is(err, holder.ErrNoSpace)
		if err := conn.Send(reply); err != nil {
			slog.Debug("cannot send a reply", "operation", q.Operation, "error", err)
			return
		}
		if volume.IsByOperator(q) {
			return
		}
	}
}

// execute answers a request that has been admitted.
func (d *Daemon) execute(conn *volumepb.Conn, q *volumepb.Request, hold func(release func())) (*volumepb.Reply, error) {
	switch q.Operation {
	case volumepb.Operation_OPERATION_CANCEL:
		d.transfers.cancel(q.Group)
		return nil, nil
	case volumepb.Operation_OPERATION_RECEIVE, volumepb.Operation_OPERATION_RESTORE, volumepb.Operation_OPERATION_IMPORT:
		if q.Transfer != "" {
			return d.transfers.serve(conn, q)
		}
		d.transfers.cancel(q.Group) // it would overwrite the result of this request
	}

	reply, err := d.driver(q.Synchronous).Serve(conn, q, hold)
	if reply != nil && q.Operation == volumepb.Operation_OPERATION_HISTORY {
		reply.Transferring = d.transfers.isUnfinished(q.Group)
	}
	return reply, err
}

// admit audits a request, and returns the reason why it is refused.
func (d *Daemon) admit(source audit.Source, access *volumepb.Connect, q *volumepb.Request) error {
	if !d.driver(q.Synchronous).MayHave(q.Group) {
		return volume.Unknown(q.Group)
	}

	// The backups of every few minutes would push all else out of the journal.
	subject := fmt.Sprintf("volume %.80s: %v", q.Group, q.Operation)
	if q.Transfer != "" {
		subject += fmt.Sprintf(" %.300q", q.Transfer)
	}
	if volume.IsByOperator(q) && !isScheduledBackup(q) {
		d.host.Process.Audit.Record(source, subject, "requested")
		d.host.Process.Audit.Flush()
		d.host.Process.Pace()
	}

	err := checkAccess(access, q)
	if err != nil {
		d.host.Process.Audit.Denied(source, subject, err.Error())
	}
	return err
}
