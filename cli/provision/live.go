package provision

import (
	"context"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/volumes"
	"colloid.net/ipc/api"
)

// noteLiveDirectories says what new hosts mean for the live directories of a cluster.
func (c *change) noteLiveDirectories() {
	isNew := func(h *plannedHost) bool { return h.entry.Cell == "" }
	if c.seed == nil || !slices.ContainsFunc(c.planned(), isNew) {
		return
	}

	for _, cell := range c.seed.status.Cells {
		if names := volumes.AttachedOn(c.seed.status, cell.ID); len(names) > 0 {
			c.app.Talk("note: a failover or a drain locks the live directories of %s on %s, and the programs that use them fail\n"+
				"  The project returns ten minutes after that host is back.", strings.Join(names, ", "), cell.Hostname)
		}
	}
}

// returnTimeout is how long a reboot waits at its end for the projects to return. A host takes no work just after it has booted.
const returnTimeout = 3 * time.Minute

// returnProjects brings the projects back to their live directories. The hosts have rebooted in any case, so a failure only warns.
func (r *reboot) returnProjects(ctx context.Context) {
	var away []string
	err := r.app.With(func(s *client.Session) error {
		var requested time.Time
		return s.Await(ctx, client.Within(returnTimeout, func() (bool, error) {
			status, err := s.Status()
			if err != nil {
				return false, err
			}

			away = awayFromDirectories(status)
			if len(away) == 0 || time.Since(requested) < 10*time.Second {
				return len(away) == 0, nil
			}

			requested = time.Now()
			r.app.TalkOnce("returning the projects to their live directories")
			return false, s.Call(api.CodeRebalance, []byte{api.RebalanceOnlyReturns}, new(api.Rebalance))
		}))
	})

	if err != nil && len(away) > 0 {
		r.app.Talk("warning: the live directories of %s are still locked: %v\n  Run `colloid cluster rebalance`.", strings.Join(away, ", "), err)
	}
}

// awayFromDirectories returns the volumes that a host with their live directory could serve, but does not.
func awayFromDirectories(status *api.Status) (names []string) {
	isOpen := func(id string) bool {
		cell := cellOf(status, id)
		return cell.State == api.MemberAlive && !cell.Drained
	}

	for _, v := range status.Volumes {
		isHome := slices.Contains(v.AttachedTo, v.Owner) && v.Serving
		if !isHome && slices.ContainsFunc(v.AttachedTo, isOpen) {
			names = append(names, v.Name)
		}
	}
	return names
}
