package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// A guard looks for one kind of trouble in each step of a plan.
type guard struct {
	code  Code
	level Level
	// concerns selects the steps. A guard that refuses looks only at changes, so an existing fault blocks no stop.
	concerns func(*Step) bool
	// check returns a message for each fault.
	check func(*judge, *Step) []string
	// part is the subject of a note, or nil.
	part Part

	// refuse takes the place of check for the refusals that --accept lifts.
	refuse func(*judge, *Step) []accept.Refusal

	yieldsToForce bool
	// sparesRestores is set if the trouble cannot arise when the data returns too, or must not keep it from returning. A restore
	// may precede the hosts and the other projects that its workloads name.
	sparesRestores bool
}

var guards = []guard{
	{code: CodeUnsigned, level: LevelRefuse, concerns: isWritten, check: checkSigned},
	{code: CodeOtherProject, level: LevelRefuse, concerns: isRedefined, check: checkProject},
	{code: CodeResourceTaken, level: LevelRefuse, concerns: isRedefined, check: checkReturningNames},
	{code: CodeWouldWait, level: LevelRefuse, concerns: isOnlyScaled, check: checkCanStart, yieldsToForce: true, sparesRestores: true},

	// These changes are valid but probably typos, and no health check would notice their damage.
	{code: CodeMountChanged, level: LevelRefuse, concerns: isRedefined, check: checkMounts, yieldsToForce: true, sparesRestores: true},
	{code: CodeDataHidden, level: LevelRefuse, concerns: isRedefined, check: checkHiddenData, yieldsToForce: true, sparesRestores: true},
	{code: CodeHostChanged, level: LevelRefuse, concerns: isRedefined, check: checkHostMounts, yieldsToForce: true, sparesRestores: true},
	{code: CodeHostReplaced, level: LevelRefuse, concerns: isRedefined, check: checkInstallations, yieldsToForce: true, sparesRestores: true},
	{code: CodeFileReplaced, level: LevelRefuse, concerns: isRedefined, check: checkFiles, yieldsToForce: true, sparesRestores: true},
	{code: CodeVIPTarget, level: LevelRefuse, concerns: isRedefined, check: checkTargets, yieldsToForce: true, sparesRestores: true},
	{code: CodeAuthService, level: LevelRefuse, concerns: isRedefined, check: checkAuthServices, yieldsToForce: true, sparesRestores: true},
	{code: CodeDataLeft, level: LevelRefuse, concerns: isRedefined, check: checkKindChange, yieldsToForce: true},
	{code: CodeUnreadGroup, level: LevelRefuse, concerns: isRedefined, check: checkUnreadGroups, yieldsToForce: true},

	{code: CodeVolumeDropped, level: LevelRefuse, concerns: isRedefined, refuse: checkDroppedVolumes},
	{code: CodeVolumeMissing, level: LevelRefuse, concerns: isRedefined, refuse: checkExternalVolumes},
	{code: CodeOldFiles, level: LevelRefuse, concerns: isRedefined, refuse: checkOldFiles},
	{code: CodeEditDiscarded, level: LevelRefuse, concerns: isRedefined, refuse: checkEdits},
	{code: CodeVolumeScaled, level: LevelRefuse, concerns: isWritten, check: checkSharedImageVolumes, sparesRestores: true},

	{code: CodeSecondWriter, level: LevelRefuse, concerns: isRedefined, check: checkSecondWriter},
	{code: CodeOrphanWrites, level: LevelRefuse, concerns: isRedefined, check: checkOrphans},
	{code: CodeImportInUse, level: LevelRefuse, concerns: always, check: checkImportsAreIdle},
	{code: CodeUnknownHost, level: LevelRefuse, concerns: isRedefined, check: checkHostNames, sparesRestores: true},
	{code: CodeRouteTaken, level: LevelRefuse, concerns: isRedefined, check: checkRoutes},
	{code: CodeDirectProxy, level: LevelRefuse, concerns: gainsRoute, refuse: checkOwnDirectProxy},
	{code: CodeDirectProxy, level: LevelRefuse, concerns: gainsRoute, check: checkOtherDirectProxy},
	{code: CodeVIPTaken, level: LevelRefuse, concerns: isRedefined, check: checkVIPs},
	{code: CodeGroupPort, level: LevelRefuse, concerns: isRedefined, check: checkGroupPorts},
	{code: CodePortTaken, level: LevelRefuse, concerns: addsPort, check: checkPorts},
	{code: CodeMixedVersions, level: LevelRefuse, concerns: isRedefined, check: checkHostsCanRead, sparesRestores: true},

	// A restore lists the routes that it opens, and asks.
	{code: CodeGuardLost, level: LevelRefuse, concerns: isRedefined, refuse: checkReturningRoutes, sparesRestores: true},

	{code: CodeFailoverLost, level: LevelAsk, concerns: isRedefined, check: checkFailover},
	{code: CodeSourceNetwork, level: LevelAsk, concerns: isRedefined, check: checkSourceNetworks},

	{code: CodeVolumeRemoved, concerns: isRedefined, check: noteRemovedVolumes, sparesRestores: true},
	{code: CodeUnfinishedUpdate, concerns: isWritten, check: noteUnfinishedUpdate, sparesRestores: true},
	{code: CodeRenameGap, concerns: isRedefined, check: noteRenameGap, sparesRestores: true},
	{code: CodeRouteOpened, concerns: isRedefined, check: noteOpenedRoutes},
	{code: CodeSharedName, concerns: always, check: noteSharedNames, part: Networks},
	{code: CodePublicPort, concerns: always, check: notePublicPorts, part: exposure},
	{code: CodeDatabase, concerns: always, check: adviseOnDatabase, part: healthCheck, sparesRestores: true},
}

func always(*Step) bool { return true }

func isWritten(st *Step) bool { return st.Result.IsWrite() }

func isRedefined(st *Step) bool { return st.isRedefined }

// isOnlyScaled reports whether a step only adds, removes or replaces instances.
func isOnlyScaled(st *Step) bool {
	isResubmitted := st.Result == Retried || st.Result == Resolved
	isChanged := isWritten(st) || st.awaitsForce
	return isChanged && !st.isRedefined && !isResubmitted
}

// Guards returns the codes of all guards.
func Guards() (codes []Code) {
	for _, g := range guards {
		codes = append(codes, g.code)
	}
	return codes
}

// judge runs the guards on a finished plan. Unlike the planner, it sees all projects, and it adds only findings.
type judge struct {
	*planner
	view          *View
	before, after map[string]*workload.Spec // all workloads, by key
}

func (j *judge) runAll() {
	j.before = map[string]*workload.Spec{}
	for key, stored := range j.view.Workloads {
		if spec := stored.latest(); spec != nil {
			j.before[key] = spec
		}
	}

	j.after = maps.Clone(j.before)
	for _, d := range j.Deletions {
		delete(j.after, d.Key)
	}
	for _, st := range j.Steps {
		if isWritten(st) {
			delete(j.after, st.Replaces)
			j.after[st.Key] = st.Spec
		}
	}

	for _, g := range guards {
		if isSpared := g.sparesRestores && j.goal.RestoresData; !isSpared {
			j.run(g)
		}
	}
}

func (j *judge) run(g guard) {
	for _, st := range j.Steps {
		// A conflict invites --force, so the operator must see all that this would override.
		isMoot := st.awaitsForce && g.level != LevelRefuse
		if isMoot || !g.concerns(st) {
			continue
		}

		if g.refuse != nil {
			j.reportStanding(g, st)
			continue
		}

		for _, message := range g.check(j, st) {
			if g.yieldsToForce && j.goal.Force {
				j.override(g.code, st.Key, message)
				continue
			}

			isRepeated := g.part != nil && st.keeps(g.part)
			j.report(Finding{Code: g.code, Level: g.level, Key: st.Key, Text: message, IsRepeated: isRepeated})
		}
	}
}

func (j *judge) reportStanding(g guard, st *Step) {
	for _, r := range g.refuse(j, st) {
		if !j.isAccepted(st, r) {
			j.report(Finding{Code: g.code, Level: g.level, Key: st.Key, Text: r.Cause, Remedy: r.Remedy, Accept: r.Choice()})
		}
	}
}

// fault returns one message, as the result of a guard's check.
func fault(format string, arguments ...any) []string {
	return []string{fmt.Sprintf(format, arguments...)}
}

// checkSigned keeps a compromised host from having its own definition signed.
func checkSigned(j *judge, st *Step) []string {
	if st.Origin != FromCluster || !j.replaced(st).IsUnsigned {
		return nil
	}
	return fault("%s: the hosts show no valid signature for its current version\n  Apply it from its file.", st.Name())
}

// checkProject keeps a project from overwriting a workload that happens to have the name of one of its services. Only a native
// file, or the choice between concurrent values, moves a workload to another project.
func checkProject(_ *judge, st *Step) []string {
	isOwn := func(old revision) bool { return old.ProjectName(st.Key) == st.Spec.ProjectName(st.Key) }
	if st.Origin == FromFile || len(st.previous) == 0 || slices.ContainsFunc(st.previous, isOwn) {
		return nil
	}
	return []string{OutsideProject(st.Name())}
}

// resource is a network or a group of volumes.
type resource struct{ kind, name string }

// derivedResources returns those that a workload uses, and whose names begin with that of its project.
func derivedResources(key string, spec *workload.Spec) (all []resource) {
	for _, network := range spec.Networks {
		all = append(all, resource{"network", network})
	}
	if len(spec.Volumes) > 0 {
		all = append(all, resource{"volume", spec.GroupName(key)})
	}
	return slices.DeleteFunc(all, func(r resource) bool { return !strings.HasPrefix(r.name, spec.Project+"-") })
}

// checkReturningNames keeps an earlier release out of a resource whose name another project has derived since then. A Compose
// file is checked before its conversion, because only the file shows which names the operator has chosen.
func checkReturningNames(j *judge, st *Step) (messages []string) {
	if st.Origin != FromCluster {
		return nil
	}

	users := map[resource][]string{}
	for key, spec := range j.before {
		for _, r := range derivedResources(key, spec) {
			users[r] = append(users[r], spec.Project)
		}
	}

	for _, r := range derivedResources(st.Key, st.Spec) {
		if len(users[r]) > 0 && !slices.Contains(users[r], st.Spec.Project) {
			messages = append(messages, fmt.Sprintf("%s: the %s %s now belongs to project %s\n"+
				"  Deploy that version's file instead, and choose a %[2]s there with `name:`.", st.Name(), r.kind, r.name, slices.Min(users[r])))
		}
	}
	return messages
}

// OutsideProject returns the message for a service whose name a workload of another project has.
func OutsideProject(name string) string {
	return name + " exists outside this project\n  Rename the service, or deploy the project with another --project-name."
}

// checkCanStart refuses a step that would have no effect, because the instances that it asks for would wait for a dependency
// that needs an operator.
func checkCanStart(j *judge, st *Step) (messages []string) {
	w := j.view.statusOf(st.Key)
	if w == nil || !needsFirstStart(w, st) {
		return nil
	}

	all := j.view.Status.Workloads
	for _, d := range st.Spec.DependsOn {
		other := FindStep(j.Steps, d.Name)
		startsToo := other != nil && isWritten(other) && other.Spec.Replicas > 0
		i := slices.IndexFunc(all, func(w api.WorkloadStatus) bool { return nameOf(w.Key) == d.Name })

		switch {
		case d.Optional || startsToo:
		case i < 0: // a deploy key does not see other projects
		case all[i].Stopped && slices.Contains(j.goal.MayWait, st.Key):
		case all[i].Stopped:
			messages = append(messages, fmt.Sprintf("%s: it would wait for %s, which is stopped\n  First run `%s`.",
				st.Name(), d.Name, cmdline.Format("colloid start %s", d.Name)))
		case all[i].State == api.WorkloadFailed:
			messages = append(messages, fmt.Sprintf("%s: it would wait for %s, which has failed\n"+
				"  First run that again with `%s`, apply a version that works, or %s.",
				st.Name(), d.Name, cmdline.Format("colloid restart %s", d.Name), j.view.wayBack(&all[i])))
		}
	}

	return messages
}

// needsFirstStart reports whether a step asks for an instance of a revision that has none. Only that waits for
// dependencies.
func needsFirstStart(w *api.WorkloadStatus, st *Step) bool {
	if st.Spec.Replicas == 0 || st.Spec.Schedule != "" {
		return false
	}

	digest := fmt.Sprintf("%016x", st.Spec.InstanceDigest())
	if digest != w.Digest {
		return true
	}

	hasStarted := slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool { return i.Digest == digest })
	return !hasStarted && int(st.Spec.Replicas) > w.Replicas
}

// noteUnfinishedUpdate names a stop that `colloid start` cannot undo.
func noteUnfinishedUpdate(j *judge, st *Step) []string {
	w := j.view.statusOf(st.Key)
	if st.Spec.Replicas > 0 || !ServesPreviousRevision(w) || w.WasGood {
		return nil
	}
	return fault("warning: the update of %s is unfinished, so only its new version can start again\n  To go back, %s.",
		st.Name(), j.view.wayBack(w))
}

func noteRenameGap(j *judge, st *Step) []string {
	if st.Result != Created || st.Spec.Job || len(j.Deletions) == 0 {
		return nil
	}
	return fault("warning: removed services stop at once. If you have renamed a service, it is down until it is ready under its new name")
}
