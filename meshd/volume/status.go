package volume

import (
	"fmt"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/workload"
)

// lossNotice is how long status warns about the writes that a failover lost.
const lossNotice = 24 * time.Hour

func timeOf(nanoseconds int64) time.Time {
	if nanoseconds == 0 {
		return time.Time{}
	}
	return time.Unix(0, nanoseconds).UTC()
}

// Status implements controller.Controller.
func (c *Controller) Status(s *api.Status) {
	if c.listed && c.policyError != "" {
		s.Alarms = append(s.Alarms, api.Alarm{Severity: "critical", Text: "volumed: " + c.policyError,
			Hint: "repair or restore the file; existing volumes keep replicating"})
	}
	cells := 0
	for m := range c.host.Members() {
		if m.State != schema.Gone {
			cells++
		}
	}
	for _, g := range c.groups {
		if g.demand != nil || len(g.reports) > 0 {
			r := reporter{group: g, cfg: g.best(), status: s}
			s.Volumes = append(s.Volumes, r.describe(cells))
		}
	}
}

// reporter describes one group.
type reporter struct {
	*group
	cfg    config
	status *api.Status
}

func (r reporter) alarm(severity, hint, format string, arguments ...any) {
	text := "volume " + r.name + ": " + fmt.Sprintf(format, arguments...)
	r.status.Alarms = append(r.status.Alarms, api.Alarm{Severity: severity, Text: text, Hint: hint})
}

func (r reporter) describe(cells int) api.VolumeStatus {
	c, owner := &r.cfg, r.reportOf(r.cfg.Owner)
	committed, at := r.committed()
	v := api.VolumeStatus{Name: r.name, Workloads: []string{}, Replicas: []api.VolumeReplica{}, Epoch: c.Epoch,
		Bytes: owner.Head.Bytes, Factor: min(int(c.Factor), cells), LostFrom: timeOf(c.LostFrom), LostTo: timeOf(c.LostTo),
		Committed: api.VolumeSnapshot{Epoch: committed.Epoch, Number: committed.Number, Time: timeOf(at)},
		Serving:   owner.Serving && owner.Config.Ballot == c.Ballot && r.observed(c.Owner)}
	if r.demand != nil {
		v.Workloads = r.demand.keys
	}
	if c.Owner != 0 {
		v.Owner, v.Failover = c.Owner.String(), c.Policy.String()
	}
	if owner.MovingTo != 0 {
		v.MovingTo = owner.MovingTo.String()
	}
	for _, e := range r.reports {
		if r.departed(e.cell) && !c.has(e.cell) {
			continue
		}
		v.Replicas = append(v.Replicas, api.VolumeReplica{Cell: e.cell.String(), Member: c.has(e.cell),
			Reachable: r.alive(e.cell), HasData: e.Head.Used, Branches: int(e.Branches), Problem: e.problem,
			Head: api.VolumeSnapshot{Epoch: e.Head.Epoch, Number: e.Head.Number, Time: timeOf(e.Head.Time)}})
		if e.problem != "" && r.alive(e.cell) {
			severity := "warning"
			if e.cell == c.Owner {
				severity = "critical"
			}
			r.alarm(severity, "", "cell %v: %s", e.cell, e.problem)
		}
		if e.Branches > 0 {
			r.alarm("warning", "inspect and keep or discard them with `colloid volume resolve "+r.name+"`",
				"conflict: cell %v has writes that the owner lacks, kept as a branch", e.cell)
		}
	}
	if c.LostTo != 0 && r.host.Wall().Sub(v.LostTo) < lossNotice {
		from := "its creation"
		if c.LostFrom != 0 {
			from = v.LostFrom.Format(time.RFC3339)
		}
		r.alarm("warning", "if the previous owner returns, they are kept as a branch",
			"a failover lost any writes between %s and %s", from, v.LostTo.Format(time.RFC3339))
	}
	v.State = r.state(&v)
	return v
}

// observed reports whether a replica's report can be taken as current.
func (r reporter) observed(id wire.CellID) bool { return r.available(id) && !r.host.Self().Booting }

func (r reporter) state(v *api.VolumeStatus) string {
	c := &r.cfg
	copies := c.count(func(id wire.CellID) bool {
		e := r.reportOf(id)
		return r.observed(id) && e.Head.Number != 0 && !e.Damaged && e.problem == "" &&
			e.Config.Policy == c.Policy && e.Config.Replicas == c.Replicas
	})
	wanted := max(v.Factor, len(c.members())) // a lost replica counts towards the majority until it is removed
	switch obstacle := r.obstacle(); {
	case r.demand == nil:
		return "unused"
	case obstacle != "":
		r.alarm("critical", "bring the missing cells back, or accept the loss with `colloid volume resolve "+r.name+
			" --force`", "unavailable: %s", obstacle)
		return "unavailable"
	case r.reportOf(c.Owner).Behind && r.available(c.Owner):
		r.alarm("critical", "check the replicas in `colloid volumes`; a failover would lose all later writes",
			"snapshots are behind: the last committed one is from %s", v.Committed.Time.Format(time.RFC3339))
		return "behind"
	case v.MovingTo != "":
		return "moving"
	case !v.Serving:
		return "starting"
	case slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.Branches > 0 }):
		return "conflict"
	case copies < wanted:
		r.alarm("warning", "a lost replica is rebuilt on a spare cell after a minute", "%d of %d replicas are healthy",
			copies, wanted)
		return "degraded"
	}
	return "ok"
}

// obstacle returns the reason why the group cannot get a working owner by itself, or "".
func (r reporter) obstacle() string {
	c := &r.cfg
	committed, _ := r.committed()
	holder := func(id wire.CellID) bool {
		head := r.reportOf(id).Head
		return r.available(id) && head.Number != 0 && (head.Used || !r.everUsed()) &&
			(!head.before(committed) || c.Policy == workload.FailoverAP)
	}
	switch {
	case r.host.Self().Booting:
	case c.Owner == 0 && len(r.reports) > 0:
		return "its data comes from another cluster"
	case c.Epoch == 0:
		cells, needed := r.witnesses()
		if len(slices.DeleteFunc(cells, func(id wire.CellID) bool { return !r.alive(id) })) < needed ||
			slices.ContainsFunc(r.reports, func(e evidence) bool {
				return !r.native(&e.Config) || e.Config.Owner == e.cell && !r.available(e.cell)
			}) {
			return "it may already exist on a cell that is down"
		}
	case !r.available(c.Owner) && c.Policy == workload.FailoverNone:
		return "its owner is down and failover is none"
	case c.Policy != workload.FailoverAP && !(c.Sole && r.available(c.Owner)) && c.count(r.available) < c.majority():
		return fmt.Sprintf("only %d of its %d replicas are reachable", c.count(r.available), len(c.members()))
	case !r.available(c.Owner) && c.count(holder) == 0:
		return "its owner is down and no reachable replica has its data"
	}
	return ""
}
