package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/cluster"
	"colloid.net/cli/exit"
	"colloid.net/internal/projects"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// roundTripScript prints the microseconds that some TCP handshakes with the host $1 and port $2 take. A host that is about to join
// has no Colloid yet, and may have no ping. Three connections stay below the limit of `ufw limit ssh`.
const roundTripScript = `
LC_ALL=C timeout 3 bash -c 'for attempt in 1 2 3; do
	start=${EPOCHREALTIME/./}
	exec 3<>"/dev/tcp/$0/$1" || exit
	echo $((${EPOCHREALTIME/./} - start))
	exec 3>&-
done' "$1" "$2" 2>/dev/null || true
`

// roundTripTo returns the round trip to another host's SSH server, or 0 if that does not answer this host.
func (m *machine) roundTripTo(ctx context.Context, other *machine) (shortest time.Duration) {
	// The address that the operator logs in to may be that of a tunnel or a jump host.
	address := other.destination.Address(ctx)
	if !address.IsGlobalUnicast() {
		return 0
	}

	text, _ := m.run(ctx, nil, roundTripScript, address.String(), fmt.Sprint(cmp.Or(other.destination.Port, 22)))
	for field := range strings.FieldsSeq(text) {
		if microseconds, _ := strconv.ParseUint(field, 10, 32); microseconds > 0 {
			measured := time.Duration(microseconds) * time.Microsecond
			shortest = min(measured, cmp.Or(shortest, measured))
		}
	}
	return shortest
}

// storingHosts returns the hosts of the change that will allow synchronous volumes.
func (c *change) storingHosts() []*plannedHost {
	return slices.DeleteFunc(c.planned(), func(h *plannedHost) bool { return !h.willAllow("mountd", "sync_volumes") })
}

// checkDistance asks for confirmation if new hosts would make commits slow. A commit waits for the nearest other replica, so that
// can happen only to a cluster that has fewer than two hosts so far.
func (c *change) checkDistance(ctx context.Context) {
	hosts := c.storingHosts()
	members := slices.DeleteFunc(slices.Clone(hosts), func(h *plannedHost) bool { return h.entry.Cell == "" })
	if len(members) > 1 || len(hosts) < 2 {
		return
	}

	// Existing volumes stay on their host, however near the new hosts are to each other.
	owners := hosts
	if len(members) == 1 && c.seed != nil && len(c.seed.status.Volumes) > 0 {
		owners = members
	}

	shortest, isComplete := shortestRoundTrip(ctx, owners, hosts)
	switch {
	case shortest != 0 && shortest <= workload.SyncRoundTripMax:
	case isComplete:
		c.risks = append(c.risks, cluster.DescribeDistance(shortest))
	default:
		c.app.Talk("note: cannot measure the round trip between the hosts, because they do not reach each other's SSH port\n" +
			"  Each fsync will wait for that round trip. `colloid cells` shows it once the hosts have joined.")
	}
}

// shortestRoundTrip measures from each owner to the other hosts, until a pair is near. isComplete is false if a pair had no result.
func shortestRoundTrip(ctx context.Context, owners, hosts []*plannedHost) (shortest time.Duration, isComplete bool) {
	isComplete = true
	for i, owner := range owners {
		for _, other := range hosts {
			if slices.Contains(owners[:i+1], other) {
				continue
			}

			measured := other.roundTripTo(ctx, owner.machine)
			if measured == 0 { // one of the two may be behind NAT
				measured = owner.roundTripTo(ctx, other.machine)
			}
			if measured == 0 {
				isComplete = false
				continue
			}

			shortest = min(measured, cmp.Or(shortest, measured))
			if shortest <= workload.SyncRoundTripMax {
				return shortest, isComplete
			}
		}
	}
	return shortest, isComplete
}

const (
	// copyTimeout is how long a command waits for copies that make no progress.
	copyTimeout = time.Minute
	// reportTimeout is how long a new host may take to report that it accepts replicas.
	reportTimeout = 10 * time.Second
)

// reportRedundancy waits until the volumes and images have spread to the new hosts, and says what a dead host would cost now. It fails unless
// it has seen the copies arrive, because a script may go on to remove an old host.
func (c *change) reportRedundancy(ctx context.Context) error {
	if c.seed == nil {
		return nil
	}

	status, err := c.awaitCopies(ctx)
	switch {
	case errors.Is(err, client.ErrTimeout):
		client.PrintAlarms(c.app.Errors, status)
		return exit.Errorf(exit.Failed, "copying the volumes has made no progress for %v\n"+
			"  The hosts keep trying. Fix the cause, and check the copies with `colloid status`.", copyTimeout)
	case err != nil:
		return exit.Errorf(exit.Failed, "stopped waiting for the volumes: %w\n  Check their copies with `colloid status`.", err)
	case status.HasAlarm(api.AlarmVolumeUnavailable), status.HasAlarm(api.AlarmCellDead):
		// A new host does not replace a promotion.
		client.PrintAlarms(c.app.Errors, status)
	}

	status, err = awaitImages(ctx, c.seed.session)
	if err != nil {
		return err
	}

	list := projects.RedundancyOf(status)
	if len(status.Volumes) == 0 {
		list = append(list, projects.RedundancyOfNewVolume(status))
	}

	var text strings.Builder
	cluster.PrintRedundancy(&text, list...)
	cluster.PrintTied(&text, status)
	for line := range strings.Lines(text.String()) {
		c.app.Data("%s", strings.TrimSuffix(line, "\n"))
	}
	return nil
}

// checkNewHosts returns an error if a host that the command has added is dead.
func (c *change) checkNewHosts(status *api.Status) error {
	for _, entry := range c.file.Hosts {
		if isAmong(entry, c.named) && cellOf(status, entry.Cell).State == api.MemberDead {
			return fmt.Errorf("%s has joined, but no longer answers", entry.Destination)
		}
	}
	return nil
}

// awaitCopies shows the progress of the copies, and returns the last status.
func (c *change) awaitCopies(ctx context.Context) (status *api.Status, err error) {
	progress := c.app.NewProgress("copying the volumes", copyTimeout)
	defer progress.Clear()

	began := time.Now()
	isSilent := func(h *plannedHost) bool {
		hasReported := slices.Contains(status.SyncCells, h.entry.Cell) && len(cellOf(status, h.entry.Cell).Runtimes) > 0
		return isAmong(h.entry, c.named) && !hasReported
	}
	err = c.seed.session.Await(ctx, func() (bool, error) {
		status, err = c.seed.session.Status()
		if err != nil {
			return false, err
		}
		if err := c.checkNewHosts(status); err != nil {
			return false, err
		}
		if slices.ContainsFunc(c.storingHosts(), isSilent) && time.Since(began) < reportTimeout {
			return false, nil
		}

		done, total, isPending := copyProgress(status)
		if !isPending {
			return true, nil
		}

		c.app.TalkOnce("copying the volumes while the services keep running; it is safe to interrupt this wait")
		progress.Advance(done)
		progress.Show(done, total)
		return false, progress.Err()
	})
	return status, err
}

// copyProgress returns the bytes that the followers of the working synchronous volumes have and need.
func copyProgress(status *api.Status) (done, total uint64, isPending bool) {
	isDown := func(id string) bool {
		state := cellOf(status, id).State
		return state != api.MemberAlive && state != api.MemberSuspect // a suspect soon answers or dies
	}
	hosts := len(slices.DeleteFunc(slices.Clone(status.SyncCells), isDown))

	for _, v := range status.Volumes {
		// An owner briefly has no lease while the voters change, and its copies cannot be compared then.
		isPending = isPending || (v.State == api.VolumeStarting && v.Owner != "")

		owner := slices.IndexFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.Cell == v.Owner && projects.IsCopy(v, r) })
		if v.Replication != api.ReplicationSync {
			continue
		}
		if owner < 0 {
			// A follower can report new voters before the owner does, and knows of no replica whether it is current.
			isPending = isPending || v.State == api.VolumeDegraded
			continue
		}

		size := v.Replicas[owner].AllocatedBytes
		missing := min(v.Factor, hosts)
		total += size * uint64(max(0, missing-1))
		for i, r := range v.Replicas {
			if projects.IsCopy(v, r) {
				missing--
			}
			if i != owner && r.Member && r.Reachable {
				done += min(size, r.AllocatedBytes)
			}
		}

		// The votes settle a moment after the data has arrived.
		isSettling := v.State == api.VolumeDegraded && v.Factor <= hosts
		isPending = isPending || missing > 0 || isSettling
	}

	return done, total, isPending
}
