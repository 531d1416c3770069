package projects

import (
	"cmp"
	"fmt"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Redundancy tells an operator what the loss of a host would cost some volumes now.
type Redundancy struct {
	// Summary is a phrase such as "Two copies, manual failover". A copy counts only while it is complete and up to date.
	Summary string `json:"summary"`
	// Cost and Next are sentences. Next is the step that would add the most protection, or empty.
	Cost string `json:"cost"`
	Next string `json:"next,omitempty"`
	// IsUnprotected is set if the data has neither a second copy nor a backup.
	IsUnprotected bool `json:"unprotected,omitempty"`
	// Volumes names the volumes, unless the description applies to all that are in use.
	Volumes []string `json:"volumes,omitempty"`
}

// copies holds the facts that decide a volume's Redundancy.
type copies struct {
	complete, wanted int
	failsOver        bool
	isTied           bool // no other host could run a service that uses the volume
	isLossy          bool // a snapshot volume
	hasBackup        bool
	awaitsHost       bool // a missing copy is on a host that is down
}

// RedundancyOf describes the volumes that are in use, the weakest first. It leaves out a volume that has no working owner, because
// its copies cannot be compared.
func RedundancyOf(status *api.Status) (list []Redundancy) {
	volumes := slices.DeleteFunc(slices.Clone(status.Volumes), func(v api.VolumeStatus) bool { return v.State == api.VolumeUnused || v.OnlyLease })
	slices.SortStableFunc(volumes, func(a, b api.VolumeStatus) int {
		return cmp.Compare(copiesOf(status, a).complete, copiesOf(status, b).complete)
	})

	for _, v := range volumes {
		c := copiesOf(status, v)
		if !c.areComparable(v) {
			continue
		}

		r := c.describe(status)
		isSame := func(other Redundancy) bool {
			return other.Summary == r.Summary && other.Cost == r.Cost && other.Next == r.Next
		}
		if !slices.ContainsFunc(list, isSame) {
			list = append(list, r)
		}

		same := &list[slices.IndexFunc(list, isSame)]
		same.Volumes = append(same.Volumes, v.Name)
	}

	if len(list) == 1 && len(list[0].Volumes) == len(volumes) {
		list[0].Volumes = nil
	}
	return list
}

// FailsOver reports whether another host would now take a volume over by itself. It is not known for a volume that RedundancyOf
// leaves out.
func FailsOver(status *api.Status, v api.VolumeStatus) (failsOver, isKnown bool) {
	c := copiesOf(status, v)
	failsOver = c.failsOver && c.complete > 1 && !c.isTied
	isKnown = c.areComparable(v) && v.State != api.VolumeUnused
	return failsOver, isKnown
}

// RedundancyOfNewVolume describes a volume with default settings, once all hosts have their copies.
func RedundancyOfNewVolume(status *api.Status) Redundancy {
	c := copies{isLossy: len(status.SyncCells) == 0, hasBackup: len(status.Backups) > 0}
	c.wanted = min(cmp.Or(len(status.SyncCells), countHosts(status)), workload.ReplicationFactorDefault)
	c.complete = c.wanted
	c.failsOver = c.wanted > 2 || (status.Witness != nil && !c.isLossy)
	return c.describe(status)
}

// IsCopy reports whether a replica has all the data that its kind of volume promises.
func IsCopy(v api.VolumeStatus, r api.VolumeReplica) bool {
	if v.Replication == api.ReplicationSync {
		return r.Voter && r.Current && r.HasData
	}

	isUp := r.Reachable && !r.Offline
	return r.Member && isUp && (r.HasData || r.Cell == v.Owner)
}

func copiesOf(status *api.Status, v api.VolumeStatus) copies {
	c := copies{wanted: v.Factor, isLossy: v.Replication != api.ReplicationSync, hasBackup: !v.LastBackup.IsZero()}
	voters := 0
	for _, r := range v.Replicas {
		if IsCopy(v, r) {
			c.complete++
		}
		if r.Voter || (c.isLossy && r.Member) {
			voters++
		}
	}

	isDown := func(cell api.CellInfo) bool { return cell.State == api.MemberDead || cell.Unreached }
	c.awaitsHost = c.complete < c.wanted && slices.ContainsFunc(status.Cells, isDown)

	// The volume's own word assumes that all its voters work.
	keepsMajority := c.complete == voters || c.complete-1 > voters/2
	c.failsOver = v.Failover == "ap" || (v.Failover == "quorum" && keepsMajority)
	c.isTied = IsTied(status, v)
	return c
}

func (c copies) areComparable(v api.VolumeStatus) bool {
	return c.complete > 0 && v.State != api.VolumeUnavailable && v.State != api.VolumeStarting
}

func countHosts(status *api.Status) (n int) {
	for _, cell := range status.Cells {
		if cell.State != api.MemberGone && cell.State != api.MemberLeaving && !cell.Revoked {
			n++
		}
	}
	return n
}

func (c copies) describe(status *api.Status) Redundancy {
	r := Redundancy{Next: c.nextStep(status)}
	count := cmp.Or(map[int]string{2: "Two", 3: "Three"}[c.complete], fmt.Sprint(c.complete))
	loss := "Data saved with fsync survives."
	if c.isLossy {
		loss = "The writes since the last snapshot are lost."
	}

	switch {
	case c.complete <= 1 && c.hasBackup:
		r.Summary = "One copy"
		r.Cost = "If its host dies, you restore a backup, and lose the writes since that backup."
	case c.complete <= 1:
		r.Summary = "One copy, no backup"
		r.Cost = "If its host dies, the data is lost."
		r.IsUnprotected = true
		if c.awaitsHost {
			r.Cost = "If its host dies too, the data that the missing hosts lack is lost."
		}
	case c.isTied:
		r.Summary = count + " copies, no failover"
		r.Cost = "If its host dies, its services are down until that host returns, because no other host could run them. " + loss
	case c.failsOver:
		r.Summary = count + " copies, automatic failover"
		r.Cost = "If a host dies, another host takes over its volumes. " + loss
	default:
		r.Summary = count + " copies, manual failover"
		r.Cost = "If a host dies, its projects are down until you run `colloid volumes promote --from HOST`. " + loss
	}
	return r
}

func (c copies) nextStep(status *api.Status) string {
	hosts := countHosts(status)
	isBackedUp := len(status.Backups) > 0
	lacksWitness := c.complete == 2 && !c.isLossy && status.Witness == nil
	const setUpBackups = "Set up backups with `colloid backups setup DESTINATION`."

	switch {
	case c.awaitsHost:
		return "Bring the missing host back, or replace it with `colloid cells replace`."
	case c.complete < c.wanted:
		return "Wait until the other copies are complete."
	case hosts == 1 && !isBackedUp:
		return setUpBackups + " For a second copy, run `colloid cells add USER@HOST`."
	case c.complete == 1 && isBackedUp && !c.hasBackup:
		return "Make the first backup with `colloid backups now`."
	case hosts == 1:
		return "For a second copy, run `colloid cells add USER@HOST`."
	case !c.isLossy && c.wanted == len(status.SyncCells) && c.wanted < min(hosts, workload.ReplicationFactorDefault):
		return "Some hosts do not accept synchronous volumes. Run `colloid doctor` there, " +
			"and `colloid cluster policy add mountd 'sync_volumes true' --replace`."
	case lacksWitness && !c.isTied:
		return "For automatic failover, add a witness with `colloid cluster witness set`, or use three hosts."
	case c.complete == 2 && hosts == 2 && (c.isLossy || isBackedUp):
		return "For a third copy, run `colloid cells add USER@HOST`."
	case !isBackedUp:
		return setUpBackups
	}
	return ""
}
