package provision

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/volumes"
	"colloid.net/ipc/api"
)

// removal is a member whose lines the operator has deleted from the cluster file.
type removal struct {
	cell api.CellInfo
	host *plannedHost // nil if the cell is dead
}

func (r removal) difference() difference {
	if r.host == nil {
		return difference{r.cell.Hostname, []string{"- forget its dead cell " + r.cell.ID, "its disk keeps " + client.LeftOnDisk +
			", and the credentials in its policy"}}
	}

	return difference{r.host.destination.String(), []string{
		"- move its workloads away, and remove its cell " + r.cell.ID,
		"- delete its credentials: " + strings.Join(r.host.credentialFiles(), ", "),
	}}
}

// unlisted returns the members that the file lacks.
func (c *change) unlisted() []api.CellInfo {
	if !c.knowsMembers() {
		return nil
	}

	return slices.DeleteFunc(members(c.seed.membership.Status()), func(cell api.CellInfo) bool {
		return slices.ContainsFunc(c.file.Hosts, func(entry *clusterfile.Host) bool {
			status := c.hosts[entry].status // a joining host has no cell in the file yet
			return entry.Cell == cell.ID || (status != nil && status.Cell.ID == cell.ID)
		})
	})
}

// planRemovals decides about the members that the file lacks. Only `colloid cluster apply` removes one, and only if the
// file has listed it before.
func (c *change) planRemovals(ctx context.Context) error {
	var removed []string
	for _, cell := range c.unlisted() {
		switch {
		case c.applied.HostOf(cell.ID) == nil:
			c.missed = append(c.missed, fmt.Sprintf("cell %s (%s) is a member, but not in the cluster file\n"+
				"  Add it to the file with `colloid cells add`, or remove it with `colloid cells leave` or `colloid cells forget`.",
				cell.ID, cell.Hostname))
			continue
		case !c.isExact:
			return unchanged(fmt.Sprintf("%s was deleted from %s, but is still a member\n"+
				"  Put the host back into the file, or first remove it from the cluster with `colloid cluster apply`.",
				cell.Hostname, c.path))
		}

		r, err := c.planRemoval(ctx, cell)
		if err != nil {
			return unchanged(err.Error())
		}

		c.removals, removed = append(c.removals, r), append(removed, cell.ID)
		c.risks = append(c.risks, fmt.Sprintf("this removes %s from the cluster", cell.Hostname))
		volumes.WarnOfTwoReplicas(c.app, c.seed.status, cell.ID)
		if cell.State == api.MemberDead {
			volumes.WarnOfLostData(c.app, c.seed.status, cell.ID)
		}
		volumes.NoteDeparture(c.app, c.seed.status, cell.ID)
	}

	if len(removed) > 0 {
		client.WarnOfLostProtections(c.app, c.seed.status, removed...)
	}
	return nil
}

func (c *change) planRemoval(ctx context.Context, cell api.CellInfo) (removal, error) {
	if cell.State == api.MemberDead {
		return removal{cell: cell}, nil
	}
	if slices.ContainsFunc(c.file.Hosts, func(entry *clusterfile.Host) bool { return entry.Cell == "" }) {
		return removal{}, fmt.Errorf("cannot remove %s and add hosts in one step\n  Add the new hosts first.", cell.Hostname)
	}

	// The destination comes from the context, because no host may choose where the operator logs in.
	for destination, id := range c.known {
		if id != cell.ID {
			continue
		}

		h := surveyHost(ctx, c.app, destination)
		if h.err != nil || (h.status != nil && h.status.Cell.ID == id) {
			return removal{cell, h}, h.err
		}
	}
	return removal{}, fmt.Errorf("context %s cannot reach the cell of %s\n  Run `colloid cells leave` there.", c.target.Name, cell.Hostname)
}

// leaveScript waits for the leave that an interrupted run has begun, or else begins one. The cell stays if its work
// cannot move. The script then deletes the files in its other arguments. It goes on if the connection is lost, because
// a repeated command would no longer find the host.
//
// A policy is emptied instead, because a helper whose file is missing goes on with its own copy of the last one.
const leaveScript = `
trap '' HUP PIPE
is_leaving() { colloid --context local cells 2>/dev/null | grep -q "^$1.* leaving"; }
is_leaving "$1" || log=$(colloid --context local cells leave --yes --drain 5m 2>&1) || { echo "$log" >&2; exit 1; }
while is_leaving "$1"; do sleep 1; done
if colloid --context local cells 2>/dev/null | grep -q "^$1.* alive"; then
	echo "the cell has cancelled its leave" >&2
	exit 1
fi
shift
for path; do
	case $path in
	*.policy)
		: >"$path"
		rm -f "/var/lib/colloid/$(basename "$path" .policy)/policy.last"
		;;
	*) rm -f "$path" ;;
	esac
done
`

// remove takes a member out of the cluster.
func (c *change) remove(ctx context.Context, r removal) error {
	if r.host == nil {
		return c.seed.forget(ctx, r.cell.ID)
	}

	r.host.say("moving its workloads away, for up to 5 minutes")
	arguments := append([]string{r.cell.ID}, r.host.credentialFiles()...)
	if _, err := r.host.run(ctx, nil, leaveScript, arguments...); err != nil {
		return r.host.failure("leave the cluster", err)
	}

	err := poll(ctx, failureTimeout, func() error {
		status, err := c.seed.session.Status()
		if err == nil && slices.ContainsFunc(members(status), func(m api.CellInfo) bool { return m.ID == r.cell.ID }) {
			return fmt.Errorf("%s still counts it as a member\n  See `colloid status`.", c.seed.session.Path)
		}
		return err
	})
	if err != nil {
		return r.host.failure("leave the cluster", err)
	}

	r.host.say("has left, and the credentials in its policy are deleted")
	r.host.say("its disk still has %s", strings.Join(append([]string{client.LeftOnDisk}, r.host.keyFiles()...), ", and "))
	r.host.say("erase the disk before you give the host away; if you cannot, change the secrets and credentials that it had")
	return nil
}

func (c *change) removeLinkKeys(ctx context.Context) {
	for _, keys := range c.linkKeys {
		keys.Remove(ctx, c.app)
	}
}
