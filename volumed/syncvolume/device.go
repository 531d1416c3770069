package syncvolume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/volume"
)

// device is a synchronous volume whose workloads are stopped so that its data can be replaced. It starts out unmounted.
//
// Only release lets workloads use this mount again. After any other end, the holder exits, and blockd finishes a rollback or undoes an
// import before the next mount. A workload therefore sees the old data or the new, whichever process or host fails.
type device struct {
	group  *group
	holder holder.Conn
	mount  uint64
	result *holder.Snapshot // see holder.Undo
}

const (
	// detachAttempts is the number of mounts that detach tries. A live directory can keep only the first one busy.
	detachAttempts = 3
	// remountTimeout is how long detach waits for the next mount.
	remountTimeout = time.Minute
)

// detach stops the workloads and unmounts the volume. The caller closes the result.
//
// If a process of the host keeps the file system alive, the mount ends, which cuts that process off from the device. detach then
// goes on with the next mount.
func (g *group) detach(ctx context.Context) (*device, error) {
	for attempt := 1; ; attempt++ {
		d, err := g.detachMount(ctx)
		if !errors.Is(err, holder.ErrBusy) || attempt == detachAttempts {
			return d, err
		}

		slog.Info("a process of the host has kept the volume busy, so its mount has ended", "volume", g.name)
		if err := g.awaitMount(ctx); err != nil {
			return nil, fmt.Errorf("nothing was changed: %w", err)
		}
	}
}

// awaitMount waits until a new holder has mounted the volume, or has found it too damaged for that.
func (g *group) awaitMount(ctx context.Context) error {
	for began := time.Now(); ctx.Err() == nil; time.Sleep(restartWait / 20) {
		err := g.sync(ctx)
		if err == nil {
			return nil
		}
		if time.Since(began) < remountTimeout {
			continue
		}

		if errors.Is(err, holder.ErrNotMounted) {
			return nil
		}
		return err
	}
	return ctx.Err()
}

func (g *group) detachMount(ctx context.Context) (*device, error) {
	conn, err := holder.Dial(g.driver.mountDirectory(g.name))
	if err != nil {
		return nil, volume.ErrNotOwner
	}

	keep := context.AfterFunc(ctx, func() { conn.Close() })
	_ = conn.SetReadDeadline(time.Now().Add(volume.AccessTimeout)) // Access reports a closed socket
	_, grant, err := conn.Access(holder.Request{Action: holder.Detach})
	if !keep() {
		err = ctx.Err()
	}
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}

	_ = conn.SetReadDeadline(time.Time{}) // e2fsck can take hours
	return &device{group: g, holder: conn, mount: grant.Mount}, nil
}

func (d *device) close() { d.holder.Close() }

// ask takes one step, and passes its file to use. The steps go on if the operator disconnects, but not if volumed exits.
func (d *device) ask(action holder.Action, use func(file accessed) error) error {
	defer context.AfterFunc(d.group.ctx, d.close)()

	file, grant, err := d.holder.Access(holder.Request{Action: action})
	if err != nil {
		return err
	}
	defer file.Close()

	if use == nil {
		return nil
	}
	return use(accessed{file, grant})
}

// call makes a request to blockd. Each has its own session, so that a long import survives a restart of blockd.
func (d *device) call(request func(*holder.Session) error) error {
	return d.group.withSession(d.group.ctx, func(s *holder.Session) error {
		s.Mount = d.mount
		return request(s)
	})
}

// attach mounts the volume, lets work change its files, and makes those changes durable.
func (d *device) attach(work func(root string) error) error {
	return d.ask(holder.Attach, func(file accessed) error {
		if err := work(file.root()); err != nil {
			return err
		}
		return disk.SyncFS(file.root())
	})
}

// release lets the workloads start again. If that fails, they get the next mount.
func (d *device) release() {
	if err := d.ask(holder.Release, nil); err != nil {
		slog.Warn("cannot release the volume, so its workloads wait for the next mount", "volume", d.group.name, "error", err)
	}
}

// reopen mounts and releases the volume, after work that has left no intent behind.
func (d *device) reopen() {
	if err := d.ask(holder.Attach, nil); err != nil {
		slog.Warn("cannot mount the volume again, so its workloads wait for the next mount", "volume", d.group.name, "error", err)
		return
	}
	d.release()
}

// e2fsck checks or repairs the file system, and puts the verdict into a reply.
func (d *device) e2fsck(action holder.Action, reply *volumepb.Reply) error {
	return d.ask(action, func(file accessed) error { return file.readVerdict(reply) })
}

// accessed is the answer to a holder.Request.
type accessed struct {
	file  *os.File
	grant holder.Grant
}

func (a accessed) root() string { return volume.RootPath(a.file) }

func (a accessed) readVerdict(reply *volumepb.Reply) (err error) {
	reply.Clean = a.grant.Clean
	reply.Data, err = io.ReadAll(io.LimitReader(a.file, 2*holder.CheckOutputMax))
	if err != nil {
		return fmt.Errorf("read the output of e2fsck: %w", err)
	}
	return nil
}

// atomically keeps all that write does to the volume, or nothing. The device first grows to size bytes. After an error, the volume
// is released if it has its old data.
func (d *device) atomically(size int64, undo holder.Undo, write func() error) error {
	err := d.call(func(s *holder.Session) error { return s.BeginImport(size, undo) })
	if errors.Is(err, holder.ErrNoSpace) {
		return d.group.suggestNoUndo(volume.ErrNoRoomForUndo)
	}
	if err != nil {
		return fmt.Errorf("save the current data: %w", err)
	}

	if err := write(); err != nil {
		return d.abandon(err, undo)
	}
	if err := d.call(func(s *holder.Session) error { return s.Commit(d.result) }); err != nil {
		return fmt.Errorf("the new data may not have been kept, so repeat the command: %w", err)
	}
	return nil
}

// abandon undoes an import that has failed, and adds the outcome to its error.
func (d *device) abandon(cause error, undo holder.Undo) error {
	if disk.IsFull(cause) {
		cause = errors.New("the volume has too little free space for the new data" + volumeSpaceRemedy)
	}

	// The cause is not wrapped, because no client may take it for a temporary one and repeat the request.
	text := cause.Error()
	if undo.Discard {
		return errors.New(text + "\n  The data is now incomplete, so the workloads stay stopped until a restore or an import succeeds.")
	}

	err := d.ask(holder.Detach, nil)
	if err == nil {
		err = d.call((*holder.Session).Abandon)
	}
	if err != nil {
		slog.Warn("cannot undo a failed import yet", "volume", d.group.name, "error", err)
		return errors.New(text + "\n  The workloads wait until the volume's owner has brought back the previous data.")
	}

	d.reopen()
	return errors.New(text + "\n  The volume has its previous data.")
}

// finish takes a snapshot of the new data, and releases the volume. Until the next snapshot, the history would otherwise end with the
// data that has been replaced.
func (d *device) finish(q *volumepb.Request) {
	g := d.group
	g.last = lastCapture{}
	volume.Signal(g.wake) // a scheduled snapshot may be due again
	if _, err := g.snapshot(g.ctx, purposeOfResult(q)); err != nil {
		g.replica.Note("the new data has no snapshot yet: %v", err)
	}
	d.release()
}

// purposeOfResult describes the snapshot of the data that a request writes.
func purposeOfResult(q *volumepb.Request) filereplica.Purpose {
	return filereplica.Purpose{Reason: volumepb.ReasonAfterRestore, Label: volume.LabelOf(q)}
}
