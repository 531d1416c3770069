package volumes

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// quietWait is how long a volume may take to be served before the operator learns why.
const quietWait = 5 * time.Second

// borrow waits until the volume is served, and makes its owner serve it until release even if no workload uses it.
func (c *Client) borrow() (release func(), err error) {
	var keepAlive *api.Stream
	var owner, reported string
	var hasReported bool
	var shortage Shortage
	began := time.Now()

	release = func() {
		if keepAlive != nil {
			keepAlive.Close()
		}
	}

	err = c.await("a host to serve it", func() (isServed bool, err error) {
		if c.Owner != owner && c.Owner != "" {
			release()
			owner = c.Owner
			open := api.StreamOpen{Kind: api.StreamVolume, Cell: VolumeCellID(owner), Name: cmp.Or(c.stream, api.VolumeStreamRead+c.Name)}
			keepAlive, err = c.session.Dialer.OpenStream(open)
		}

		if err != nil || c.isReady() {
			return c.isReady(), err
		}
		if err := shortage.Check(c.status, c.Name); err != nil {
			return false, err
		}

		// A new cluster may lack the labels or the host policy that the workload needs.
		reason := (&Fill{Workloads: c.Workloads}).whyUnused(c.status)
		if reason == "" {
			reason = c.problems()
		}

		if time.Since(began) > quietWait && (!hasReported || reason != reported) {
			hasReported = true
			reported = reason
			c.app.Talk("waiting for a host to serve volume %s%s", c.Name, reason)
		}

		return false, nil
	})
	if err != nil {
		release()
	}

	return release, err
}

// isReady reports whether the owner can replace the volume's data.
func (c *Client) isReady() bool {
	return c.Serving || c.State == api.VolumeDamaged || (c.joinsTransfer && c.isTransferring()) || (c.needsNoSpace && c.isOutOfSpace())
}

// isOutOfSpace reports whether full disks may keep the owner from mounting the volume.
func (c *Client) isOutOfSpace() bool {
	return slices.ContainsFunc(c.status.Alarms, func(a api.Alarm) bool {
		return a.Volume == c.Name && a.Code == api.AlarmVolumeCannotGrow && a.Severity == api.Critical
	})
}

// Shortage ends the wait for a volume that full disks keep from being mounted, which only the operator can change.
// The zero value is ready to use.
type Shortage struct{ since time.Time }

// The times that the hosts get to end a shortage by themselves.
const (
	evictionWait = 3 * time.Second  // by deleting automatic snapshots
	handoverWait = 20 * time.Second // by moving the volume, which needs a majority without the full host
)

// Check returns an error with the remedy once such a volume is not worth waiting for. name is a group, such as db-0.
func (s *Shortage) Check(status *api.Status, name string) error {
	c := &Client{status: status}
	c.Name = name
	if exists := c.use(status); !exists || c.Serving || !c.isOutOfSpace() {
		s.since = time.Time{}
		return nil
	}

	limit := evictionWait
	if len(c.Replicas) >= 3 {
		limit = handoverWait
	}

	s.since = cmp.Or(s.since, time.Now())
	if time.Since(s.since) < limit {
		return nil
	}
	return exit.Errorf(exit.Failed, "volume %s is not mounted, because a disk is full%s", name, c.problems())
}

// whileMounted calls work. A synchronous volume is mounted for that time, even if its workloads are stopped.
func (c *Client) whileMounted(work func() error) error {
	isIdle := c.State == api.VolumeStopped || c.State == api.VolumeUnused
	if !c.isSynchronous() || !isIdle {
		return work()
	}

	release, err := c.borrow()
	if err != nil {
		return err
	}
	defer release()

	return work()
}

// mountWait is how long an owner that is up may take to mount a volume for a look at it.
const mountWait = 20 * time.Second

// MountedMembers is like [Members], but also reads a group whose workloads are stopped or deleted.
func MountedMembers(ctx context.Context, s *client.Session, status *api.Status, group string) ([]string, error) {
	c := &Client{ctx: ctx, app: s.App, session: s, timeout: mountWait}
	c.Name = group
	exists := c.use(status)
	isIdle := c.State == api.VolumeStopped || c.State == api.VolumeUnused
	if !exists || c.Serving || !isIdle {
		return Members(ctx, s, status, group)
	}

	release, err := c.borrow()
	if err != nil {
		return nil, err
	}
	defer release()

	return Members(ctx, s, c.status, group)
}

// refuseHeld keeps a command from changing a volume that the restore of its project has saved or filled.
func (c *Client) refuseHeld() error {
	group, _ := workload.SplitVolumeGroup(c.Name)
	for _, w := range c.status.Workloads {
		if w.Restoring && w.VolumeGroup == group {
			project := cmp.Or(w.Project, client.NameOf(w.Key))
			return exit.Errorf(exit.Failed, "cannot change volume %s: %s", c.Name, cmdline.BeingHeld(project, w.FromDocker))
		}
	}
	return nil
}

// Size formats a number of bytes.
func Size(bytes uint64) string { return volumeSize(bytes) }

// droppedError is the error of an import or a restore that has succeeded, except for some attributes of files.
type droppedError struct{ error }

func (e droppedError) Unwrap() error { return e.error }

// IsDropped reports whether Target.Restore has put the data in place despite an error.
func IsDropped(err error) bool { return errors.As(err, new(droppedError)) }
