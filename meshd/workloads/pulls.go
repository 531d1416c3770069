package workloads

import (
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
)

// notePullCommand serves api.CodeNotePull. Only this cell remembers the outcome, and only until it restarts, because pulls recur.
func (o *Orchestrator) notePullCommand(payload []byte, reply func(controller.Response)) {
	defer reply(controller.Response{Status: api.OK})
	if len(payload) == 0 {
		return
	}

	view := o.views.workloads[string(payload[1:])]
	if view == nil || view.wanted == nil {
		return
	}

	view.keptImage = [32]byte{}
	if api.PullOutcome(payload[0]) == api.PullUnanswered {
		view.keptImage = view.wanted.ImageDigest
	}
}

// keptImageAlarm warns for as long as a workload has the image that a pull could not compare with its registry.
func keptImageAlarm(view *workloadView, add func(api.Alarm)) {
	if view.wanted == nil || view.keptImage == [32]byte{} || view.keptImage != view.wanted.ImageDigest {
		return
	}

	text := view.name + " gets no updates, because the last pull could not get " + view.wanted.Image + " from its registry"
	hint := "If the registry needs a login, run `colloid images login REGISTRY --username NAME`. Then run `colloid pull` " +
		"beside the Compose file, which clears this alarm or prints the cause."
	add(api.AlarmImageNoUpdates.Warning(text, hint).ForWorkload(view.key))
}
