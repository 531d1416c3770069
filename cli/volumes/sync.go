package volumes

import (
	"slices"
	"strings"
	"time"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
)

// scrubGrace is how long a scrub waits for a replica that has not reported on it, once the others have finished.
const scrubGrace = 10 * time.Second

func (c *Client) isSynchronous() bool { return c.Replication == api.ReplicationSync }

// kindOf returns the name of a volume's kind.
func kindOf(v *api.VolumeStatus) string {
	if v.Replication == api.ReplicationSync {
		return api.ReplicationSync
	}
	return api.ReplicationSnapshot
}

func (c *Client) hasScrubResult(results ...string) bool {
	return slices.ContainsFunc(c.Replicas, func(r api.VolumeReplica) bool {
		return r.Member && r.Reachable && slices.Contains(results, r.Scrub)
	})
}

// awaitScrub begins a scrub of a synchronous volume's device, and waits until the replicas have finished it.
func (c *Client) awaitScrub() error {
	progress := c.app.NewProgress("comparing the replicas", 0)
	defer progress.Clear()

	least := c.Scrub + 1
	active := time.Now()
	var requested time.Time
	return c.session.Await(c.ctx, func() (bool, error) {
		if err := c.refresh(); err != nil {
			return false, err
		}

		isRunning := c.Scrub >= least && c.hasScrubResult(api.ScrubRunning)
		hasFinished := c.Scrub >= least && !isRunning
		switch {
		case isRunning && c.State != api.VolumeUnavailable:
			active = time.Now()
			progress.Show(c.ScrubBytes, c.Capacity)
		case hasFinished && (!c.hasScrubResult("") || time.Since(active) > scrubGrace):
			return true, nil
		case time.Since(active) > promoteTimeout:
			return false, exit.Errorf(exit.Failed, "volume %s has no working owner%s", c.Name, c.problems())
		}

		// A new owner that has missed a part of the scrub begins again.
		ownerTakesPart := slices.ContainsFunc(c.Replicas, func(r api.VolumeReplica) bool { return r.Cell == c.Owner && r.Scrub != "" })
		if (c.Scrub < least || !ownerTakesPart) && time.Since(requested) > time.Second {
			requested = time.Now()
			return false, c.request(api.VolumeRequest{Scrub: least})
		}
		return false, nil
	})
}

// scrubDevice compares the replicas of a synchronous volume, and waits until a damaged one has been rebuilt.
func (c *Client) scrubDevice() error {
	if err := c.awaitScrub(); err != nil {
		return err
	}

	var result error
	var damaged []string
	for _, r := range c.Replicas {
		name := client.CellName(c.status, r.Cell)
		switch r.Scrub {
		case api.ScrubVerified:
			c.app.Data("%s: its replica matches the others", name)
		case api.ScrubAlone:
			c.app.Data("%s: its replica is readable, but there is no other to compare it with", name)
		case api.ScrubDamaged, api.ScrubRebuilt:
			c.app.Data("%s: its replica differs from the majority, and is set aside; check that host's disk", name)
			damaged = append(damaged, r.Cell)
		case api.ScrubRepaired:
			c.app.Data("%s: its replica had damaged sectors, which have been repaired; check that host's disk", name)
		case api.ScrubCorrupt:
			c.app.Data("%s: its replica has damaged sectors that no reachable replica can replace: see colloid volumes", name)
			result = exit.Silent(exit.Failed)
		case api.ScrubDiffers:
			c.app.Data("%s: its replica differs from another, and no majority shows which is right: see colloid volumes", name)
			result = exit.Silent(exit.Failed)
		default:
			c.app.Data("%s: its replica was not compared, because it was down or catching up", name)
		}
	}

	for _, cell := range damaged {
		name := client.CellName(c.status, cell)
		isPending := func(r api.VolumeReplica) bool { return r.Cell == cell && r.Scrub == api.ScrubDamaged }
		err := c.await("the replica on "+name+" to be rebuilt", func() (bool, error) {
			return !slices.ContainsFunc(c.Replicas, isPending), nil
		})
		if err != nil {
			return err
		}

		c.app.Data("%s: its replica has been rebuilt", name)
	}

	return result
}

// syncRisk describes what the loss of its owner would cost a synchronous volume.
func syncRisk(v *api.VolumeStatus) string {
	var voters, current int
	for _, r := range v.Replicas {
		if r.Voter {
			voters++
		}
		if r.Voter && r.Current {
			current++
		}
	}

	switch {
	case voters > 2 || current == 2:
		return "unsynced writes" // write_back decides for how long
	case voters == 2:
		return "recent writes" // the owner may be writing alone
	}

	return "everything"
}

// spareVoters returns how many more voters a synchronous volume could lose besides a cell, and still accept writes. It is
// negative if the majority depends on that cell. votes reports whether the cell is a voter at all.
func spareVoters(v *api.VolumeStatus, cell string) (spare int, votes bool) {
	var voters, others int
	var hasCastingVote bool
	for _, r := range v.Replicas {
		if !r.Voter {
			continue
		}

		voters++
		if r.Cell == cell {
			votes = true
		} else if r.Current {
			others++
			hasCastingVote = hasCastingVote || r.CastingVote
		}
	}
	if voters == 2 && hasCastingVote {
		others++
	}

	return others - (voters/2 + 1), votes
}

// NoteDeparture tells the operator how the permanent loss of a cell affects the synchronous volumes.
func NoteDeparture(a *client.App, status *api.Status, cell string) {
	if names := AttachedOn(status, cell); len(names) > 0 {
		a.Talk("warning: the live directories of %s stay locked on that host\n"+
			"  If that host still runs, first stop the project and run `colloid volumes detach` there to get their files. "+
			"Afterwards, only --no-data works.",
			strings.Join(names, ", "))
	}

	var blocked, fragile []string
	for _, v := range status.Volumes {
		switch spare, votes := spareVoters(&v, cell); {
		case !votes:
		case spare < 0:
			blocked = append(blocked, v.Name)
		case spare == 0:
			fragile = append(fragile, v.Name)
		}
	}

	if len(blocked) > 0 {
		a.Talk("warning: these volumes accept no writes, because most of their replicas are missing: %s\n"+
			"  Bring the other hosts back. Or accept a possible loss, and take the volumes over with `%s`.",
			strings.Join(blocked, ", "), cmdline.Format("colloid volumes promote --from %s", cell))
	}
	if len(fragile) > 0 {
		a.Talk("warning: until a new replica is complete, these volumes can stop if one more host fails: %s\n"+
			"  If no other host can take the replica, add a host.", strings.Join(fragile, ", "))
	}
}

// WarnOfLostData is like RefuseLostData for a command that shows a plan, and asks about all of it.
func WarnOfLostData(a *client.App, status *api.Status, cell string) {
	for _, r := range RefuseLostData(status, cell) {
		a.TalkGrouped([]string{"warning: " + r.Message()})
	}
}

// RefuseLostData refuses to remove a cell that may have the only current data of some volumes.
func RefuseLostData(status *api.Status, cell string) []accept.Refusal {
	var names []string
	for _, v := range status.Volumes {
		if mayHaveOnlyCopy(&v, cell) {
			names = append(names, v.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}

	return []accept.Refusal{{
		Kind: accept.LoseData, Object: client.CellName(status, cell),
		Cause:  client.HostOf(status, cell) + " may have the only current data of these volumes: " + strings.Join(names, ", "),
		Remedy: "To keep that data, bring the host back instead.",
	}}
}

// mayHaveOnlyCopy reports whether the other reachable replicas of a volume may lack writes that a cell has. A snapshot volume
// loses some writes in every failover, so any other copy of it will do.
func mayHaveOnlyCopy(v *api.VolumeStatus, cell string) bool {
	var hasCopy, hasCastingVote bool
	var voters, sound int
	for _, r := range v.Replicas {
		counts := r.Voter || (v.Replication != api.ReplicationSync && r.HasData)
		if !counts {
			continue
		}

		voters++
		isRunning := r.Reachable && !r.Offline
		if r.Cell == cell {
			hasCopy = true
		} else if isRunning && !r.Stale && !r.Damaged {
			sound++
			hasCastingVote = hasCastingVote || r.CastingVote
		}
	}

	if v.Replication != api.ReplicationSync {
		return hasCopy && sound == 0
	}
	return hasCopy && 2*sound <= voters && !hasCastingVote
}

// WarnOfTwoReplicas warns if the removal of a cell leaves volumes with two replicas for good, and reports whether it does.
func WarnOfTwoReplicas(a *client.App, status *api.Status, cell string) bool {
	remaining := slices.DeleteFunc(slices.Clone(status.SyncCells), func(id string) bool { return id == cell })
	var names []string
	for _, v := range status.Volumes {
		voters := slices.DeleteFunc(slices.Clone(v.Replicas), func(r api.VolumeReplica) bool { return !r.Voter })
		_, votes := spareVoters(&v, cell)
		if votes && len(voters) == 3 && len(remaining) < 3 {
			names = append(names, v.Name)
		}
	}
	if len(names) == 0 {
		return false
	}

	a.Talk("warning: this leaves only two replicas of %s. An owner then writes alone whenever it misses the other host, "+
		"and those writes are lost if it dies\n"+
		"  To keep three replicas, add the new host first with `colloid cells add`, or use `colloid cells replace`.", strings.Join(names, ", "))
	return true
}
