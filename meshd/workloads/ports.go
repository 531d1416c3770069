package workloads

import (
	"bytes"
	"cmp"
	"slices"
	"sync"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/portcheck"
	"colloid.net/meshd/workloads/rollout"
	"colloid.net/meshd/workloads/runstate"
)

// portChecks asks the ports of containers after each release; see package portcheck.
type portChecks struct {
	*localCell
	views      *views
	cells      *cells
	queue      *queue
	rollouts   *rollouts
	supervisor *supervisor
}

// portState is what portChecks keeps about one workload.
type portState struct {
	checker portcheck.Checker

	raw        []byte // the wanted spec to which definition belongs
	definition uint64

	// share is the workload's part in its project's release, as the other members have last been told.
	share releaseShare
}

type releaseShare struct {
	project    string
	definition uint64
	isSettled  bool
}

// shareOf returns what a workload adds to the hash of its project's release, and whether its rollout is over. A one-off job adds
// nothing.
func (pc *portChecks) shareOf(view *workloadView) releaseShare {
	if view.spec == nil || view.wanted == nil || view.wanted.Client != "" {
		return releaseShare{isSettled: true}
	}

	if state := &view.ports; !bytes.Equal(state.raw, view.wantedRaw) {
		state.raw = view.wantedRaw
		state.definition = view.wanted.DefinitionDigest() + view.wanted.RestoreID // a restore is a release too
	}

	isSettled := !view.shouldRun() || view.wanted.Schedule != "" || (!view.isJob() && pc.rollouts.isGood(view))
	return releaseShare{view.spec.Project, view.ports.definition, isSettled && view.restoring == nil}
}

// releaseOf returns the hash of a workload's release, and whether all workloads of that have passed their probation or finished.
func (pc *portChecks) releaseOf(view *workloadView) (release uint64, isSettled bool) {
	members := pc.views.members(view)
	if len(members) == 0 {
		members = []*workloadView{view}
	}

	isSettled = true
	for _, member := range members {
		share := pc.shareOf(member)
		release += share.definition // the sum does not depend on the order
		isSettled = isSettled && share.isSettled
	}
	return release, isSettled
}

// isChecked reports whether a workload's ports count for its releases.
func (v *workloadView) isChecked() bool {
	isContainer := v.spec != nil && v.spec.Runtime == workload.RuntimeOCI
	return isContainer && !v.spec.Job && !v.spec.Update.SkipsPorts
}

// asker returns the instance whose ports are asked, and its cell. That is the first ready one, and nil if there is none.
func (pc *portChecks) asker(view *workloadView) (wire.CellID, *schema.EndpointInstance) {
	for cell, instance := range view.instances() {
		if instance.Digest == view.digest && instance.State == schema.EndpointReady && pc.cells.get(cell).Live() {
			return cell, instance
		}
	}
	return 0, nil
}

// check asks a local container's ports if that is due, and publishes what has changed.
func (pc *portChecks) check(view *workloadView) {
	pc.tellProject(view)
	cell, instance := pc.asker(view)
	if cell != pc.self || view.spec == nil || view.spec.Runtime != workload.RuntimeOCI {
		return
	}

	key := schema.PortsKey(view.name)
	value, isStored := pc.host.Value(key)
	if !view.isChecked() {
		if isStored {
			pc.host.Publish(key, nil) // the answers may be outdated when the check is turned on again
		}
		return
	}

	l := view.localOf(instance.Slot, instance.Digest)
	subject := portcheck.Subject{Deadline: rollout.Deadline(view.spec)}
	if l.actual.Address.IsValid() {
		subject.Published, subject.Exposed = portcheck.Ports(view.spec, l.actual.ImagePorts)
	}
	if !l.exists() || (!isStored && len(subject.Published)+len(subject.Exposed) == 0) {
		return
	}

	var isSettled bool
	subject.Release, isSettled = pc.releaseOf(view)
	if !isSettled {
		return
	}

	subject.IsReachable = sync.OnceValue(func() bool { return pc.mayHaveProxy(view) })
	record, checker := portcheck.Decode(value), &view.ports.checker
	ask, due := checker.Step(pc.host.Now(), subject, &record)
	pc.wakeAt(view, due)
	if next := record.Encode(); !bytes.Equal(next, value) {
		pc.host.Publish(key, next)
	}

	// A command that runnerd cannot take now is repeated like one that is lost.
	if len(ask) > 0 && pc.supervisor.helper != nil {
		pc.supervisor.helper.Do(runstate.Action{Kind: runstate.CheckPorts, ID: l.actual.ID, Key: view.key, Ports: ask, Serial: checker.Serial})
	}
}

// tellProject queues the workloads whose release changes with this one.
func (pc *portChecks) tellProject(view *workloadView) {
	if view.ports.share.project == "" && (view.spec == nil || view.spec.Project == "") {
		return
	}

	before, now := view.ports.share, pc.shareOf(view)
	view.ports.share = now
	if before == now {
		return
	}

	for _, other := range pc.views.projects[cmp.Or(now.project, before.project)] {
		if other != view && len(other.local) > 0 && other.isChecked() {
			pc.queue.enqueue(other)
		}
	}
}

// mayHaveProxy reports whether a workload shares a network with another project, or with a service that publishes a port.
func (pc *portChecks) mayHaveProxy(view *workloadView) bool {
	isPublished := func(port workload.Port) bool { return port.Host != 0 }

	for _, network := range view.spec.JoinedNetworks() {
		for other := range pc.views.networks[network] {
			isService := other.spec.Runtime == workload.RuntimeOCI && other.spec.Client == ""
			isWayIn := other.spec.ProjectName(other.key) != view.spec.ProjectName(view.key) || slices.ContainsFunc(other.spec.Ports, isPublished)
			if isService && isWayIn {
				return true
			}
		}
	}
	return false
}

// HelperAnswered takes in the answers to a runstate.CheckPorts.
func (o *Orchestrator) HelperAnswered(id runstate.InstanceID, serial uint64, answers []api.PortAnswer) {
	if view := o.views.workloads[o.runner.actual[id].Key]; view != nil && id.Digest == view.digest {
		view.ports.checker.Take(o.host.Now(), serial, answers)
		o.queue.enqueue(view)
	}
}

// describe adds the state of a workload's port check to its status, and raises the alarm of one that has failed.
func (pc *portChecks) describe(w *api.WorkloadStatus, view *workloadView, add func(api.Alarm)) {
	if !view.isChecked() {
		return
	}
	value, isStored := pc.host.Value(schema.PortsKey(view.name))
	if !isStored {
		return
	}

	// A host of another version may ask no ports, and must not keep a release from becoming good.
	cell, instance := pc.asker(view)
	if instance != nil && pc.softwareOf(cell) != pc.softwareOf(pc.self) {
		return
	}

	release, isSettled := pc.releaseOf(view)
	w.PortCheck = portcheck.Decode(value).Describe(release, isSettled && view.shouldRun())
	switch check := w.PortCheck; {
	case check == nil:
	case !view.shouldRun():
		if check.Failure == "" {
			w.PortCheck = nil // a stopped service owes no answer, but stopping it makes no bad release good
		}
	case check.State == api.PortsFailed:
		w.RouteProblem = check.Failure
		project := cmp.Or(w.Project, view.name)
		hint := "Look for the application's error with `" + cmdline.Format("colloid logs %s", project) + "`, or run `" +
			cmdline.Format("colloid rollback %s", project) + "`. If the new answer is right, add `x-colloid: {update: check_ports=false}` to the service."
		add(api.AlarmRouteFailing.Critical(view.name+" fails since its project's last release: "+check.Failure, hint).ForWorkload(view.key).Everywhere())
	}
}

func (pc *portChecks) softwareOf(cell wire.CellID) string {
	if contact := pc.member(cell).Contact; contact != nil {
		return contact.Software
	}
	return ""
}
