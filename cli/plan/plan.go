package plan

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// Result is the effect of a plan on one workload, as commands print it.
type Result string

// The results of a step or a deletion.
const (
	Created    Result = "created"
	Updated    Result = "updated"
	Unchanged  Result = "unchanged"
	Retried    Result = "retried" // unchanged, but its update or its run had failed
	Scaled     Result = "scaled"
	Stopping   Result = "stopping"
	Starting   Result = "starting"
	Restarting Result = "restarting"
	Resolved   Result = "resolved"
	Conflict   Result = "conflict" // it has concurrent values, and is left alone
	Deleted    Result = "deleted"
	Absent     Result = "absent"
)

// IsWrite reports whether the result needs a write or a deletion.
func (r Result) IsWrite() bool { return r != Unchanged && r != Conflict && r != Absent }

// Plan is the way from a view to a goal. If a finding refuses it, the plan may be incomplete.
type Plan struct {
	// Steps has the workloads that the goal defines or edits, in the order of their writes.
	Steps     []*Step
	Deletions []Deletion
	// Fills has the volumes that have a [Source].
	Fills    []*Fill
	Findings []Finding
	// KeptOut names the workloads that keep their images, because those of the goal have failed before.
	KeptOut []string
	// IsProvisional says that a new volume is refused because of hosts that may only be starting.
	IsProvisional bool
}

// HasWrites reports whether the plan writes or deletes a workload.
func (p *Plan) HasWrites() bool {
	return len(p.Deletions) > 0 || slices.ContainsFunc(p.Steps, isWritten)
}

// Step is the outcome for one workload. Its Spec is complete.
type Step struct {
	Desired
	Result  Result
	Encoded []byte   // the value to write
	Changes []string // a readable diff from the stored definition
	// Replaces is the key to delete first, or "". A service's kind is a part of its key, and changes with its first or last volume.
	Replaces string
	// HasNewMarks says that the spec differs from the stored one only in its marks. That does not count as a change.
	HasNewMarks bool

	previous    []revision // the values that the step replaces
	isRedefined bool       // more changes than the number of replicas and the state
	undoesEdits bool       // it has the stored release's files, or other edits of those
	awaitsForce bool       // only a conflict keeps the definition from being written
}

// revision is a whole spec, with the names of its secrets and files.
type revision struct {
	*workload.Spec
	sealed []string
}

// Deletion is the removal of one workload.
type Deletion struct {
	Key    string
	Result Result
	// HasSuccessor says that the workload hands a volume or a route on, and so is deleted before the steps are written. The
	// hosts then know to wait for its exit, and the route never has two owners.
	HasSuccessor bool
}

// planner computes the writes and deletions of one call of Make.
type planner struct {
	Plan
	view *ownView
	goal Goal
}

// Make returns the plan that takes a cluster to a goal. It changes neither of its arguments.
func Make(view *View, goal Goal) *Plan {
	p := &planner{view: view.ownPart(goal), goal: goal}
	for _, stage := range []func(){p.keepOutFailedImages, p.define, p.edit, p.order, p.setGrace, p.encode} {
		stage()
		if len(p.At(LevelRefuse)) > 0 {
			return &p.Plan
		}
	}

	// Force overrides refusals of both these stages, so the first must not hide the second.
	p.delete()
	(&judge{planner: p, view: view}).runAll()
	return &p.Plan
}

// At returns the findings of one level.
func (p *Plan) At(level Level) []Finding {
	return slices.DeleteFunc(slices.Clone(p.Findings), func(f Finding) bool { return f.Level != level })
}

// Conclusion returns a value that is deeply equal for two plans if they have the same effect: the same writes, deletions and
// fills, and the same codes that ask or refuse. It leaves out all texts, which may differ between honest hosts.
func (p *Plan) Conclusion() any {
	conclusion := []any{p.Deletions, p.Fills}
	for _, st := range p.Steps {
		conclusion = append(conclusion, st.Key, st.Result, st.Encoded, st.Replaces)
	}
	for _, f := range p.Findings {
		if f.Level != LevelNote || f.IsOverridden {
			conclusion = append(conclusion, f.Code, f.Key)
		}
	}
	return conclusion
}

// FindStep returns the step of the workload with a name, or nil.
func FindStep(steps []*Step, name string) *Step {
	at := slices.IndexFunc(steps, func(st *Step) bool { return st.Name() == name })
	if at < 0 {
		return nil
	}
	return steps[at]
}

// SpecsOf returns the specs of some steps, by key.
func SpecsOf(steps []*Step) map[string]*workload.Spec {
	specs := map[string]*workload.Spec{}
	for _, st := range steps {
		specs[st.Key] = st.Spec
	}
	return specs
}

// IsNewVersion reports whether a step changes a definition or runs a job again. Merely starting a service, also in a new
// container, does neither.
func (st *Step) IsNewVersion() bool {
	if !st.Result.IsWrite() || st.Result == Retried {
		return false
	}

	count := func(spec *workload.Spec) uint16 { return max(spec.Replicas, spec.StoppedReplicas) }
	isScaled := slices.ContainsFunc(st.previous, func(old revision) bool { return count(old.Spec) != count(st.Spec) })
	runsJob := st.Spec.Job && st.Spec.Schedule == "" && st.Spec.Replicas > 0
	changesData := runsJob || len(st.Renews) > 0
	return st.isRedefined || isScaled || changesData
}

// IsRedefined reports whether a step changes more than a workload's state and its number of replicas.
func (st *Step) IsRedefined() bool { return st.isRedefined }

// KeepsJobResult reports whether a step leaves a job without a schedule at a revision that may have run. Hosts run each only once.
func (st *Step) KeepsJobResult() bool {
	isSame := func(old revision) bool {
		return !old.Down && old.Generation == st.Spec.Generation && old.Recreation == st.Spec.Recreation
	}

	runsOnce := st.Spec.Job && st.Spec.Schedule == ""
	return runsOnce && !st.isRedefined && slices.ContainsFunc(st.previous, isSame)
}

// Name returns the name of the workload.
func (d *Desired) Name() string { return nameOf(d.Key) }

// report adds a finding, whose Text may still include the remedy.
func (p *planner) report(f Finding) {
	if f.Remedy == "" {
		f.Text, f.Remedy = cmdline.SplitRemedy(f.Text)
	}
	if !slices.Contains(p.Findings, f) {
		p.Findings = append(p.Findings, f)
	}
}

func (p *planner) refuse(code Code, key, format string, arguments ...any) {
	p.report(Finding{Code: code, Level: LevelRefuse, Key: key, Text: fmt.Sprintf(format, arguments...)})
}

// isAccepted reports whether this command, or an earlier one for the same service, has lifted a refusal.
func (p *planner) isAccepted(st *Step, r accept.Refusal) bool {
	return p.goal.Accepted.Lifts(r.Kind, r.Object) || slices.Contains(st.Spec.Accepted, string(r.Kind))
}

// override reports a refusal that Goal.Force lifts, without its remedy.
func (p *planner) override(code Code, key, message string) {
	text, _ := cmdline.SplitRemedy(message)
	p.report(Finding{Code: code, Key: key, Text: "warning: --force overrides this: " + text, IsOverridden: true})
}

func (p *planner) overrideConflict(key string) {
	p.override(CodeConflict, key, nameOf(key)+" has concurrent values, which are all discarded")
}

// reject refuses a step that has no valid result.
func (p *planner) reject(st *Step, cause error) {
	subject := strings.TrimPrefix(st.Place+": "+st.Name(), ": ")
	p.refuse(CodeInvalid, st.Key, "%s: %v", subject, cause)
}

// note adds a note about a part of a step's definition. part may be nil, as in [Note].
func (p *planner) note(code Code, st *Step, part Part, message string) {
	p.report(Finding{Code: code, Key: st.Key, Text: message, IsRepeated: part != nil && st.keeps(part)})
}

// keeps reports whether a part of the definition is already deployed.
func (st *Step) keeps(part Part) bool {
	next := st.revision()
	differs := func(old revision) bool {
		return !reflect.DeepEqual(part(old.Spec, old.sealed), part(next.Spec, next.sealed))
	}
	return len(st.previous) > 0 && !slices.ContainsFunc(st.previous, differs)
}

// revision returns the whole definition.
func (st *Step) revision() revision {
	r := revision{Spec: joined(st.Spec, st.Launch)}
	if environment, err := workload.DecodeEnvironment(st.Environment); err == nil {
		r.sealed = environment.Names()
	}
	return r
}

// joined is like workload.Join, but makes do with the head if the result is invalid.
func joined(head *workload.Spec, launch []byte) *workload.Spec {
	spec, err := workload.Join(head, launch)
	if err != nil {
		return head
	}
	return spec
}

// clone copies a spec, with all the parts that the planner changes in place.
func clone(original *workload.Spec) *workload.Spec {
	spec := *original
	spec.Volumes = slices.Clone(spec.Volumes)
	spec.HostMounts = slices.Clone(spec.HostMounts)
	spec.DependsOn = slices.Clone(spec.DependsOn)
	spec.LastCells = slices.Clone(spec.LastCells)
	return &spec
}

// replaced returns the values whose place a step takes.
func (p *planner) replaced(st *Step) Stored { return p.view.Workloads[cmp.Or(st.Replaces, st.Key)] }

// addStep adds a step, and finds the revisions that it replaces.
func (p *planner) addStep(st *Step) {
	stored := p.replaced(st)
	if p.goal.Resolves != "" && p.goal.Resolves != stored.Digest {
		p.refuseAsChanged(st.Key)
	}

	for _, v := range stored.Entries {
		old, err := workload.Decode(v.Value)
		if err != nil {
			continue
		}

		// The view need not describe an environment that stays.
		if old.EnvironmentDigest == st.Spec.EnvironmentDigest {
			v.Launch = st.Launch
			v.Sealed = st.revision().sealed
		}
		st.previous = append(st.previous, revision{joined(old, v.Launch), v.Sealed})
	}

	p.Steps = append(p.Steps, st)
}

func (p *planner) refuseAsChanged(key string) {
	p.refuse(CodeConflict, key, "%s was modified concurrently\n  Review it, and repeat the command.", nameOf(key))
}

// setGrace copies the goal's stop timeout into each spec that replaces another. During an upgrade, older hosts cannot read that
// field. A stop must never be refused, so the field is then left out.
func (p *planner) setGrace() {
	for _, st := range p.Steps {
		if !st.Result.IsWrite() || len(st.previous) == 0 {
			continue
		}

		st.Spec.Grace = p.goal.Grace
		if !p.view.isUpgrading() {
			continue
		}

		st.Spec.Grace, st.Spec.Paused = 0, false
		if p.goal.Grace != 0 {
			p.note(CodeMixedVersions, st, nil, "warning: "+st.Name()+" gets its stop_grace_period, because the hosts run different versions of Colloid")
		}
	}
}

func (p *planner) encode() {
	for _, st := range p.Steps {
		var err error
		st.Encoded, err = workload.Encode(st.Spec)
		if err != nil {
			p.reject(st, err)
		}
	}
}

// delete plans the deletions. Only a restore stands in their way, because it could not finish without the workload.
func (p *planner) delete() {
	for _, key := range p.goal.Delete {
		stored := p.view.Workloads[key]
		d := Deletion{Key: key, Result: Deleted, HasSuccessor: p.hasSuccessor(key)}
		switch {
		case !stored.exists():
			d.Result = Absent
		case stored.inConflict() && !p.goal.Force:
			d.Result = Conflict
		case stored.inConflict():
			p.overrideConflict(key)
		}

		if !slices.Contains(p.Deletions, d) {
			p.Deletions = append(p.Deletions, d)
		}

		switch refusal := p.whyHeld(key); {
		case refusal == "" || p.goal.DeletesData:
		case p.goal.Force:
			p.override(CodeRestoring, key, refusal)
		default:
			p.refuseIfRestoring(key)
		}
	}
}

// hasSuccessor reports whether a step takes over a volume or a route of a stored workload.
func (p *planner) hasSuccessor(key string) bool {
	for _, old := range p.view.Workloads[key].Specs {
		wasOwn := func(route workload.Ingress) bool { return hasRoute(old, route) }
		for _, st := range p.Steps {
			if st.inheritsVolume(key, old) || slices.ContainsFunc(st.Spec.Ingress, wasOwn) {
				return true
			}
		}
	}
	return false
}

// refuseIfRestoring leaves a workload to the restore or the move that holds it.
func (p *planner) refuseIfRestoring(key string) {
	if refusal := p.whyHeld(key); refusal != "" {
		p.refuse(CodeRestoring, key, "%s", refusal)
	}
}

// whyHeld returns the refusal to change a held workload, or "". The job of `colloid run` ends in any case, and a move takes over
// from an earlier attempt.
func (p *planner) whyHeld(key string) string {
	held := workload.HeldBy(p.view.Workloads[key].Specs)
	if held == nil || held.Client != "" {
		return ""
	}
	if held.IsBeingMoved() && p.goal.Move != nil {
		return ""
	}
	return cmdline.BeingHeld(held.ProjectName(key), held.IsBeingMoved())
}
