package workload

import (
	"cmp"
	"time"

	"colloid.net/internal/workload/syntax"
)

// Defaults and limits of failover_after and max_loss, in seconds.
const (
	FailoverAfterDefault     = 120 // outlasts a reboot
	FailoverAfterMin         = 5
	SyncFailoverAfterDefault = 10 // outlasts a hiccup of the network or the hypervisor
	SyncFailoverAfterMin     = 2  // how long blockd takes to notice that the owner is silent
	FailoverAfterMax         = 12 * 3600
	MaxLossMax               = 30 * 24 * 3600
)

// LeaseFor returns how long the owner of a volume may write without hearing from its replicas, given the volume's
// failover_after in seconds. It is a quarter of that delay, but at least four seconds.
func LeaseFor(failoverAfter uint32) time.Duration {
	return max(time.Duration(failoverAfter)*time.Second/4, 4*time.Second)
}

// lossOf returns the seconds of writes that a failover loses if the committed snapshot is the given number of
// intervals old: the owner may go on writing until its lease ends.
func lossOf(intervals, every, failoverAfter uint32) uint32 {
	return intervals*every + uint32((LeaseFor(failoverAfter)+time.Second-1)/time.Second)
}

// MaxLossDefault returns the default of max_loss: three snapshot intervals plus the lease. All values are seconds.
func MaxLossDefault(every, failoverAfter uint32) uint32 { return lossOf(3, every, failoverAfter) }

// MaxLossMin returns the smallest max_loss that a healthy volume can keep: the lease, one snapshot interval, and another
// in which the next snapshot is taken and copied. All values are seconds.
func MaxLossMin(every, failoverAfter uint32) uint32 { return lossOf(2, every, failoverAfter) }

func readFailoverAfter(r *blockReader, s *syntax.Statement) {
	r.spec.FailoverAfterSeconds = r.seconds(s.Arguments[0], SyncFailoverAfterMin, FailoverAfterMax)
}

func readMaxLoss(r *blockReader, s *syntax.Statement) {
	r.spec.MaxLossSeconds = r.seconds(s.Arguments[0], 1, MaxLossMax)
}

func formatSeconds(seconds uint32) string { return formatUnits(seconds*1000, durationUnits) }

// whyNoTakeover returns the setting that rules out an automatic takeover of the workload's volumes, or "".
func (s *Spec) whyNoTakeover() string {
	switch {
	case len(s.Volumes) == 0:
		return "the workload has no volume"
	case s.IsTiedToHost():
		return "a host directory ties the workload to one host"
	case s.NoFailover:
		return "failover is turned off"
	case s.ReplicationFactor == 1:
		return "the volume has a single replica"
	case s.ReplicationFactor == 2 && s.Replication == ReplicationSnapshot && s.Failover != FailoverAP:
		return "two replicas of a snapshot volume cannot elect an owner"
	}

	return ""
}

func (s *Spec) checkFailover(l *problems) {
	why := s.whyNoTakeover()
	if s.IsTiedToHost() {
		l.need(s.Failover == FailoverDefault, "failover", "has no effect because %s, expected no such line", why)
	}
	if delay := s.FailoverAfterSeconds; delay != 0 {
		isTied := len(s.Volumes) > 0 || s.NoFailover || s.EveryCell
		isRetried := s.Job && !isTied
		l.need(why == "" || isRetried, "failover_after", "has no effect because %s, expected no such line", why)

		isLongEnough := delay >= FailoverAfterMin || (s.IsSync() && delay >= SyncFailoverAfterMin)
		l.need(isLongEnough && delay <= FailoverAfterMax, "failover_after",
			"%d seconds, expected from 5s to 12h, or from 2s with `replication sync`", delay)
	}
	if s.MaxLossSeconds == 0 {
		return
	}

	l.need(why == "", "max_loss", "has no effect because %s, expected no such line", why)
	l.need(s.Failover != FailoverAP, "max_loss", "cannot be kept with failover ap, where both sides of a partition may write, "+
		"expected quorum")
	l.need(s.MaxLossSeconds <= MaxLossMax, "max_loss", "%d seconds, expected at most 720h", s.MaxLossSeconds)
	var every uint32

	for _, v := range s.Volumes {
		if own := uint32(v.EverySeconds); own != 0 {
			every = min(own, cmp.Or(every, own))
		}
	}

	least := MaxLossMin(cmp.Or(every, VolumeEveryDefault), cmp.Or(s.FailoverAfterSeconds, FailoverAfterDefault))
	l.need(s.MaxLossSeconds >= least, "max_loss", "cannot be met, expected at least %s: two snapshot intervals plus "+
		"the lease, which is a quarter of failover_after", formatSeconds(least))
}
