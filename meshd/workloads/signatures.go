package workloads

import (
	"fmt"

	"colloid.net/ipc/api"
)

// unsigned reports whether a workload has neither a signed spec nor a signed deletion. Its instances keep running.
func (v *views) unsigned(key string) bool {
	return v.workloads[key] == nil && !v.host.Authority().Permits(key, nil)
}

// unsignedAlarms returns one alarm for each workload that runs here without a signed spec.
func (r *reporter) unsignedAlarms() (alarms []api.Alarm) {
	last := ""
	for _, actual := range r.runner.actualSorted() {
		if actual.Key != last && r.views.unsigned(actual.Key) {
			last, alarms = actual.Key, append(alarms, api.AlarmWorkloadUnsigned.Warning(actual.Key+" runs on this host without a "+
				"signed spec, so it will not fail over",
				"Apply the workload again to sign it. You must also do that before you can delete it.").ForWorkload(actual.Key))
		}
	}

	return alarms
}

// admission lists the checks of a workload in the order in which runnerd makes them.
func (r *reporter) admission(view *workloadView) []api.AdmissionCheck {
	if !view.signed.Active() {
		return nil
	}

	revision := api.AdmissionCheck{Name: "revision", Passed: view.signed.Permits(view.key, view.raw), Detail: "current"}
	if view.held {
		revision.Detail = "the signed rollback revision"
	}

	host := api.AdmissionCheck{Name: "host policy", Passed: true, Detail: "no host has refused it"}
	if refusals := r.denials.refusals(view, view.digest); len(refusals) > 0 {
		host.Passed, host.Detail = false, fmt.Sprintf("%v: %s", refusals[0].cell, refusals[0].Reason)
	}

	return append(view.signed.Explain(view.key), revision, host)
}
