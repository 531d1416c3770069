package synchronous

import (
	"fmt"
	"maps"
	"slices"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/mesh/wire"
)

// Only blockd talks to the witness. This file tells the operator what blockd has found.

var denialNames = map[blockpb.Denial]string{
	blockpb.Denial_DENIAL_TAKEN:     api.DenialTaken,
	blockpb.Denial_DENIAL_MISSING:   api.DenialMissing,
	blockpb.Denial_DENIAL_NO_ANSWER: api.DenialNoAnswer,
}

// publicPart returns what the other cells learn about a host's witness, which may be nil.
func publicPart(w *blockpb.Witness) *blockpb.Witness {
	if w == nil {
		return nil
	}
	return &blockpb.Witness{Id: w.Id, Failing: w.Failing}
}

// witnessID formats an ID for the API, in which "" stands for no witness.
func witnessID(id uint64) string {
	if id == 0 {
		return ""
	}
	return fmt.Sprintf("%016x", id)
}

// describeWitness adds this host's witness, and the alarms about it.
func (c *Driver) describeWitness(s *api.Status) {
	w := c.blockd.GetWitness()
	if w == nil {
		return
	}

	s.Witness = &api.Witness{ID: witnessID(w.Id), URL: w.Url}
	if w.Failing {
		s.Raise(api.AlarmWitnessFailing.Warning(
			fmt.Sprintf("%v cannot use the witness, so a failover between two replicas is manual: %s", c.self, w.Problem),
			"Repair the witness or the network, and check it with `colloid cluster witness test`. "+
				"Automatic failover then resumes by itself.").ForCell(c.self))
	}

	for _, cell := range slices.Sorted(maps.Keys(c.hosts)) {
		if cell != c.self && c.alive(cell) && c.hosts[cell].GetWitness().GetId() != w.Id {
			s.Raise(api.AlarmWitnessFailing.Warning(
				fmt.Sprintf("%v does not have the same witness as %v, so a failover between the two is manual", cell, c.self),
				"Run `colloid cluster apply`.").ForCell(cell).ForItem("policy"))
		}
	}
}

// failsOver reports whether another replica would take over by itself if the owner were lost.
func (r reporter) failsOver() bool {
	q := r.quorum()
	lacksWitness := func(m *blockpb.Member) bool { return r.hosts[wire.CellID(m.Cell)].GetWitness().GetFailing() }
	if q.size() == 2 && q.count(lacksWitness) > 0 {
		return false
	}
	return q.survivesAnyLoss() && !r.waitsForOwner()
}

// describeDenial explains why the witness does not let the surviving one of two replicas take over. It returns empty strings if
// no replica has asked.
func (r reporter) describeDenial() (obstacle, hint string) {
	for _, m := range r.quorum().voters {
		cell := wire.CellID(m.Cell)
		if !r.isUp(m) {
			continue
		}

		switch r.reports[cell].Status.CastingVote.GetDenial() {
		case blockpb.Denial_DENIAL_TAKEN:
			return fmt.Sprintf("the witness has refused %v, because the other host went on alone and has the later writes", cell),
				"Bring the other host back, or repair the network between the hosts. If that host is lost for good, choose between " +
					"the newest backup and this host's older data: `" + cmdline.Format("colloid volumes promote %s", r.name) + "` shows both."
		case blockpb.Denial_DENIAL_MISSING:
			return fmt.Sprintf("the witness has lost its record of the volume, so %v cannot know whether the other host has later writes", cell),
				r.triage.recoveryHint()
		case blockpb.Denial_DENIAL_NO_ANSWER:
			return fmt.Sprintf("%v reaches neither the other replica nor the witness", cell),
				"Repair the witness or the network. " + r.triage.recoveryHint()
		}
	}

	return "", ""
}
