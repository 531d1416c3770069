package health

import (
	"cmp"
	"slices"

	"colloid.net/ipc/api"
)

// One fault raises many alarms. This file groups them below their cause, by codes and subjects alone. That is only
// presentation: no alarm is removed or changed.

// causation says that an alarm explains others, if their subjects are related.
type causation struct {
	cause        api.AlarmCode
	areRelated   func(cause, consequence *api.Alarm) bool
	consequences []api.AlarmCode
}

// causations is in order of precedence, and has no cycle. It must list no alarm about lost data, damage or trust, because
// those need attention whatever has caused them.
var causations = []causation{
	{api.AlarmCellCopied, areAlwaysRelated, []api.AlarmCode{api.AlarmVolumeDegraded, api.AlarmVolumeOwnerDown, api.AlarmWorkloadUnavailable}},
	{api.AlarmCellDead, isSeenByOthers, []api.AlarmCode{
		api.AlarmBackupFailing, api.AlarmCellRestarting, api.AlarmControlMemberDown, api.AlarmEdgeDown, api.AlarmVolumeCannotGrow,
		api.AlarmVolumeDegraded, api.AlarmVolumeOwnerDown, api.AlarmWorkloadUnavailable,
	}},
	{api.AlarmDiskFull, haveSameHost, []api.AlarmCode{
		api.AlarmBackupFailing, api.AlarmCleanupFailing, api.AlarmDaemonCrashing, api.AlarmStateUnwritable, api.AlarmVolumeCannotGrow,
		api.AlarmVolumeDegraded, api.AlarmVolumeHistoryGap, api.AlarmVolumeReplicaFailing, api.AlarmWorkloadSlowFailover,
	}},
	{api.AlarmStateUnwritable, haveSameHost, []api.AlarmCode{api.AlarmVolumeDegraded, api.AlarmVolumeReplicaFailing}},
	{api.AlarmCellDead, reducesMargin, []api.AlarmCode{api.AlarmImageCopies, api.AlarmWorkloadNoFailover}},
	{api.AlarmDiskFull, reducesMargin, []api.AlarmCode{api.AlarmImageCopies}},
	{api.AlarmStateUnwritable, reducesMargin, []api.AlarmCode{api.AlarmWorkloadNoFailover}},
	{api.AlarmDaemonDown, takesHostOut, []api.AlarmCode{api.AlarmWorkloadNoFailover}},

	{api.AlarmVolumeCannotGrow, haveSameVolume, []api.AlarmCode{api.AlarmVolumeFull}},
	{api.AlarmVolumeReplicaFailing, haveSameReplica, []api.AlarmCode{api.AlarmVolumeDegraded}},
	{api.AlarmVolumeReplicaSilent, haveSameReplica, []api.AlarmCode{api.AlarmVolumeDegraded}},
	{api.AlarmVolumeSickDisk, haveSameReplica, []api.AlarmCode{api.AlarmVolumeDegraded}},

	{api.AlarmWorkloadUpdateFailed, haveSameWorkload, []api.AlarmCode{api.AlarmWorkloadUnavailable}},
	{api.AlarmWorkloadUnavailable, haveSameWorkload, []api.AlarmCode{api.AlarmRouteErrors, api.AlarmRouteUnanswered}},
	{api.AlarmRouteFailing, haveSameWorkload, []api.AlarmCode{api.AlarmRouteErrors, api.AlarmRouteUnanswered}},
}

func areAlwaysRelated(_, _ *api.Alarm) bool { return true }
func haveSameHost(a, b *api.Alarm) bool     { return a.Host != "" && a.Host == b.Host }
func haveSameVolume(a, b *api.Alarm) bool   { return a.Volume == b.Volume }
func haveSameReplica(a, b *api.Alarm) bool  { return haveSameVolume(a, b) && haveSameHost(a, b) }
func haveSameWorkload(a, b *api.Alarm) bool { return a.Workload == b.Workload }

// isSeenByOthers is like haveSameHost for a dead host. Whatever that host has reported itself came before its death.
func isSeenByOthers(dead, consequence *api.Alarm) bool {
	return haveSameHost(dead, consequence) && consequence.Reporter != dead.Cell
}

// reducesMargin relates the fault of any host to a warning about too few hosts. A critical alarm means that something is lost.
func reducesMargin(_, consequence *api.Alarm) bool { return consequence.Severity != api.Critical }

// takesHostOut is like reducesMargin for a daemon that is down. Only a host without runnerd can take no workload.
func takesHostOut(daemon, consequence *api.Alarm) bool {
	return daemon.Item == "runnerd" && reducesMargin(daemon, consequence)
}

func mayBeConsequence(code api.AlarmCode) bool {
	return slices.ContainsFunc(causations, func(c causation) bool { return slices.Contains(c.consequences, code) })
}

// causes holds alarms by their code.
type causes map[api.AlarmCode][]*api.Alarm

func causesAmong(alarms []api.Alarm) causes {
	c := causes{}
	for i, alarm := range alarms {
		c[alarm.Code] = append(c[alarm.Code], &alarms[i])
	}
	return c
}

// rootOf returns the alarm that explains another and has no cause itself, or nil.
func (c causes) rootOf(alarm *api.Alarm) *api.Alarm {
	for _, rule := range causations {
		if !slices.Contains(rule.consequences, alarm.Code) {
			continue
		}

		for _, cause := range c[rule.cause] {
			if rule.areRelated(cause, alarm) {
				return cmp.Or(c.rootOf(cause), cause)
			}
		}
	}

	return nil
}

// group sets Group and Consequence in the alarms that explain each other.
func group(alarms []api.Alarm) {
	causes := causesAmong(alarms)
	for i := range alarms {
		if root := causes.rootOf(&alarms[i]); root != nil {
			root.Group = root.ID()
			alarms[i].Group = root.Group
			alarms[i].Consequence = true
		}
	}
}

// locate sets Host in the alarms that the cell with the ID self has derived.
func locate(status *api.Status, self string) {
	volumeOf := func(a *api.Alarm) (v api.VolumeStatus) {
		if i := slices.IndexFunc(status.Volumes, func(v api.VolumeStatus) bool { return v.Name == a.Volume }); i >= 0 {
			v = status.Volumes[i]
		}
		return v
	}

	for i := range status.Alarms {
		switch a := &status.Alarms[i]; {
		case a.Code == api.AlarmVolumeReplicaFailing && isDamagedOn(volumeOf(a), a.Cell):
			// Damage is never shown as a mere consequence.
		case a.Cell != "" || !a.ClusterWide:
			a.Host = cmp.Or(a.Cell, self)
		case a.Code == api.AlarmVolumeDegraded:
			a.Host = cmp.Or(a.Host, onlyFailedReplica(volumeOf(a)))
		case a.Code == api.AlarmVolumeOwnerDown:
			a.Host = volumeOf(a).Owner
		case a.Code == api.AlarmWorkloadUnavailable:
			a.Host = onlyFailedHost(status, a.Workload)
		}
	}
}

func isDamagedOn(v api.VolumeStatus, cell string) bool {
	return slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.Cell == cell && r.Damaged })
}

// onlyFailedReplica returns the cell of a volume's one member that is not healthy, or "" if there are none or several.
func onlyFailedReplica(v api.VolumeStatus) string {
	var failed []string
	for _, r := range v.Replicas {
		isBehind := v.Replication == api.ReplicationSync && v.Serving && !r.Current
		isIntact := r.HasData && r.Problem == ""
		isHealthy := r.Reachable && !r.Offline && isIntact && !isBehind
		if r.Member && !isHealthy {
			failed = append(failed, r.Cell)
		}
	}

	return only(failed)
}

// onlyFailedHost is like onlyFailedReplica, for the instances of a workload.
func onlyFailedHost(status *api.Status, key string) string {
	at := slices.IndexFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.Key == key })
	if at < 0 {
		return ""
	}

	var failed []string
	for _, instance := range status.Workloads[at].Instances {
		if instance.State != api.InstanceReady {
			failed = append(failed, instance.Cell)
		}
	}
	return only(slices.Compact(failed))
}

func only(cells []string) string {
	if len(cells) != 1 {
		return ""
	}
	return cells[0]
}
