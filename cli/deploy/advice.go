package deploy

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// checkTimeout is how long one host may take to compare one workload with its policy.
const checkTimeout = 5 * time.Second

// policyReview compares workloads with the policies of the hosts.
//
// The hosts only say which of a workload's needs they lack. The statements come from the workload, so that a compromised
// host cannot add any to the command.
type policyReview struct {
	app     *client.App
	session *client.Session

	status *api.Status // nil until a workload needs more than the first host's answer
	others []*client.Session

	missing []missingNeed
	// isBlocked is set if a workload can run on no host.
	isBlocked bool
}

// missingNeed is a statement to add to the policy of one host or, if host is "", of all.
type missingNeed struct {
	hostaccess.Need
	host string

	danger string // a host's reason against granting the path
}

// answer is one host's answer about one workload.
type answer struct {
	operator.Reply
	host *client.Session
}

// ReviewPolicy prints everything that the workloads need from host policy, as one command.
func ReviewPolicy(ctx context.Context, s *client.Session, steps []*plan.Step) {
	for _, line := range policyAdvice(reviewPolicy(ctx, s, steps).missing) {
		s.App.Talk("%s", line)
	}
}

// DividePolicy is like [ReviewPolicy], but prints nothing about the needs. It returns the arguments of `colloid cluster policy add
// runnerd` that meet the harmless ones which isGranted accepts, and the lines of advice about all others.
func DividePolicy(ctx context.Context, s *client.Session, steps []*plan.Step, isGranted func(hostaccess.Need) bool) (granted []string, _ []accept.Refusal) {
	var accepted, others []missingNeed
	for _, m := range reviewPolicy(ctx, s, steps).missing {
		if m.Danger()+m.danger == "" && isGranted(m.Need) {
			accepted = append(accepted, m)
		} else {
			others = append(others, m)
		}
	}
	return statementsFor(accepted), policyRefusals(others)
}

func reviewPolicy(ctx context.Context, s *client.Session, steps []*plan.Step) *policyReview {
	r := &policyReview{app: s.App, session: s}
	for i, answers := range r.askTogether(ctx, steps) {
		r.review(ctx, steps[i], answers)
	}
	return r
}

// checksAtOnce leaves half of the connections that runnerd serves at a time to other commands.
const checksAtOnce = 8

// askTogether returns the first host's answer about each step, if it gives one.
func (r *policyReview) askTogether(ctx context.Context, steps []*plan.Step) [][]answer {
	answers := make([][]answer, len(steps))
	slots := make(chan struct{}, checksAtOnce)
	var checks sync.WaitGroup
	for i, st := range steps {
		slots <- struct{}{}
		checks.Go(func() {
			defer func() { <-slots }()
			answers[i] = r.ask(ctx, st, r.session)
		})
	}
	checks.Wait()

	// A host that has answered some checks may have been too busy for the others.
	hasAnswered := slices.ContainsFunc(answers, func(some []answer) bool { return len(some) > 0 })
	for i, st := range steps {
		if hasAnswered && len(answers[i]) == 0 {
			answers[i] = r.ask(ctx, st, r.session)
		}
	}
	return answers
}

// review records what a step needs. answers has the first host's answer.
func (r *policyReview) review(ctx context.Context, st *plan.Step, answers []answer) {
	spec, _ := workload.Join(st.Spec, st.Launch) // validated before it was split
	if len(answers) == 0 {                       // apply also works without runnerd
		return
	}

	first := answers[0]
	if len(first.Lacks) == 0 && first.Denial != "" {
		r.app.Talk("warning: %s cannot run on hosts with this host's runnerd.policy: %s", client.NameOf(st.Key), first.Denial)
	}
	if len(first.Lacks) == 0 && len(spec.DataMounts()) == 0 {
		return
	}
	if err := r.findOthers(); err != nil {
		r.app.Talk("warning: cannot compare %s with host policy: %v", client.NameOf(st.Key), err)
		return
	}

	var eligible []string
	for _, cell := range r.status.Cells {
		if cell.State != api.MemberGone && plan.CouldRun(&cell, spec) {
			eligible = append(eligible, cell.ID)
		}
	}

	answers = append(answers, r.ask(ctx, st, r.others...)...)
	relevant := slices.DeleteFunc(slices.Clone(answers), func(v answer) bool { return !slices.Contains(eligible, r.cellOf(v)) })
	for _, v := range relevant {
		r.reviewPaths(spec, v)
	}

	// An operator may well grant a device on one host only. A share on one host is of no use.
	canRun := slices.ContainsFunc(relevant, func(v answer) bool { return len(v.Lacks) == 0 })
	usesShare := slices.ContainsFunc(spec.HostMounts, func(m workload.HostMount) bool { return m.Share != "" })
	if len(relevant) == 0 || (canRun && !usesShare) {
		return
	}

	isCertain := !canRun && len(relevant) == len(eligible)
	r.isBlocked = r.isBlocked || (isCertain && spec.Replicas > 0)
	for _, need := range hostaccess.Needs(spec) {
		hosts, mayShare := relevant, !spec.IsTiedToHost() && len(relevant) == len(answers)
		if need.Keyword == hostaccess.PortMin { // every host publishes the port
			hosts, mayShare = answers, true
		}
		r.add(need, hosts, mayShare)
	}
}

// reviewPaths reports what a host has found at the paths that a workload mounts.
func (r *policyReview) reviewPaths(spec *workload.Spec, v answer) {
	cell := r.cellOf(v)
	for _, m := range spec.DataMounts() {
		problem := v.Paths[m.Path]
		switch {
		case problem.Kind == "" || problem.Kind == operator.PathSensitive:
			continue
		case problem.Kind == operator.PathNew && m.IsOfEarlierHost(cellNumber(cell)):
			problem.Text = m.Path + " is missing, and the host has been reinstalled or replaced; the service waits until you " +
				"restore or create that path"
		}

		r.app.TalkOnce("warning: %s: %s", client.HostOf(r.status, cell), problem.Text)
	}
}

// hostName returns the host's name in the cluster file, or "" for this machine.
func (v answer) hostName() string {
	destination, _ := v.host.Destination()
	destination.User = ""
	return destination.String()
}

// add records a need for the hosts that lack it. With mayShare, a need that all of them lack is recorded for every host.
func (r *policyReview) add(need hostaccess.Need, answers []answer, mayShare bool) {
	lacking := slices.DeleteFunc(slices.Clone(answers), func(v answer) bool { return !slices.Contains(v.Lacks, need.Statement()) })
	for _, v := range lacking {
		if problem := v.Paths[need.Name]; need.Keyword == hostaccess.Path && problem.Kind == operator.PathSensitive {
			r.missing = append(r.missing, missingNeed{Need: need, danger: problem.Text})
			return
		}
	}

	if mayShare && len(lacking) == len(answers) {
		r.missing = append(r.missing, missingNeed{Need: need})
		return
	}

	for _, v := range lacking {
		r.missing = append(r.missing, missingNeed{Need: need, host: v.hostName()})
	}
}

func (r *policyReview) cellOf(v answer) string { return cmp.Or(v.host.Cell(), r.status.Cell.ID) }

func (r *policyReview) findOthers() error {
	if r.status != nil {
		return nil
	}

	status, err := r.session.Status()
	if err != nil {
		return err
	}

	r.status = status
	r.others = slices.Collect(r.session.Peers())
	return nil
}

// ask returns the answers of the hosts that answer.
func (r *policyReview) ask(ctx context.Context, st *plan.Step, hosts ...*client.Session) (answers []answer) {
	request := operator.Request{Operation: operator.OperationCheck, Spec: st.Encoded, Launch: st.Launch}
	for _, host := range hosts {
		send := r.app.Runnerd
		if host != r.session {
			send = host.Relay.Runnerd
		}

		v := answer{host: host}
		limited, cancel := context.WithTimeout(ctx, checkTimeout)
		err := send(limited, request, nil, func(reply operator.Reply) {
			if !reply.Done {
				v.Reply = reply
			}
		})
		cancel()

		if err == nil {
			answers = append(answers, v)
		}
	}
	return answers
}

// policyAdvice returns the lines that tell the operator how to meet the needs.
func policyAdvice(missing []missingNeed) (lines []string) {
	for _, r := range policyRefusals(missing) {
		lines = append(lines, "warning: "+r.Message())
	}
	return output.Group(lines...)
}

// policyRefusals returns one refusal for each dangerous need, and one for all the others.
func policyRefusals(missing []missingNeed) (refusals []accept.Refusal) {
	var safe []missingNeed
	for _, m := range missing {
		if danger := cmp.Or(m.Danger(), m.danger); danger != "" {
			cause := "host policy does not allow a " + string(m.Keyword) + ", and Colloid advises against granting it: " + danger
			refusals = append(refusals, accept.Refusal{Cause: cause})
			continue
		}

		safe = append(safe, m)
	}

	statements := statementsFor(safe)
	if len(statements) == 0 {
		return refusals
	}

	return append(refusals, accept.Refusal{
		Cause:  "host policy does not allow everything that these workloads need. To review and grant it, run:",
		Remedy: cmdline.Format("colloid cluster policy add runnerd %s", statements),
	})
}

// statementsFor returns the fewest statements that meet some needs, each with its host unless it is for all.
func statementsFor(missing []missingNeed) (statements []string) {
	for i, m := range missing {
		covers := func(other missingNeed) bool {
			reachesHost := other.host == "" || other.host == m.host
			return other != m && reachesHost && other.Covers(m.Need)
		}
		if !slices.ContainsFunc(missing, covers) && !slices.Contains(missing[:i], m) {
			statements = append(statements, strings.TrimPrefix(m.host+": "+m.Statement(), ": "))
		}
	}
	return statements
}

// cellNumber parses the ID of a cell. It returns 0 for an invalid ID.
func cellNumber(id string) uint64 {
	number, _ := strconv.ParseUint(id, 16, 64)
	return number
}
