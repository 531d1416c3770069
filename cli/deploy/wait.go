package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/timetext"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// WaitFlags are the flags of the commands that can wait for a rollout.
type WaitFlags struct {
	Enabled bool
	// LikeCompose applies unless Enabled is set. It waits until the containers of Compose services run or, after a stop, have exited.
	LikeCompose bool
	Timeout     time.Duration
}

// WaitHelp is the paragraph that Register adds to a command's help.
const WaitHelp = `With --wait, the command prints progress until all replicas have stayed ready for their min_ready time, and all jobs
without a schedule have completed. The exit status is 3 if a workload fails, is rolled back or fits on no host, and
1 at the timeout.`

// Register adds --wait and --timeout.
func (f *WaitFlags) Register(command *cobra.Command) {
	command.Long += "\n\n" + WaitHelp
	command.Flags().BoolVar(&f.Enabled, "wait", false, "wait until the workloads are ready or have failed")
	command.Flags().Var(timetext.Flag(&f.Timeout, client.DefaultTimeout), "timeout", client.TimeoutUsage)

	command.PreRunE = func(command *cobra.Command, _ []string) error {
		f.LikeCompose = f.LikeCompose && !command.Flags().Changed("wait") // --wait=false returns at once
		if command.Flags().Changed("timeout") && !f.Enabled && !f.LikeCompose {
			return exit.Errorf(exit.Usage, "--timeout requires --wait")
		}
		return nil
	}
}

// RegisterForRelease is like Register, for the commands that record a release.
func (f *WaitFlags) RegisterForRelease(command *cobra.Command) {
	f.Register(command)
	command.Long += `
--wait also waits until each route of the project answers without a server error, and prints the URLs. The status is 3 if
a route does not answer within the update's deadline, if no host publishes a port, or if another release replaces this
one. The status is 6 if the routes lack only DNS records.`
}

// Tolerance is how long a workload may be in a bad state before waiting for it fails. Some bad states are temporary: an
// application often crashes until its database is up.
var Tolerance = map[api.WorkloadState]time.Duration{
	"failed": 0, "held": 0, "stalled": 0, "conflict": 0, "invalid": 0,
	"unsatisfied": 10 * time.Second, "crash-loop": 30 * time.Second,
	stateUnhealthy: 45 * time.Second, // Docker's default leaves 30 s between two checks
}

// progress follows one workload over successive status replies.
type progress struct {
	line  string
	state api.WorkloadState
	since time.Time

	shortage     volumes.Shortage
	hasCountdown bool // line was printed with one
	retries      retries
}

// failed records the workload's state and reports whether it has exceeded its tolerance.
func (p *progress) failed(w *api.WorkloadStatus) bool {
	if p.state != w.State {
		p.state, p.since = w.State, time.Now()
	}
	limit, bad := Tolerance[w.State]
	return bad && time.Since(p.since) >= limit
}

// runsDesired reports whether the desired revision has an instance that stays. One that has exited beside its predecessor
// is about to be removed.
func runsDesired(w *api.WorkloadStatus) bool {
	return slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool {
		hasExited := i.Restarts > 0 || i.ExitCode != nil
		return i.Digest == w.Digest && (!hasExited || w.VolumeGroup != "")
	})
}

func isComplete(w *api.WorkloadStatus) bool {
	if w.State == "ended" || w.State == "scheduled" {
		return true
	}
	kind, _, _ := workload.SplitKey(w.Key)
	return (kind != workload.KindJob || w.Replicas == 0) && rolloutExit(w, afterSettling) == exit.OK
}

// For implements --wait for the revisions that some workloads have now. They must serve as those of a new release must.
func (f WaitFlags) For(ctx context.Context, s *client.Session, keys []string) error {
	w := &waiter{WaitFlags: f, session: s, keys: keys}
	if !f.Enabled {
		return w.run(ctx)
	}

	release := map[string]*workload.Spec{}
	for _, key := range keys {
		spec, _, err := storedSpec(s, key)
		if err != nil {
			return err
		}
		if spec != nil && spec.Replicas > 0 {
			release[key] = spec
		}
	}

	if len(release) > 0 { // a stop does not depend on the rest of its project
		w.release = release
	}
	return w.run(ctx)
}

const (
	// reconnectTimeout is how long waiting goes on without any cell that answers.
	reconnectTimeout = 30 * time.Second
	// isolationTolerance is how long a release may go unconfirmed because its cell is isolated.
	isolationTolerance = 10 * time.Second

	lastLogLines   = 15
	lastLogTimeout = 5 * time.Second
)

// waiter is one run of --wait.
type waiter struct {
	WaitFlags
	session *client.Session
	keys    []string
	// release holds the revisions to wait for, by key. It is nil for a stop, which checks no routes.
	release map[string]*workload.Spec
	// known, if set, is a status since which the command has changed nothing.
	known *api.Status

	start     time.Time
	progress  map[string]*progress
	obstacles map[obstacle]time.Time // those of the last poll, with the time at which each appeared
	transfers *transfers

	answers          answers
	hasRetried       bool      // see retryCertificates
	unconfirmedSince time.Time // zero unless the workloads serve here and no peer answers
}

// obstacle keeps a workload that is ready from serving.
type obstacle struct {
	text      string
	tolerance time.Duration // after which waiting fails; 0 if it is a normal step
}

func (w *waiter) run(ctx context.Context) error {
	if !w.Enabled && w.LikeCompose {
		return w.awaitContainers(ctx)
	}
	if !w.Enabled {
		return nil
	}
	return w.repeat(ctx, w.pollConfirmed)
}

// repeat polls until nothing is pending.
func (w *waiter) repeat(ctx context.Context, poll func(context.Context) (pending []string, err error)) error {
	w.start = time.Now()
	w.progress = map[string]*progress{}
	for _, key := range w.keys {
		w.progress[key] = new(progress)
	}

	w.transfers = newTransfers(w.session.App, w.Timeout)
	defer w.transfers.Clear()

	answered := time.Now()
	return client.Await(ctx, func() *client.Session { return w.session }, func() (bool, error) {
		pending, err := poll(ctx)
		failure, _ := errors.AsType[*exit.Error](err)
		switch {
		case failure != nil && failure.Code == exit.Unreachable && time.Since(answered) < reconnectTimeout:
			pending = []string{"a host that answers"}
			w.reconnect()
		case err != nil || len(pending) == 0:
			return true, err
		default:
			answered = time.Now()
		}

		if w.transfers.Err() != nil {
			return false, exit.Errorf(exit.Failed, "timed out waiting for %s; the rollout continues", strings.Join(pending, ", "))
		}
		return false, nil
	})
}

// reconnect moves to any cell that answers, because a rollout does not depend on the one that received it.
func (w *waiter) reconnect() {
	s, err := w.session.App.Dial()
	if err != nil {
		return
	}

	s.App.AtExit(s.Close)
	w.session = s
}

// pollConfirmed is like poll, but takes success only from a cell that has just heard from a peer. On its own, a cell cannot
// know that a later release has replaced this one, and a release that only one cell has is lost with that cell.
func (w *waiter) pollConfirmed(ctx context.Context) (pending []string, err error) {
	_, pending, err = w.poll(ctx)
	if err != nil || len(pending) > 0 {
		return pending, err
	}

	peers, err := w.session.CatchUp()
	if err != nil {
		return nil, w.session.Explain("confirm the result with the other hosts", err)
	}
	if !peers.Confirms() {
		return []string{"another host to answer"}, w.noteUnconfirmed()
	}

	w.unconfirmedSince = time.Time{}
	status, pending, err := w.poll(ctx)
	if err != nil || len(pending) > 0 {
		return pending, err
	}

	// From here on, the other host reports the progress. Its success is then that of two hosts.
	doubter, err := w.findDoubter()
	if doubter != nil {
		w.session = doubter
		return []string{doubter.Path + " to confirm the result"}, nil
	}
	if err != nil || w.release == nil {
		return nil, err
	}
	return nil, reportRoutes(w.session.App, status, w.keys)
}

// noteUnconfirmed returns an error once no peer has answered for isolationTolerance.
func (w *waiter) noteUnconfirmed() error {
	w.unconfirmedSince = cmp.Or(w.unconfirmedSince, time.Now())
	if time.Since(w.unconfirmedSince) < isolationTolerance {
		return nil
	}
	return exit.Errorf(exit.NeedsOperator, "the connected host is cut off from the other hosts, which may serve another release\n"+
		"  Check another host with `colloid --ssh HOST status`.")
}

// poll reports progress, and returns the names of the workloads that do not serve yet.
func (w *waiter) poll(ctx context.Context) (status *api.Status, pending []string, err error) {
	status, err = w.session.Status()
	if err != nil {
		return nil, nil, err
	}
	if status.Cell.State == api.PhaseBooting {
		return status, []string{"the host to catch up with the cluster"}, nil
	}

	if w.release != nil && !w.hasRetried {
		w.hasRetried = true
		if w.retryCertificates(status) {
			return w.poll(ctx) // the next status marks the errors as old
		}
	}

	earlier := w.obstacles
	w.obstacles = map[obstacle]time.Time{}
	for _, key := range w.keys {
		serves, err := w.check(ctx, status, key, earlier)
		if err != nil {
			return nil, nil, err
		}
		if !serves {
			pending = append(pending, client.NameOf(key))
		}
	}

	w.transfers.follow(ctx, w.session, status, pending)
	if len(pending) > 0 || w.release == nil {
		w.answers = answers{}
		return status, pending, nil
	}

	pending, err = w.checkAnswers(ctx, status)
	return status, pending, err
}

// check reports the progress of one workload, and whether it serves.
func (w *waiter) check(ctx context.Context, status *api.Status, key string, earlier map[obstacle]time.Time) (bool, error) {
	now, name := client.FindWorkload(status, key), client.NameOf(key)
	if now == nil {
		return false, exit.Errorf(exit.Failed, "%s was deleted", name)
	}
	if err := w.checkSuperseded(status, now); err != nil {
		return false, err
	}

	line := describeState(status, now)
	p, isAwaited := w.progress[key], w.awaits(now)
	if isAwaited && p.retries.follow(now) {
		return false, w.reportRetries(ctx, now, p)
	}
	if isAwaited && p.failed(now) {
		return false, w.failure(ctx, now, line)
	}

	var blocker obstacle
	if w.release != nil && isComplete(now) {
		blocker = findObstacle(status, now)
	}
	// While another workload of the command starts, this one may only be waiting for it.
	if isUnhealthy(now) && !isAnyStarting(status, w.keys) {
		blocker = obstacle{"it is unhealthy", max(Tolerance[stateUnhealthy], w.rehearsedDeadline(key))}
	}
	if blocker.text != "" {
		line += ", but " + blocker.text
		w.obstacles[blocker] = cmp.Or(earlier[blocker], time.Now())
		if blocker.tolerance > 0 && time.Since(w.obstacles[blocker]) >= blocker.tolerance {
			return false, exit.Errorf(exit.NeedsOperator, "%s", line)
		}
	}

	w.report(p, line, timeLeft(now))
	return !isAwaited || (isComplete(now) && blocker.text == ""), nil
}

// awaits reports whether the result depends on a workload's instances. A release starts no run of a scheduled job, so a run
// that is active or has failed says nothing about it.
func (w *waiter) awaits(now *api.WorkloadStatus) bool {
	own := w.release[now.Key]
	isAccepted := now.State != api.WorkloadConflict && now.State != api.WorkloadInvalid
	return own == nil || own.Schedule == "" || !isAccepted
}

// checkSuperseded fails if a workload no longer has the release's revision. It reads the key after the status, so a
// status that describes another revision cannot pass.
func (w *waiter) checkSuperseded(status *api.Status, now *api.WorkloadStatus) error {
	own := w.release[now.Key]
	if own == nil || now.State == api.WorkloadConflict {
		return nil
	}

	stored, _, err := storedSpec(w.session, now.Key)
	if err != nil {
		return err
	}

	name := client.NameOf(now.Key)
	if workload.SameRevision(own, stored) {
		if own.Replicas > 0 && stored.Replicas == 0 {
			return exit.Errorf(exit.NeedsOperator, "%s was stopped before this release had proved healthy", name)
		}
		return nil
	}

	project, by := ProjectOf(now.Key, own.Project), "another change"
	if h, err := ReadHistory(w.session, status, project); err == nil && h.Current != nil {
		by = fmt.Sprintf("release %d (%s)", h.Current.Number, h.Current.Summary)
	}
	return exit.Errorf(exit.NeedsOperator, "%s: this release was superseded by %s\n  List the releases with `%s`.",
		name, by, cmdline.Format("colloid releases %s", project))
}

// failure prints the last log lines of a workload that has failed, and returns the command's error.
func (w *waiter) failure(ctx context.Context, now *api.WorkloadStatus, line string) error {
	name := client.NameOf(now.Key)
	logs := cmdline.Format("colloid logs %s", name)
	if now.State == api.WorkloadHeld || (now.State == api.WorkloadStalled && !runsDesired(now)) {
		logs = cmdline.Format("colloid logs %s --previous", name)
	}

	if w.release != nil {
		w.showLog(ctx, now)
	}

	lines := []string{line}
	keepsData := now.State == api.WorkloadStalled && now.VolumeGroup != "" && runsDesired(now)
	if keepsData && !isLate(now) && !now.WasGood {
		lines = append(lines, "  No earlier version takes over, because this version may have changed the data.")
	}

	lines = append(lines, "  For details, see `"+cmdline.Format("colloid status %s", name)+"` and `"+logs+"`.")
	if isLate(now) {
		lines = append(lines, "  If the service only needs more time to start, set `start_period` in its health check.")
	}
	return &exit.Error{Code: exit.NeedsOperator, Lines: lines}
}

// AwaitServing waits like "colloid apply --wait" for the revisions that the workloads have now.
func AwaitServing(ctx context.Context, s *client.Session, keys []string, timeout time.Duration) error {
	return WaitFlags{Enabled: true, Timeout: timeout}.For(ctx, s, keys)
}
