package provision

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
)

// errCopy refuses to treat a server that was started from the only host's disk image like a member or like a fresh host.
func errCopy(old, next ssh.Destination) error {
	command := cmdline.Format("colloid cells replace %s %s", old.String(), next.String())
	if old == next {
		command = cmdline.Format("colloid cells replace %s", old.String())
	}
	return fmt.Errorf("%s was started from a disk image of the cluster's only host\n  If the original is off for good, run `%s`.", next, command)
}

func (h *plannedHost) isCopy() bool { return h.status != nil && h.status.HasAlarm(api.AlarmCellCopied) }

// findOriginal returns the cell of the cluster's only host, if the machine at a destination is a copy of that host and has not yet
// taken its place completely. Otherwise it returns "".
func (c *change) findOriginal(ctx context.Context, destination ssh.Destination) (h *plannedHost, original string) {
	if len(c.file.Hosts) != 1 {
		return nil, ""
	}

	entry := c.file.Hosts[0]
	h = c.hosts[entry]
	if c.file.Host(destination) != entry {
		if c.runsItsCell(entry) {
			return nil, ""
		}

		destination.User = cmp.Or(destination.User, entry.Destination.User)
		h = surveyHost(ctx, c.app, destination)
	}
	if h == nil || h.status == nil || h.status.Cell.Cluster != c.file.Cluster {
		return nil, ""
	}

	others := slices.DeleteFunc(members(h.status), func(cell api.CellInfo) bool { return cell.ID == h.status.Cell.ID })
	if len(others) != 1 || (!h.isCopy() && others[0].State == api.MemberAlive) {
		return nil, ""
	}
	return h, others[0].ID
}

// adoptCopy makes a copy of the cluster's only host take the place of the original, with the data of the disk image.
func (c *change) adoptCopy(ctx context.Context, h *plannedHost, original string) error {
	entry := c.file.Hosts[0]
	c.app.Data("%s takes the place of cell %s, with the data of its disk image", h.destination, original)

	risk := "the original server must be off for good, or both servers will run the workloads and write to the same backups"
	if proceed, err := c.confirm(c.app, []string{risk}); !proceed {
		return err
	}
	if err := h.giveUpOn(ctx, original); err != nil {
		return h.failure("take the place of the original", err)
	}

	c.moveEntry(ctx, entry, h.destination)
	delete(c.hosts, entry)
	c.seed = nil
	c.onlyCompletes = true
	if err := c.applyFor(ctx, []ssh.Destination{h.destination}); err != nil {
		return err
	}

	// The original stays a member until the end, so that a repeated command still finds it.
	if err := volumes.TakeOverFromOriginal(ctx, c.seed.session, original); err != nil {
		return err
	}
	if err := c.seed.forget(ctx, original); err != nil {
		return err
	}

	c.app.Data("%s is the cluster's host", h.destination)
	c.app.Talk("The data is as old as the disk image. If a backup has newer data, `colloid status` will say how to restore it.")
	c.app.Result.Add(client.KindHost, h.destination.String(), "added")
	return nil
}

// giveUpOn ends a copy's wait for its original, and returns once the copy counts that as dead.
func (h *plannedHost) giveUpOn(ctx context.Context, original string) error {
	session, _, err := h.connect()
	if err != nil {
		return err
	}
	defer session.Close()

	id, _ := hex.DecodeString(original) // the host refuses an invalid one
	return poll(ctx, failureTimeout, func() error {
		status, err := session.Status()
		if err != nil {
			return err
		}

		// The request ends the wait, although it is refused until the original has been declared dead.
		if status.HasAlarm(api.AlarmCellCopied) {
			return session.Call(api.CodeForget, id, nil)
		}

		isDead := func(cell api.CellInfo) bool { return cell.ID == original && cell.State == api.MemberDead }
		if !slices.ContainsFunc(status.Cells, isDead) {
			return errors.New("the original has not been declared dead")
		}
		return nil
	})
}
