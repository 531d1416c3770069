package snapshot

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
)

// This file works out which writes a takeover would lose, and keeps the record of those that were lost. Times are Unix
// nanoseconds. Both ends of a period normally come from the owner's clock, so that skew between cells does not matter.

// exposure is what a replica knows about the writes that its snapshots lack.
type exposure struct {
	ballot   Ballot // the ownership that leaseEnd refers to
	leaseEnd int64  // no lease that this replica or its voters granted lasts longer

	snapshot Position
	current  int64 // when snapshot last equalled the live directory
}

// trackLeases maintains LeaseLimit, a saved upper bound on the end of the leases that this replica has granted. The exact
// end, exposure.leaseEnd, is only in memory. After a restart, the bound takes its place when a takeover's loss is computed.
func (g *group) trackLeases() {
	c, e := &g.want.Config, &g.exposure
	if e.ballot != c.Ballot { // a restart or a new epoch
		e.ballot = c.Ballot
		e.leaseEnd = g.want.LeaseLimit
	}
	if c.Policy != workload.FailoverQuorum { // no other policy bounds the loss
		return
	}

	// The bound runs ahead, so that a heartbeat rarely has to wait for the disk. After a restart the margin counts as lost,
	// so it is a third of the time that max_loss leaves beyond the lease, within these limits.
	const marginMin, marginMax = 20 * time.Second, time.Minute
	margin := min(max((c.maxLoss()-c.lease())/3, marginMin), marginMax)
	asksForLease := g.beat.Config.Ballot == c.Ballot && g.beat.Sent != 0
	isMarginHalfUsed := g.want.LeaseLimit < g.beat.LeaseEnd+int64(margin/2)

	switch {
	case c.Owner == g.self:
		// The owner grants no leases.
	case g.ownerIsSilent():
		// No further lease is asked for. After a restart, the margin would only add to the assumed loss.
		g.want.LeaseLimit = min(g.want.LeaseLimit, e.leaseEnd)
	case asksForLease && isMarginHalfUsed:
		g.want.LeaseLimit = g.beat.LeaseEnd + int64(margin)
	}
}

// mayGrantLease reports whether the saved bound covers the lease that the last heartbeat asks for.
func (g *group) mayGrantLease() bool {
	return !g.saved.Config.boundsLoss() || g.beat.LeaseEnd <= min(g.saved.LeaseLimit, g.want.LeaseLimit)
}

// noteHeartbeat learns from a heartbeat of the current owner. g.beat is still the previous one.
func (g *group) noteHeartbeat(m *message) {
	e := &g.exposure
	if m.Head == g.head() {
		e.snapshot, e.current = m.Head.Position, m.Captured
	}
	if m.Sent == 0 { // it asks for no lease
		return
	}

	// The newest heartbeat may lower the end, as for a resting volume. A delayed one must not.
	if reordered := m.Sent < g.beat.Sent && e.ballot == m.Config.Ballot; reordered {
		e.leaseEnd = max(e.leaseEnd, m.LeaseEnd)
	} else {
		e.ballot, e.leaseEnd = m.Config.Ballot, m.LeaseEnd
	}
}

// currentAt returns the last moment at which a snapshot, taken at the given time, is known to have equalled the live
// directory. A volume that does not change gets no new snapshots, so that moment can be much later.
func (g *group) currentAt(snapshot Position, taken int64) int64 {
	latest := taken
	if g.exposure.snapshot == snapshot {
		latest = max(latest, g.exposure.current)
	}

	c := g.best()
	for i := range g.reports {
		e := &g.reports[i]

		// Current refers to the owner's committed snapshot, but to the head of any other replica.
		described := e.Head.Position
		if e.Config.Owner == e.cell {
			described = e.Committed
		}
		if described == snapshot && e.Config.UID == c.UID {
			latest = max(latest, e.Current)
		}
	}

	// The owner has got back the writes that a failover had lost, from LostFrom on. A snapshot of an earlier epoch lacks
	// them, even if it was taken later.
	if c.Returned && snapshot.Ballot != c.Ballot {
		return min(latest, c.LostFrom)
	}

	return latest
}

// acceptedLoss returns max_loss. Only the owner updates the config, so an explicit value that was applied during its absence
// comes from the workloads. The default includes the lease, so it grows with the lease during a planned restart.
func (g *group) acceptedLoss(c *config) time.Duration {
	switch {
	case g.demand == nil:
		return c.maxLoss()
	case g.demand.HasMaxLoss:
		return time.Duration(g.demand.MaxLoss) * time.Second
	}
	return c.maxLoss() + c.extension()
}

// withinMaxLoss reports whether a takeover with this cell's head loses no more than the operator has accepted. The
// answer is reliable once a majority has answered a poll, because every lease was granted by one of those cells.
func (g *group) withinMaxLoss() bool {
	head := g.head()
	return time.Duration(g.exposure.leaseEnd-g.currentAt(head.Position, head.Time)) <= g.acceptedLoss(&g.want.Config)
}

// writesUntil returns the time after which the owner of a config cannot have written, according to the replicas'
// reports. That is the present, unless a majority has stopped granting leases, which fences the owner.
func (g *group) writesUntil(c *config) (end int64, fenced bool) {
	silent := 0
	for _, id := range c.members() {
		if e := g.reportOf(id); g.available(id) && e.Config.Ballot == c.Ballot && e.LeaseEnd != 0 {
			silent++
			end = max(end, e.LeaseEnd)
		}
	}

	if c.Policy == workload.FailoverQuorum && !c.Sole && silent >= c.majority() {
		return end, true
	}

	return g.host.Wall().UnixNano(), false
}

// loss is the value of volume.<group>.loss.<ID>, whose ID is To. The keys stay until the volume is removed.
type loss struct {
	UID      uint64
	From, To int64
	Unfenced bool
}

func (c *config) lastLoss() loss { return loss{c.UID, c.LostFrom, c.LostTo, c.Unfenced} }

// Verdicts are the values of volume.<group>.ack.<ID>.
const (
	verdictAcknowledged = "acknowledged"
	verdictUndone       = "undone" // the previous owner came back with the writes
)

func lossID(id uint64) string { return fmt.Sprintf("%016x", id) }

func (g *group) lossKey(id uint64) string {
	return schema.PrefixVolume + g.name + ".loss." + lossID(id)
}
func (g *group) verdictKey(id uint64) string {
	return schema.PrefixVolume + g.name + ".ack." + lossID(id)
}

func (g *group) lossChanged(id uint64, value []byte) {
	delete(g.losses, id)
	var l loss
	if _, ok := decode(value, &l); ok {
		if g.losses == nil {
			g.losses = map[uint64]loss{}
		}
		g.losses[id] = l
	}
}

// verdictChanged notes how an operator has settled the loss with the given ID. An empty value removes the verdict.
func (g *group) verdictChanged(id uint64, value []byte) {
	delete(g.verdicts, id)
	if len(value) > 0 {
		if g.verdicts == nil {
			g.verdicts = map[uint64]string{}
		}
		g.verdicts[id] = string(value)
	}
}

// recordLoss publishes a loss, unless it is known or zero. The config has room only for the latest one.
func (g *group) recordLoss(l loss) {
	if _, known := g.losses[uint64(l.To)]; l.To != 0 && !known {
		g.host.Publish(g.lossKey(uint64(l.To)), encode(&l, ""))
	}
}

// confirmReturn withdraws the loss of the writes that were given back, once a second cell has them. It reports
// whether it has changed the config.
func (l *leader) confirmReturn(c *config) bool {
	if !c.Returned || l.commitCurrent <= c.LostTo {
		return false
	}
	if c.LostTo != 0 {
		l.host.Publish(l.verdictKey(uint64(c.LostTo)), []byte(verdictUndone))
	}
	c.LostFrom, c.LostTo, c.Unfenced, c.Returned = 0, 0, false, false
	return true
}

// noteLateWrites runs when this cell learns that it was deposed. An owner without fencing may have written since the
// takeover: it is still serving, or has taken a snapshot since.
func (g *group) noteLateWrites(successor *config) {
	now := g.host.Wall().UnixNano()
	serving := g.lead != nil && g.lead.open() && g.lead.expiry() > g.host.Now()
	wroteLater := successor.Unfenced && g.head().Time > successor.LostTo
	if serving || wroteLater {
		g.lateWrites = loss{UID: successor.UID, From: min(successor.LostTo, now), To: now}
	}
}

// lossesOf returns the losses of the volume that a config describes, oldest first.
func (g *group) lossesOf(c *config) (list []api.VolumeLoss) {
	all := map[uint64]loss{}
	maps.Copy(all, g.losses)
	if c.LostTo != 0 {
		all[uint64(c.LostTo)] = c.lastLoss()
	}

	for _, id := range slices.Sorted(maps.Keys(all)) {
		if l := all[id]; l.UID == c.UID && g.verdicts[id] != verdictUndone {
			list = append(list, api.VolumeLoss{ID: lossID(id), Period: periodOf(l.From, l.To), Unfenced: l.Unfenced,
				Acknowledged: g.verdicts[id] == verdictAcknowledged})
		}
	}

	return list
}

func periodOf(from, to int64) api.Period { return api.Period{From: timeOf(from), To: timeOf(to)} }

// acknowledgeLosses clears the alarms of the losses with the given IDs.
func (g *group) acknowledgeLosses(ids []string) {
	c := g.best()
	for _, l := range g.lossesOf(&c) {
		if id, err := strconv.ParseUint(l.ID, 16, 64); err == nil && slices.Contains(ids, l.ID) {
			g.host.Publish(g.verdictKey(id), []byte(verdictAcknowledged))
		}
	}
}

// forgetLosses deletes the records of a volume that is being removed.
func (g *group) forgetLosses() {
	for _, id := range slices.Sorted(maps.Keys(g.losses)) {
		g.host.Publish(g.lossKey(id), nil)
	}
	for _, id := range slices.Sorted(maps.Keys(g.verdicts)) {
		g.host.Publish(g.verdictKey(id), nil)
	}
}
