package authority

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"time"

	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

var errHeld = errors.New("deployments are paused on this host")

// sample is the arrival of a bundle.
type sample struct {
	at     clock.Instant
	offset time.Duration // the local wall clock minus the bundle's time
}

// bundleJudge decides whether the control plane's bundles are fresh and whether the clocks agree.
//
// One bundle from the past is either delayed or a sign of skew. It counts as stale until a later one arrives with the
// same offset, which shows that the leader is alive and its clock differs.
type bundleJudge struct {
	limits          trust.Limits
	enabled         bool
	last, reference sample
	steady          bool   // the offset was the same at reference and at the sample before it
	verified        uint64 // a hold does not apply up to this index
	verdict         verdict
}

// verdict is the judgement of the latest bundle:
//   - silent: none has arrived for the maximum age.
//   - stale: silent, or the bundle was too old on arrival and skew does not explain that.
//   - skewed: this host's clock and the leader's differ by more than the limit.
//   - stop: silent or skewed, and host policy asks for a stop in that case instead of a hold.
type verdict struct{ silent, stale, skewed, stop bool }

func (j *bundleJudge) maxAge() time.Duration { return cmp.Or(j.limits.MaxAge, trust.DefaultLimit) }

// arrived records a bundle. An unchanged offset counts as steady only after half an interval, because delayed bundles
// that arrive together can have the same offset too.
func (j *bundleJudge) arrived(s sample) {
	gap, drift := s.at.Sub(j.reference.at), (s.offset - j.reference.offset).Abs()
	if same := drift < trust.BundleInterval/4; !same || gap >= trust.BundleInterval/2 {
		j.steady, j.reference = same, s
	}
	j.last = s
}

// judge returns the verdict on the latest bundle. The bundle is stale if no other has followed it for the maximum age,
// or if it was that old on arrival and skew does not explain that.
func (j *bundleJudge) judge(now clock.Instant) (v verdict) {
	if !j.enabled {
		return v
	}

	maxSkew := cmp.Or(j.limits.MaxSkew, trust.DefaultLimit)
	v.silent = now.Sub(j.last.at) >= j.maxAge()
	fromFuture := j.last.offset < -maxSkew

	// One late bundle may merely be delayed, so skew begins only with a steady offset. It lasts while bundles are late.
	persistentlyLate := j.last.offset > maxSkew && (j.steady || j.verdict.skewed)
	v.skewed = fromFuture || persistentlyLate
	delayed := j.last.offset > max(j.maxAge(), maxSkew) && !v.skewed
	v.stale = v.silent || delayed

	// StopOnStale applies to silence but not to a delayed bundle, because the one on disk is old after every restart.
	stopForSilence := v.silent && j.limits.StopOnStale
	stopForSkew := v.skewed && j.limits.StopOnSkew
	v.stop = stopForSilence || stopForSkew
	return v
}

func (j *bundleJudge) deadline() clock.Instant {
	if !j.enabled || j.verdict.silent {
		return clock.Never
	}
	return j.last.at.Add(j.maxAge())
}

// holds reports whether a hold applies to s. It never does to the revisions that a bundle has covered, or that the
// control plane started with.
func (j *bundleJudge) holds(s *trust.Statement) bool {
	holding := j.verdict.stale || j.verdict.skewed
	return holding && s.IsWorkload() && s.Revision > max(j.verified, trust.AdoptedIndex)
}

// SetLimits applies host policy. Call it inside Cell.Do.
func (c *Controller) SetLimits(limits trust.Limits) {
	c.bundles.limits = limits
	c.judgeBundle()
}

// Stopped implements controller.Authority.
func (c *Controller) Stopped() bool { return c.bundles.verdict.stop }

// bundleChanged updates the verdict after a new bundle or roster. A bundle of the current epoch also exempts the
// revisions that it covers from a hold, unless the clocks disagree and this cell is past its start.
func (c *Controller) bundleChanged() {
	j, now := &c.bundles, c.host.Now()
	if enabled := c.trustStore.Controlled(); enabled != j.enabled {
		// Start over, so that the first bundle has the whole maximum age to arrive.
		*j = bundleJudge{limits: j.limits, verdict: j.verdict, enabled: enabled, last: sample{at: now}}
	}

	if bundle, epoch := c.trustStore.Bundle(); j.enabled && epoch == c.trustStore.Epoch {
		j.arrived(sample{now, c.host.Wall().Sub(time.UnixMilli(bundle.Time))})
		// A stale bundle still proves that its revisions were committed. A host that was offline needs them for failover,
		// as does a host that starts with a wrong clock.
		starting := c.deferred || c.host.Self().Booting || j.verified == 0
		if !j.judge(now).skewed || starting {
			j.verified = bundle.Index
		}
	}

	c.judgeBundle()
}

func (c *Controller) judgeBundle() {
	if v := c.bundles.judge(c.host.Now()); v != c.bundles.verdict {
		c.bundles.verdict, c.verdictChanged = v, true
	}
}

// releaseHeld offers the trust store the statements that a hold has refused.
func (c *Controller) releaseHeld() {
	for _, r := range c.refused {
		if r.reason == errHeld && !c.bundles.holds(r.Statement) {
			c.retry()
			return
		}
	}
}

func holdKey(id wire.CellID) string { return schema.PrefixHealth + id.String() + ".hold" }

const skewReason = "clock skew against the control plane exceeds max_skew"

// mostCellsSkewed reports whether most live, admitted cells report skew, which points to the leader's clock.
func (c *Controller) mostCellsSkewed() bool {
	alive, skewed := 0, 0
	for m := range c.host.Members() {
		if m.State == schema.Alive && c.Admitted(m.ID) {
			report, _ := c.host.Value(holdKey(m.ID))
			alive++
			if bytes.HasSuffix(report, []byte(skewReason)) {
				skewed++
			}
		}
	}

	return 2*skewed > alive
}

// holdReport returns the part of the verdict that other cells show. Staleness alone is left out, because an outage
// would raise one alarm for every cell.
func (v verdict) holdReport() []byte {
	switch {
	case v.stop && v.skewed:
		return []byte("has stopped its workloads: " + skewReason)
	case v.stop:
		return []byte("has stopped its workloads: its bundle from the control plane is stale")
	case v.skewed:
		return []byte("has paused deployments: " + skewReason)
	}

	return nil
}

// bundleStatus describes this host's latest bundle. It raises an alarm if bundles have stopped, and one for each live
// cell that reports a hold.
func (c *Controller) bundleStatus(alarm func(api.Alarm)) *api.BundleStatus {
	j := &c.bundles
	bundle, epoch := c.trustStore.Bundle()
	status := &api.BundleStatus{
		Epoch: epoch, Index: bundle.Index, Trusted: epoch == c.trustStore.Epoch && c.pinError == nil,
		Complete: bundle.Digest == trust.DigestRevisions(c.trustStore.Revisions()),
		Fresh:    epoch == c.trustStore.Epoch && !j.verdict.stale, Skewed: j.verdict.skewed,
		AgeMilliseconds: c.host.Now().Sub(j.last.at).Milliseconds(), SkewMilliseconds: j.last.offset.Milliseconds(),
	}
	if j.verdict.stop {
		status.Action = "stop"
	} else if j.verdict.stale || j.verdict.skewed || !status.Trusted {
		status.Action = "hold"
	}

	if j.verdict.silent {
		alarm(api.AlarmControlBundleStale.Critical(
			fmt.Sprintf("the control plane's bundle is stale: no signed list of workloads has arrived for over %v", j.maxAge()),
			"Bring a majority of the control plane's members back. "+
				"Until then you cannot change workloads, but restarts and failovers still work.").Everywhere())
	}

	for m := range c.host.Members() {
		if report, found := c.host.Value(holdKey(m.ID)); found && m.State == schema.Alive {
			alarm(api.AlarmControlHold.Critical(fmt.Sprintf("%v %s", m.ID, report),
				"Check that the host can reach the control plane, and that its clock agrees with the leader's clock. "+
					"The limits are in the host's trust.policy.").
				ForCell(m.ID).Everywhere())
		}
	}

	return status
}
