package syncvolume

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/fence"
	"colloid.net/volumed/holder"
	"colloid.net/volumed/volume"
)

// restartWait is how long a request waits for mountd or blockd to start again.
const restartWait = 2 * time.Second

// mountDirectory returns the directory in which mountd keeps a volume's mount point.
func (d *Driver) mountDirectory(group string) string {
	return fence.GroupDirectory(volume.MountdDirectory(d.host.Process.Directory), group)
}

// session connects to blockd, until ctx ends or the caller closes the result. It waits a moment for a helper that is restarting.
func (g *group) session(ctx context.Context) (*holder.Session, error) {
	for began := time.Now(); ; time.Sleep(restartWait / 10) {
		s, err := holder.OpenSession(ctx, volume.MountdDirectory(g.host.Process.Directory), g.name)
		if err == nil || ctx.Err() != nil || time.Since(began) > restartWait {
			return s, err
		}
	}
}

func (g *group) withSession(ctx context.Context, work func(*holder.Session) error) error {
	s, err := g.session(ctx)
	if err != nil {
		return err
	}
	defer s.Close()

	return work(s)
}

// withView mounts a trusted snapshot.
func (g *group) withView(ctx context.Context, id uint64, work func(root string) error) error {
	return g.driver.borrowSnapshot(ctx, g.name, id, func(root string, grant holder.Grant) error {
		if grant.IsUntrusted {
			return volume.ErrUntrusted
		}
		return work(root)
	})
}

// borrowSnapshot mounts a snapshot from this cell's replica, which need not be the owner.
func (d *Driver) borrowSnapshot(ctx context.Context, group string, id uint64, work func(string, holder.Grant) error) error {
	if id == 0 {
		return holder.ErrNoSnapshot
	}
	return d.borrowView(ctx, holder.Request{Action: holder.View, Group: group, Snapshot: id}, work)
}

func (d *Driver) borrowView(ctx context.Context, request holder.Request, work func(string, holder.Grant) error) error {
	mountd, err := holder.Dial(volume.MountdDirectory(d.host.Process.Directory))
	if err != nil {
		return fmt.Errorf("connect to mountd: %w", err)
	}
	return volume.Borrow(ctx, mountd, request, work)
}

// Values for the stop argument of withMount.
const (
	keepRunning   = false
	stopWorkloads = true
)

// withMount borrows the files of a volume that this cell owns. With stop, work gets the volume itself once its workloads have
// stopped. Otherwise it gets a view, and the workloads keep running.
func (d *Driver) withMount(ctx context.Context, group string, stop bool, work func(root string) error) error {
	action := holder.View
	if stop {
		action = holder.Reserve
	}
	return d.borrowMount(ctx, group, action, func(root string, _ holder.Grant) error { return work(root) })
}

// borrowMount asks the holder of a volume that this cell owns for a root directory.
func (d *Driver) borrowMount(ctx context.Context, group string, action holder.Action, work func(string, holder.Grant) error) error {
	if !workload.ValidVolumeGroup(group) {
		return errors.New("invalid volume name")
	}

	mount, err := holder.Dial(d.mountDirectory(group))
	if err != nil {
		slog.Debug("cannot connect to the volume's holder", "volume", group, "error", err)
		return volume.ErrNotOwner
	}
	return volume.Borrow(ctx, mount, holder.Request{Action: action}, work)
}
